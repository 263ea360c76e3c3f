//! Runs the HorizontalPodAutoscaler (HPA) controller: reads the target's scale, queries the metrics APIs and rescales.
//!
//! Each HPA is reconciled periodically, and immediately when its spec changes. Without HPAs, no metrics are queried.

mod traffic;

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::object::split_api_version;
use isopod_api::selector::LabelSelector;
use isopod_api::view::autoscaling::HorizontalPodAutoscaler;
use isopod_api::view::autoscaling::Scale;
use isopod_api::view::core::Pod;
use isopod_client::{Change, Informer, ObjectKey};
use isopod_controller_manager_core::autoscaling::traffic::{BuiltInMetric, Markers, has_just_slept};
use isopod_controller_manager_core::autoscaling::{
    Decision, MetricsError, MetricsQuery, MetricsResponse, ObservedMetrics, ScalingHistory, Settings,
    is_stopped, selection, wants_metrics,
};
use isopod_controller_manager_core::plan::{Action, ApiError, Plan, Target};
use isopod_rules::traffic::Activation;
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::Mapper;
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::projection::PodsByLabels;
use crate::{metrics, request};
use traffic::Traffic;

/// How long a pass waits for the cache to have the status that the last one wrote.
const STALE_MAX: Duration = Duration::from_secs(1);
const STALE_RETRY: Duration = Duration::from_millis(5);
const WAKE_RETRY: Duration = Duration::from_millis(500);

pub(crate) fn register(context: &Context) -> Option<Running> {
    let autoscalers = context.informers.get::<HorizontalPodAutoscaler>();
    let pods = context.informers.get::<Pod>();
    let mut control = ControlLoop::new(context, "horizontalpodautoscaler", "horizontal-pod-autoscaler");
    control.on(&autoscalers, |queue, change| {
        // The controller's own status updates must not trigger another pass.
        if let Change::Updated { old, new } = change
            && old.spec() == new.spec()
            && (is_stopped(old) || !is_stopped(new))
        {
            return;
        }
        queue.add(change.key());
    });
    control.needs(&pods);
    let settings = context.config.autoscaling.clone();
    let passes = HpaController {
        traffic: Traffic::follow(context, &autoscalers, &mut control),
        context: context.clone(),
        settings,
        autoscalers,
        pods: PodsByLabels::of(context),
        past: Mutex::default(),
        mapper: Mapper::default(),
    };
    let passes = Arc::new(passes);
    Some(control.run_async(move |key, executor| {
        let passes = passes.clone();
        async move { passes.pass(&key, &executor).await }.boxed()
    }))
}

/// The state of one HPA between passes.
#[derive(Default)]
struct AutoscalerState {
    memory: ScalingHistory,
    /// The target's selector in the last pass.
    selector: Option<LabelSelector>,
    /// The resource version that the last status update has replaced, and when.
    replaced: Option<(String, Instant)>,
}

/// Why the scale of an HPA's target could not be read.
#[derive(Debug, thiserror::Error)]
enum GetScaleError {
    #[error(transparent)]
    Discovery(Box<kube::Error>),
    #[error("no matches for kind \"{kind}\" in group \"{group}\"")]
    UnknownKind { group: String, kind: String },
    #[error(transparent)]
    Api(ApiError),
}

struct HpaController {
    context: Context,
    settings: Settings,
    autoscalers: Informer<HorizontalPodAutoscaler>,
    pods: PodsByLabels,
    past: Mutex<HashMap<ObjectKey, AutoscalerState>>,
    mapper: Mapper,
    traffic: Traffic,
}

impl HpaController {
    async fn pass(&self, key: &ObjectKey, executor: &Executor) -> SyncResult {
        let Some(autoscaler) = self.autoscalers.store().get(key) else {
            self.past.lock().remove(key);
            self.traffic.forget(key);
            return SyncResult::default();
        };
        if self.is_stale(key, &autoscaler) {
            return SyncResult { requeue_after: Some(STALE_RETRY), ..SyncResult::default() };
        }
        let started = Instant::now();
        let mut memory = std::mem::take(&mut self.past.lock().entry(key.clone()).or_default().memory);
        let (decision, target) = match self.scale(&autoscaler, executor).await {
            Ok((target, scale)) => {
                let has_slept = has_just_slept(&memory, self.context.now());
                let (seen, query_times) =
                    self.gather_metrics(key, &autoscaler, &scale, has_slept, executor).await;
                let now = self.context.now();
                let decision = Decision::new(&autoscaler, &scale, &seen, &mut memory, &self.settings, now);
                let specs = autoscaler.spec().metrics().iter();
                for ((spec, proposal), took) in specs.zip(&decision.proposals).zip(query_times) {
                    metrics::autoscaling::computed(spec.type_().text(), *proposal, took);
                }
                (decision, Some((target, scale)))
            }
            Err(error) => {
                let mut decision =
                    Decision::without_scale(&autoscaler, &error.to_string(), self.context.now());
                if matches!(error, GetScaleError::Api(error) if error.is_not_found()) {
                    decision.markers = Markers::None;
                }
                (decision, None)
            }
        };
        let failure = match (&decision.rescale, target) {
            (Some(change), Some((target, scale))) => {
                let mut plan = Plan::nothing();
                plan.push(Action::rescale(target, scale, change.to));
                executor.run(plan, &Unobserved).await.failure
            }
            _ => None,
        };
        let rescaled = decision.rescale.as_ref().filter(|_| failure.is_none());
        let direction = rescaled.map_or(Ordering::Equal, |change| change.to.cmp(&change.from));
        let failed = decision.has_failed() || failure.is_some();
        // Clients may be waiting, so a failure to wake their workload is retried sooner.
        let is_urgent = decision.markers != Markers::None && decision.markers != Markers::Unchanged;
        let marks = self.traffic.plan_markers(key, &autoscaler, decision.markers);
        let is_marked = executor.run(marks, &Unobserved).await.failure.is_none();
        let has_failed_write = !is_marked || failure.is_some();
        let retry = (is_urgent && has_failed_write).then_some(self.settings.sync_period.min(WAKE_RETRY));
        let next_pass = retry.or(decision.next_pass).unwrap_or(self.settings.sync_period);
        let plan = decision.conclude(failure.as_deref(), &mut memory);
        let writes_status = plan.actions().next().is_some();
        let status = executor.run(plan, &Unobserved).await;
        if let Some(past) = self.past.lock().get_mut(key) {
            past.memory = memory;
            past.replaced = (writes_status && status.failure.is_none())
                .then(|| (autoscaler.resource_version().to_owned(), Instant::now()));
        }
        metrics::autoscaling::reconciled(direction, failed || status.failure.is_some(), started.elapsed());
        // Failures are reported as events; the next pass retries.
        SyncResult { requeue_after: Some(next_pass), ..SyncResult::default() }
    }

    /// Without its last status, an HPA that has just scaled its workload to zero would look paused.
    fn is_stale(&self, key: &ObjectKey, autoscaler: &HorizontalPodAutoscaler) -> bool {
        let past = self.past.lock();
        past.get(key)
            .and_then(|past| past.replaced.as_ref())
            .is_some_and(|(version, at)| version == autoscaler.resource_version() && at.elapsed() < STALE_MAX)
    }

    /// Reads the scale of the HPA's target, and returns it with the target.
    async fn scale(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        executor: &Executor,
    ) -> Result<(Target, Scale), GetScaleError> {
        let reference = autoscaler.spec().scale_target_ref();
        let (group, _) = split_api_version(reference.api_version());
        let missing =
            || GetScaleError::UnknownKind { group: group.to_owned(), kind: reference.kind().to_owned() };
        let served = self.mapper.find(executor.client(), group, reference.kind()).await;
        let resource =
            served.map_err(|error| GetScaleError::Discovery(Box::new(error)))?.ok_or_else(missing)?.resource;
        let target = Target {
            resource,
            namespace: Some(autoscaler.namespace().to_owned()),
            name: reference.name().to_owned(),
        };
        match request::scale(executor.client(), &target).await {
            Ok(scale) => Ok((target, scale)),
            Err(error) => {
                // The kind may be served in another version by now.
                self.mapper.reset();
                Err(GetScaleError::Api(error))
            }
        }
    }

    /// Gathers the pods, conflicting HPAs and metrics, if the pass needs them. Also returns how long each query took.
    async fn gather_metrics(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        has_just_slept: bool,
        executor: &Executor,
    ) -> (ObservedMetrics, Vec<Duration>) {
        let Ok(selector) = selection(scale) else { return Default::default() };
        if !wants_metrics(autoscaler, scale) {
            return Default::default();
        }
        let namespace = autoscaler.namespace();
        let pods = self.pods.select(namespace, &selector);
        let rivals = self.conflicting_autoscalers(key, &selector, &pods);
        let (mut answers, mut query_times) = (Vec::new(), Vec::new());
        let mut traffic = self.traffic.begin_pass(key, autoscaler);
        for metric in autoscaler.spec().metrics() {
            let (started, built_in) = (Instant::now(), BuiltInMetric::of(metric));
            let marked = built_in.and_then(|built_in| traffic.activation(built_in));
            let answer = match MetricsQuery::of(metric) {
                // Clients do not wait for an adapter that has not had the metric.
                _ if marked == Some(Activation::Asleep) => Err(MetricsError::NotQueried),
                Some(question) => self.query_metrics(question, namespace, &selector, executor).await,
                None => Err(MetricsError::UnknownSource),
            };
            let is_unknown =
                matches!(&answer, Err(MetricsError::Fetch { error, .. }) if error.is_not_found());
            answers.push(match built_in {
                // The failure of an adapter that has not had the metric changes nothing.
                Some(built_in) if is_unknown || answer.is_err() && marked.is_some() => {
                    traffic.measure(built_in)
                }
                _ => {
                    traffic.note_other(metric);
                    answer
                }
            });
            query_times.push(started.elapsed());
        }
        (ObservedMetrics { pods, rivals, answers, traffic: traffic.observed(has_just_slept) }, query_times)
    }

    /// Other HPAs that select any of the same pods.
    fn conflicting_autoscalers(
        &self,
        key: &ObjectKey,
        selector: &LabelSelector,
        pods: &[Arc<Pod>],
    ) -> Vec<String> {
        let mut past = self.past.lock();
        past.entry(key.clone()).or_default().selector = Some(selector.clone());
        let others = past.iter().filter(|(other, _)| *other != key && other.namespace() == key.namespace());
        let selects = |past: &AutoscalerState| {
            past.selector.as_ref().is_some_and(|other| pods.iter().any(|pod| other.matches(pod.labels())))
        };
        let mut rivals: Vec<_> =
            others.filter(|(_, past)| selects(past)).map(|(other, _)| other.to_string()).collect();
        rivals.sort_unstable();
        rivals
    }

    async fn query_metrics(
        &self,
        question: MetricsQuery<'_>,
        namespace: &str,
        pods: &LabelSelector,
        executor: &Executor,
    ) -> Result<MetricsResponse, MetricsError> {
        let mut served = None;
        if let MetricsQuery::Object { object, .. } = question {
            let (group, _) = split_api_version(object.api_version());
            let found = self.mapper.find(executor.client(), group, object.kind());
            served = found.await.map_err(|error| MetricsError::Discovery(Arc::new(error)))?;
        }
        let plural = |group: &str, kind: &str| {
            let found = served.as_ref().filter(|s| s.kind == kind && s.resource.group == group)?;
            let resource = &found.resource;
            Some(match resource.group.as_str() {
                "" => resource.plural.clone(),
                group => format!("{}.{group}", resource.plural),
            })
        };
        let (path, query) = question.path(namespace, pods, plural)?;
        let path = request::escape_segments(&path);
        let group = question.group();
        let mut first: Option<ApiError> = None;
        for version in question.versions() {
            let path = format!("/apis/{group}/{version}/{path}");
            match request::get::<Value>(executor.client(), path, &query).await {
                Ok(answer) => return question.read(&answer),
                // The metrics adapter may serve another version.
                Err(error) if error.is_not_found() => {
                    first.get_or_insert(error);
                }
                Err(error) => {
                    first = Some(error);
                    break;
                }
            }
        }
        Err(first.map_or(MetricsError::NotQueried, |error| MetricsError::Fetch {
            api: question.api_name(),
            error,
        }))
    }
}
