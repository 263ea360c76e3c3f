//! The HorizontalPodAutoscaler (HPA) controller: computes the desired replica count of a workload.
//!
//! A pass reads the target's scale, queries the metrics APIs if [`wants_metrics`], and produces a [`Decision`]. The
//! caller updates the scale, and [`Decision::conclude`] records the outcome. Conditions, events and calculations match
//! upstream's controller.
//!
//! With several metrics, the highest replica count wins. If one metric is unavailable, the workload can still scale up
//! on the others but does not scale down.

mod error;
mod history;
mod metric;
mod query;
mod replicas;
mod requests;
pub mod traffic;
mod zero;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::selector::LabelSelector;
use isopod_api::view::View;
use isopod_api::view::autoscaling::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus, Scale,
};
use isopod_api::view::core::Pod;
use jiff::Timestamp;

use crate::meta::{reference, time};
use crate::plan::{Action, Event, Plan, Tail};

pub use error::{MetricsError, ScaleSelectorError};
pub use history::ScalingHistory;
pub use query::{MetricsQuery, MetricsRequest, MetricsResponse, Sample, Samples};
pub use zero::is_stopped;

use error::ComputeError;
use history::{LimitedReplicas, Range, limit};
use replicas::{ReplicaCalculator, Tolerances};
use traffic::{Markers, ObservedTraffic};

const BELOW_MIN: &str = "Current number of replicas below Spec.MinReplicas";

/// HPA controller settings. Defaults are upstream's.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Time between passes (15 s).
    pub sync_period: Duration,
    /// The relative deviation from the target within which no scaling happens (0.1).
    pub tolerance: f64,
    /// The stabilization window for scaling down (5 min).
    pub downscale_stabilization: Duration,
    /// The period after a pod's start in which its CPU usage counts only once it is ready (5 min).
    pub cpu_initialization: Duration,
    /// A pod that became unready within this time of its start was never ready (30 s).
    pub initial_readiness_delay: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sync_period: Duration::from_secs(15),
            tolerance: 0.1,
            downscale_stabilization: Duration::from_secs(300),
            cpu_initialization: Duration::from_secs(300),
            initial_readiness_delay: Duration::from_secs(30),
        }
    }
}

/// The pods and metrics gathered for a pass that [`wants_metrics`].
#[derive(Debug, Default)]
pub struct ObservedMetrics {
    /// The pods that the scale's selector selects.
    pub pods: Vec<Arc<Pod>>,
    /// Autoscalers (`namespace/name`) whose targets' selectors select one of these pods too.
    pub rivals: Vec<String>,
    /// The results for `spec.metrics`, in order.
    pub answers: Vec<Result<MetricsResponse, MetricsError>>,
    /// Set if a built-in metric of a Service is among them.
    pub traffic: Option<ObservedTraffic>,
}

/// A change of the target's scale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescale {
    /// The current replicas.
    pub from: i32,
    /// The desired replicas.
    pub to: i32,
    reason: String,
}

/// The result of an HPA pass.
#[derive(Debug)]
pub struct Decision {
    autoscaler: HorizontalPodAutoscaler,
    before: HorizontalPodAutoscalerStatus,
    /// The change to make, if any.
    pub rescale: Option<Rescale>,
    /// For each entry of `spec.metrics`, how its replica count compares with the one in the previous status; `None`
    /// if the metric failed. Empty if no metric was evaluated.
    pub proposals: Vec<Option<Ordering>>,
    /// What nodes are to do with the traffic that the HPA scales on.
    pub markers: Markers,
    /// When the next pass is due, if not after the sync period.
    pub next_pass: Option<Duration>,
    events: Vec<Event>,
    now: Timestamp,
}

fn range(spec: &HorizontalPodAutoscalerSpec) -> Range {
    Range { min: count(spec.min_replicas().unwrap_or(1)), max: count(spec.max_replicas()) }
}

/// A field of 32 bits. Replica counts are calculated in that range, at whose limits they saturate.
fn count(field: i64) -> i32 {
    i32::try_from(field).unwrap_or(i32::MAX)
}

/// `spec.replicas` of a scale.
fn wanted(scale: &Scale) -> i32 {
    count(scale.spec().replicas())
}

/// Whether metrics are needed: not if someone else scaled the workload to zero, or it is outside its replica range.
pub fn wants_metrics(autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> bool {
    let (range, replicas) = (range(autoscaler.spec()), wanted(scale));
    if replicas == 0 { zero::may_scale_up(autoscaler) } else { (range.min..=range.max).contains(&replicas) }
}

/// The selector of the target's pods.
pub fn selection(scale: &Scale) -> Result<LabelSelector, ScaleSelectorError> {
    let selector = scale.status().selector();
    if selector.is_empty() {
        return Err(ScaleSelectorError::Missing);
    }
    LabelSelector::parse(selector).map_err(ScaleSelectorError::Invalid)
}

impl Decision {
    fn begin(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let mut autoscaler = autoscaler.clone();
        let before =
            autoscaler.status_mut().set_default(HorizontalPodAutoscalerStatus::DESIRED_REPLICAS, 0).clone();
        Self {
            autoscaler,
            before,
            rescale: None,
            proposals: Vec::new(),
            markers: Markers::Unchanged,
            next_pass: None,
            events: Vec::new(),
            now,
        }
    }

    fn status(&mut self) -> &mut HorizontalPodAutoscalerStatus {
        self.autoscaler.status_mut()
    }

    fn condition(&mut self, kind: &str, good: bool, reason: &str, message: impl Into<String>) {
        let now = self.now;
        let conditions = self.status().conditions();
        let known = conditions.iter().position(|condition| condition.type_() == kind);
        let at = known.unwrap_or(conditions.len());
        if known.is_none() {
            let condition = HorizontalPodAutoscalerCondition::default()
                .with(HorizontalPodAutoscalerCondition::TYPE, kind);
            self.status().push(HorizontalPodAutoscalerStatus::CONDITIONS, condition);
        }
        let condition = &mut self.status().conditions_mut()[at];
        let status = if good { "True" } else { "False" };
        if condition.status() != status {
            condition.set(HorizontalPodAutoscalerCondition::LAST_TRANSITION_TIME, now);
        }
        condition.set(HorizontalPodAutoscalerCondition::STATUS, status);
        condition.set(HorizontalPodAutoscalerCondition::REASON, reason);
        condition.set(HorizontalPodAutoscalerCondition::MESSAGE, message.into());
    }

    fn warn(&mut self, reason: &'static str, message: impl Into<String>) {
        self.events.push(Event::warning(reference(&self.autoscaler), reason, message));
    }

    fn fill(&mut self, current: i32, desired: i32, metrics: Vec<MetricStatus>) {
        let generation = self.autoscaler.metadata().generation();
        let status = self.status();
        status.set_or_omit(HorizontalPodAutoscalerStatus::CURRENT_REPLICAS, current);
        status.set(HorizontalPodAutoscalerStatus::DESIRED_REPLICAS, desired);
        status.set_or_omit(HorizontalPodAutoscalerStatus::CURRENT_METRICS, metrics);
        // Without the gate, a value that is left behind would look outdated.
        status.set(
            HorizontalPodAutoscalerStatus::OBSERVED_GENERATION,
            Gate::HPAGeneration.is_on().then_some(generation),
        );
    }

    /// The plan for an HPA whose target's scale could not be read.
    pub fn without_scale(autoscaler: &HorizontalPodAutoscaler, error: &str, now: Timestamp) -> Self {
        let mut decision = Self::begin(autoscaler, now);
        decision.warn("FailedGetScale", error);
        let message = format!("the HPA controller was unable to get the target's current scale: {error}");
        decision.condition("AbleToScale", false, "FailedGetScale", message);
        decision
    }

    /// Computes the desired replicas; `seen` is used only if the pass [`wants_metrics`].
    pub fn new(
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        seen: &ObservedMetrics,
        memory: &mut ScalingHistory,
        settings: &Settings,
        now: Timestamp,
    ) -> Self {
        let mut decision = Self::begin(autoscaler, now);
        let message = "the HPA controller was able to get the target's current scale";
        decision.condition("AbleToScale", true, "SucceededGetScale", message);
        let (spec, from) = (autoscaler.spec(), wanted(scale));
        let range = range(spec);
        memory.begin(from, now);
        decision.note_replicas(from, memory);
        let draining_since = memory.draining_since.take();
        decision.mark(seen.traffic, memory);
        let (to, reason, metrics) = if from == 0 && !zero::may_scale_up(autoscaler) {
            let message = "scaling is disabled since the replica count of the target is zero";
            decision.condition("ScalingActive", false, "ScalingDisabled", message);
            decision.restore_scaled_to_zero(memory);
            (0, String::new(), Vec::new())
        } else if from > range.max {
            (range.max, "Current number of replicas above Spec.MaxReplicas".to_owned(), Vec::new())
        } else if from != 0 && from < range.min {
            (range.min, BELOW_MIN.to_owned(), Vec::new())
        } else {
            let mut metrics = Vec::new();
            match decision.measure(spec, scale, seen, settings, &mut metrics) {
                Ok((wanted, metric)) => {
                    let reason = match wanted.cmp(&from) {
                        Ordering::Greater => format!("{metric} above target"),
                        Ordering::Less => "All metrics below target".to_owned(),
                        Ordering::Equal => String::new(),
                    };
                    let to = decision.apply_behavior(spec, from, wanted, memory, settings);
                    // Scaling policies can hold a workload at zero after `minReplicas` was raised.
                    let reason =
                        if to < range.min && reason.is_empty() { BELOW_MIN.to_owned() } else { reason };
                    let mut change = Rescale { from, to: to.max(range.min), reason };
                    if let Some(traffic) = seen.traffic.filter(|_| range.min == 0) {
                        decision.follow_traffic(&mut change, traffic, draining_since, memory);
                    }
                    (change.to, change.reason, metrics)
                }
                Err(error) => {
                    decision.warn("FailedComputeMetricsReplicas", error.to_string());
                    let desired = count(decision.before.desired_replicas());
                    decision.fill(from, desired, metrics);
                    return decision;
                }
            }
        };
        decision.fill(from, to, metrics);
        decision.rescale = (to != from).then_some(Rescale { from, to, reason });
        decision
    }

    /// The highest replica count that any metric proposes, and that metric's name.
    fn measure(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        scale: &Scale,
        seen: &ObservedMetrics,
        settings: &Settings,
        statuses: &mut Vec<MetricStatus>,
    ) -> Result<(i32, String), ComputeError> {
        self.check_selector(scale, seen)?;
        let namespace = self.autoscaler.namespace().to_owned();
        let of = ReplicaCalculator {
            namespace: &namespace,
            pods: &seen.pods,
            replicas: wanted(scale),
            tolerances: tolerances(spec, settings),
            settings,
            now: self.now,
        };
        let running = count(scale.status().replicas());
        let metrics = spec.metrics();
        let (mut most, mut name) = (0, String::new());
        let (mut failed, mut first) = (0, None);
        for (index, metric) in metrics.iter().enumerate() {
            let missing = Err(MetricsError::NotQueried);
            match metric::propose_replicas(metric, seen.answers.get(index).unwrap_or(&missing), of, running) {
                Ok(judged) => {
                    self.proposals.push(Some(judged.replicas.cmp(&count(self.before.current_replicas()))));
                    if most == 0 || judged.replicas > most {
                        (most, name) = (judged.replicas, judged.name);
                    }
                    statuses.push(judged.status);
                }
                Err(fault) => {
                    self.warn(fault.reason, fault.message.clone());
                    self.proposals.push(None);
                    failed += 1;
                    first.get_or_insert(fault);
                    // Keep an empty status, so that the indexes match `spec.metrics`.
                    statuses.push(MetricStatus::default().with(MetricStatus::TYPE, ""));
                }
            }
        }
        if let Some(fault) = first
            && (failed >= metrics.len() || most < of.replicas)
        {
            let message = format!("the HPA was unable to compute the replica count: {}", fault.message);
            self.condition("ScalingActive", false, fault.reason, message);
            return Err(ComputeError::InvalidMetrics { failed, total: metrics.len(), first: fault.error });
        }
        let message = format!("the HPA was able to successfully calculate a replica count from {name}");
        self.condition("ScalingActive", true, "ValidMetricFound", message);
        Ok((most, name))
    }

    fn check_selector(&mut self, scale: &Scale, seen: &ObservedMetrics) -> Result<(), ComputeError> {
        if let Err(error) = selection(scale) {
            if matches!(error, ScaleSelectorError::Missing) {
                self.warn("SelectorRequired", error.to_string());
                let message = "the HPA target's scale is missing a selector";
                self.condition("ScalingActive", false, "InvalidSelector", message);
            } else {
                self.warn("InvalidSelector", error.to_string());
                self.condition("ScalingActive", false, "InvalidSelector", error.to_string());
            }
            return Err(ComputeError::Selector(error));
        }
        if !seen.rivals.is_empty() {
            let selector = scale.status().selector();
            let mut autoscalers = seen.rivals.clone();
            autoscalers.push(crate::meta::key(&self.autoscaler));
            autoscalers.sort_unstable();
            let error = ComputeError::AmbiguousSelector { selector: selector.to_owned(), autoscalers };
            self.warn("AmbiguousSelector", error.to_string());
            self.condition("ScalingActive", false, "AmbiguousSelector", error.to_string());
            return Err(error);
        }
        Ok(())
    }

    /// Applies the stabilization windows, scaling policies and replica range to a recommendation.
    fn apply_behavior(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        wanted: i32,
        memory: &mut ScalingHistory,
        settings: &Settings,
    ) -> i32 {
        let (now, range, window) = (self.now, range(spec), settings.downscale_stabilization);
        let settled = match spec.behavior().if_set() {
            None => memory.settle(wanted, window, now),
            Some(behavior) => memory.settle_by(behavior, current, wanted, window, now),
        };
        if settled.replicas == wanted {
            let message = "recommended size matches current size";
            self.condition("AbleToScale", true, "ReadyForNewScale", message);
        } else {
            self.condition("AbleToScale", true, settled.reason, settled.message);
        }
        let LimitedReplicas { replicas, reason, message } = match spec.behavior().if_set() {
            None => limit(current, settled.replicas, range),
            Some(behavior) => memory.limit_by(behavior, current, settled.replicas, range, now),
        };
        self.condition("ScalingLimited", replicas != settled.replicas, reason, message);
        replicas
    }

    /// Whether the scale, its selector or a metric was unavailable or invalid.
    pub fn has_failed(&self) -> bool {
        self.events.iter().any(|event| event.warning)
    }

    /// Updates the status and records events. `failure` is the error message if the scale update failed.
    pub fn conclude(mut self, failure: Option<&str>, memory: &mut ScalingHistory) -> Plan {
        if let Some(Rescale { from, to, reason }) = self.rescale.take() {
            match failure {
                None => {
                    memory.changed(self.autoscaler.spec().behavior(), from, to, self.now);
                    let message = format!("the HPA controller was able to update the target scale to {to}");
                    self.condition("AbleToScale", true, "SucceededRescale", message);
                    let message = format!("New size: {to}; reason: {reason}");
                    let event = Event::normal(reference(&self.autoscaler), "SuccessfulRescale", message);
                    self.events.push(event);
                    self.record_rescale(to, memory);
                    let now = time(self.now);
                    self.status().set(HorizontalPodAutoscalerStatus::LAST_SCALE_TIME, now);
                }
                Some(error) => {
                    self.warn("FailedRescale", format!("New size: {to}; reason: {reason}; error: {error}"));
                    let message =
                        format!("the HPA controller was unable to update the target scale: {error}");
                    self.condition("AbleToScale", false, "FailedUpdateScale", message);
                    let desired = self.before.desired_replicas();
                    self.status().set(HorizontalPodAutoscalerStatus::DESIRED_REPLICAS, desired);
                }
            }
        }
        let mut plan = Plan::nothing();
        std::mem::take(&mut self.events).into_iter().for_each(|event| plan.note(event));
        if *self.autoscaler.status() != self.before {
            let failed =
                Event::warning(reference(&self.autoscaler), "FailedUpdateStatus", "").tail(Tail::Error);
            plan.push(Action::update_status(&self.autoscaler).err_event(failed));
        }
        plan
    }
}

fn tolerances(spec: &HorizontalPodAutoscalerSpec, settings: &Settings) -> Tolerances {
    let own = |rules: &HPAScalingRules| {
        rules.tolerance().get().map_or(settings.tolerance, |tolerance| tolerance.as_f64())
    };
    Tolerances { down: own(spec.behavior().scale_down()), up: own(spec.behavior().scale_up()) }
}

#[cfg(test)]
mod tests;
