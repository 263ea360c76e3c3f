//! Scaling on the built-in metrics of a Service, down to zero replicas and back.
//!
//! Samples are seconds old, so one that shows no traffic does not prove that no request is in a pod. Scaling to zero
//! therefore takes two steps. First the Service is marked [`Asleep`](Activation::Asleep): nodes hold new connections, and
//! report at once any that they hold or that is still open. Only if no report comes are the pods deleted.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::keys::{ACTIVATION, AUTOSCALER_MANAGER};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::autoscaling::{HorizontalPodAutoscaler, MetricSourceType, MetricSpec};
use isopod_api::view::core::Service;
use isopod_api::view::discovery::{AddressType, EndpointSlice};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::well_known::{ENDPOINT_SLICE_MANAGED_BY, SERVICE_NAME};
use isopod_rules::traffic::{Activation, Usage};
use jiff::Timestamp;

use super::{Decision, MetricsError, MetricsResponse, Rescale, ScalingHistory, range};
use crate::meta::{controller_ref, reference, set_annotation, set_label, until};
use crate::plan::{Action, Event, PatchKind, Plan, Tail, Target, Tolerate};

/// How long nodes have to see the mark and to report, and later to see that the endpoints are gone.
const DRAIN: Duration = Duration::from_secs(2);
/// The period of a workload at zero replicas. Traffic and changes of its Service's endpoints cause a pass at once.
const SLEEP: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Connections,
    RequestsPerSecond,
}

/// An entry of `spec.metrics` that nodes can measure.
#[derive(Clone, Copy, Debug)]
pub struct BuiltInMetric<'a> {
    /// The name of the Service.
    pub service: &'a str,
    unit: Unit,
    has_selector: bool,
}

impl<'a> BuiltInMetric<'a> {
    /// `None` for any other metric.
    pub fn of(spec: &'a MetricSpec) -> Option<Self> {
        let source = spec.object().if_set().filter(|_| spec.type_() == MetricSourceType::Object)?;
        let object = source.described_object();
        let unit = match source.metric().name() {
            "active_connections" => Unit::Connections,
            "requests_per_second" => Unit::RequestsPerSecond,
            _ => return None,
        };
        let is_core = !object.api_version().contains('/');
        let has_selector = !crate::labels::is_empty(source.metric().selector());
        (is_core && object.kind() == "Service").then_some(Self { service: object.name(), unit, has_selector })
    }

    /// Those of an HPA.
    pub fn all(autoscaler: &'a HorizontalPodAutoscaler) -> impl Iterator<Item = Self> {
        autoscaler.spec().metrics().iter().filter_map(Self::of)
    }

    /// The metric's value, given the Service and its traffic.
    pub fn value(self, service: Option<&Service>, usage: Usage) -> Result<MetricsResponse, MetricsError> {
        if isopod_api::ip::parse(service.unwrap_or_default().spec().cluster_ip()).is_none() {
            return Err(MetricsError::NoClusterIp);
        }
        if self.has_selector {
            return Err(MetricsError::NoLabels);
        }
        Ok(MetricsResponse::Value(match self.unit {
            Unit::Connections => i64::from(usage.connections) * 1000,
            // A long request, or a connection that does not pass the ingress, needs a pod too.
            Unit::RequestsPerSecond => usage.milli_requests.max(usage.connections.min(1)).into(),
        }))
    }
}

/// The state of the Services on whose traffic an HPA scales.
#[derive(Clone, Copy, Debug, Default)]
pub struct ObservedTraffic {
    /// Whether one has had traffic since the last pass.
    pub is_active: bool,
    /// Whether all are marked asleep.
    pub is_asleep: bool,
    /// Whether one still has a ready endpoint. Needed only if the workload [`has_just_slept`].
    pub has_ready_endpoint: bool,
    /// Whether no other metric can scale the workload up from zero.
    pub is_only_source: bool,
}

/// What happens to the markers of an HPA's Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Markers {
    /// They stay as they are.
    Unchanged,
    /// They are deleted.
    None,
    /// Each Service has one in this state.
    Set(Activation),
}

/// Whether the pods of a workload that was scaled to zero may not be terminating yet.
pub fn has_just_slept(memory: &ScalingHistory, now: Timestamp) -> bool {
    memory.slept_at.is_some_and(|at| until(now, at) < DRAIN)
}

impl Decision {
    /// Sets the markers that apply unless the workload has no traffic.
    pub(super) fn mark(&mut self, traffic: Option<ObservedTraffic>, memory: &ScalingHistory) {
        self.markers = match (traffic, range(self.autoscaler.spec()).min) {
            (Some(_), 0) => Markers::Set(Activation::Awake),
            (Some(_), _) => Markers::Set(Activation::Counted),
            // The HPA only looks paused, because its status update has failed.
            (None, _) if memory.is_scaled_to_zero && !super::zero::may_scale_up(&self.autoscaler) => {
                Markers::Unchanged
            }
            (None, _) => Markers::None,
        };
    }

    /// Adjusts a change to or from zero replicas.
    pub(super) fn follow_traffic(
        &mut self,
        change: &mut Rescale,
        traffic: ObservedTraffic,
        draining_since: Option<Timestamp>,
        memory: &mut ScalingHistory,
    ) {
        if traffic.is_active
            && change.from == 0
            && traffic.has_ready_endpoint
            && has_just_slept(memory, self.now)
        {
            // Awake, nodes would pass connections to the pods that are about to be deleted.
            (change.to, self.markers, self.next_pass) = (0, Markers::Set(Activation::Asleep), Some(DRAIN));
        } else if traffic.is_active && change.to == 0 {
            // Whatever the scaling policies say: a client is waiting.
            (change.to, change.reason) = (1, "Service has traffic".to_owned());
        } else if change.to == 0 {
            self.markers = Markers::Set(Activation::Asleep);
            let since = draining_since.unwrap_or(self.now);
            let left = DRAIN.saturating_sub(until(self.now, since));
            if change.from == 0 {
                self.next_pass = traffic.is_only_source.then_some(SLEEP);
            } else if !traffic.is_asleep || !left.is_zero() {
                memory.draining_since = traffic.is_asleep.then_some(since);
                (change.to, self.next_pass) = (change.from, Some(left));
            }
        }
    }
}

/// The key (`namespace/name`) of the HPA that a marker belongs to.
pub fn owner_of(slice: &EndpointSlice) -> Option<String> {
    let owner = slice.metadata().owner_references().first()?;
    let is_marker = slice.labels().get(ENDPOINT_SLICE_MANAGED_BY) == Some(AUTOSCALER_MANAGER);
    is_marker.then(|| format!("{}/{}", slice.namespace(), owner.name()))
}

fn marker_name(autoscaler: &HorizontalPodAutoscaler, service: &str) -> String {
    format!("{service}-hpa-{}", autoscaler.uid())
}

/// The state of an HPA's marker for a Service.
pub fn activation(
    autoscaler: &HorizontalPodAutoscaler,
    service: &str,
    markers: &[Arc<EndpointSlice>],
) -> Option<Activation> {
    let name = marker_name(autoscaler, service);
    Activation::of_marker(markers.iter().find(|marker| marker.name() == name)?)
}

/// The writes that turn the `existing` markers of an HPA into those that its `services` need.
pub fn plan_markers(
    autoscaler: &HorizontalPodAutoscaler,
    wanted: Markers,
    services: &[&str],
    existing: &[Arc<EndpointSlice>],
) -> Plan {
    let mut plan = Plan::nothing();
    let wanted = match wanted {
        Markers::Unchanged => return plan,
        Markers::None => Vec::new(),
        Markers::Set(state) => {
            services.iter().map(|service| (marker(autoscaler, service, state), state)).collect()
        }
    };
    let tolerate =
        Tolerate { not_found: true, already_exists: true, terminating: true, ..Tolerate::default() };
    let mut push = |action: Action| {
        let failed = Event::warning(reference(autoscaler), "FailedMarkService", "").tail(Tail::Error);
        plan.push(action.tolerating(tolerate).err_event(failed));
    };
    for (marker, state) in &wanted {
        match existing.iter().find(|known| known.name() == marker.name()) {
            None => push(Action::create(marker)),
            Some(known) if Activation::of_marker(known) == Some(*state) => {}
            Some(_) => {
                let patch = json!({"metadata": {"annotations": {ACTIVATION: state.name()}}});
                push(Action::patch(Target::of(marker), PatchKind::Merge, patch));
            }
        }
    }
    let stale =
        existing.iter().filter(|known| wanted.iter().all(|(marker, _)| marker.name() != known.name()));
    stale.for_each(|stale| push(Action::delete(&**stale)));
    plan
}

fn marker(autoscaler: &HorizontalPodAutoscaler, service: &str, state: Activation) -> EndpointSlice {
    let mut slice = EndpointSlice::named(autoscaler.namespace(), &marker_name(autoscaler, service))
        .with(EndpointSlice::ADDRESS_TYPE, AddressType::IPv4);
    let mut owner = controller_ref(autoscaler);
    owner.remove(OwnerReference::BLOCK_OWNER_DELETION);
    let metadata = slice.metadata_mut().set(ObjectMeta::OWNER_REFERENCES, [owner]);
    set_label(metadata, SERVICE_NAME, service);
    set_label(metadata, ENDPOINT_SLICE_MANAGED_BY, AUTOSCALER_MANAGER);
    set_annotation(metadata, ACTIVATION, state.name());
    slice
}
