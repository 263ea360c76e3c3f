//! Runs the HorizontalPodAutoscaler (HPA) controller: reads the target's scale, queries the metrics APIs and rescales.
//!
//! Each HPA is reconciled periodically, and immediately when its spec changes. Without HPAs, no metrics are queried.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use isopod_api::Value;
use isopod_api::selector::LabelSelector;
use isopod_client::{Change, Informer, ObjectKey};
use isopod_controller_manager_core::autoscaling::{
    Decision, Memory, MetricsError, MetricsQuery, MetricsResponse, ObservedMetrics, Settings, selection,
    wants_metrics,
};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::{Action, ApiError, Plan, Target};
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::Mapper;
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::projection::PodsByLabels;
use crate::{metrics, request};

pub(crate) fn register(context: &Context) -> Option<Running> {
    let autoscalers = context.informers.get::<HorizontalPodAutoscaler>();
    let pods = context.informers.get::<Pod>();
    let mut control = ControlLoop::new(context, "horizontalpodautoscaler", "horizontal-pod-autoscaler");
    control.on(&autoscalers, |queue, change| {
        // The controller's own status updates must not trigger another pass.
        if let Change::Updated { old, new } = change
            && old.spec == new.spec
        {
            return;
        }
        queue.add(change.key());
    });
    control.needs(&pods);
    let settings = context.config.autoscaling.clone();
    let passes = HpaController {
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
    memory: Memory,
    /// The target's selector in the last pass.
    selector: Option<LabelSelector>,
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
}

impl HpaController {
    async fn pass(&self, key: &ObjectKey, executor: &Executor) -> SyncResult {
        let Some(autoscaler) = self.autoscalers.store().get(key) else {
            self.past.lock().remove(key);
            return SyncResult::default();
        };
        let started = Instant::now();
        let mut memory = std::mem::take(&mut self.past.lock().entry(key.clone()).or_default().memory);
        let (decision, target) = match self.scale(&autoscaler, executor).await {
            Ok((target, scale)) => {
                let (seen, query_times) = self.gather_metrics(key, &autoscaler, &scale, executor).await;
                let now = self.context.now();
                let decision = Decision::new(&autoscaler, &scale, &seen, &mut memory, &self.settings, now);
                let specs = autoscaler.spec.metrics.iter().flatten();
                for ((spec, proposal), took) in specs.zip(&decision.proposals).zip(query_times) {
                    metrics::autoscaling::computed(&spec.type_, *proposal, took);
                }
                (decision, Some((target, scale)))
            }
            Err(error) => {
                (Decision::without_scale(&autoscaler, &error.to_string(), self.context.now()), None)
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
        let plan = decision.conclude(failure.as_deref(), &mut memory);
        if let Some(past) = self.past.lock().get_mut(key) {
            past.memory = memory;
        }
        let status = executor.run(plan, &Unobserved).await;
        metrics::autoscaling::reconciled(direction, failed || status.failure.is_some(), started.elapsed());
        // Failures are reported as events; the next pass retries.
        SyncResult { requeue_after: Some(self.settings.sync_period), ..SyncResult::default() }
    }

    /// Reads the scale of the HPA's target, and returns it with the target.
    async fn scale(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        executor: &Executor,
    ) -> Result<(Target, Scale), GetScaleError> {
        let reference = &autoscaler.spec.scale_target_ref;
        let group = reference.api_version.as_deref().and_then(|version| version.split_once('/'));
        let group = group.map_or("", |(group, _)| group);
        let missing = || GetScaleError::UnknownKind { group: group.to_owned(), kind: reference.kind.clone() };
        let served = self.mapper.find(executor.client(), group, &reference.kind).await;
        let resource =
            served.map_err(|error| GetScaleError::Discovery(Box::new(error)))?.ok_or_else(missing)?.resource;
        let target = Target {
            resource,
            namespace: Some(autoscaler.namespace().to_owned()),
            name: reference.name.clone(),
        };
        let path = request::path(&target, Some("scale"));
        match request::get(executor.client(), path, &[]).await {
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
        for metric in autoscaler.spec.metrics.iter().flatten() {
            let started = Instant::now();
            answers.push(match MetricsQuery::of(metric) {
                Some(question) => self.query_metrics(question, namespace, &selector, executor).await,
                None => Err(MetricsError::UnknownSource),
            });
            query_times.push(started.elapsed());
        }
        (ObservedMetrics { pods, rivals, answers }, query_times)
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
            let group = object.api_version.as_deref().and_then(|version| version.split_once('/'));
            let found =
                self.mapper.find(executor.client(), group.map_or("", |(group, _)| group), &object.kind);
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
