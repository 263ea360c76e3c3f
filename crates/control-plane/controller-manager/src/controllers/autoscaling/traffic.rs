//! The built-in metrics of Services: follows the nodes' reports and the markers, and starts a pass when either matters.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, StatefulSet};
use isopod_api::view::autoscaling::{HorizontalPodAutoscaler, MetricSpec};
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::index_keys::service_of;
use isopod_client::{Change, Informer, ObjectKey, Store};
use isopod_controller_manager_core::autoscaling::traffic::{
    BuiltInMetric, Markers, ObservedTraffic, activation, owner_of, plan_markers,
};
use isopod_controller_manager_core::autoscaling::{MetricsError, MetricsResponse};
use isopod_controller_manager_core::plan::Plan;
use isopod_rules::traffic::{Activation, Report, Usage};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::ControlLoop;

/// Index of HPAs by the Services whose built-in metrics they have.
const BY_SERVICE: &str = "autoscaler-service";
/// Index of markers by their HPA.
const BY_AUTOSCALER: &str = "autoscaler";

#[derive(Default)]
struct State {
    /// By node.
    reports: HashMap<String, Report>,
    /// The HPAs, each with a Service, that has been in a report since their last pass.
    touched: HashSet<(ObjectKey, String)>,
    /// The HPAs whose periodic passes find traffic soon enough, because no connection waits for them.
    awake: HashSet<ObjectKey>,
}

pub(super) struct Traffic {
    state: Arc<Mutex<State>>,
    services: Store<Service>,
    slices: Store<EndpointSlice>,
}

fn key_of(autoscaler: &HorizontalPodAutoscaler) -> ObjectKey {
    ObjectKey::new(autoscaler.namespace(), autoscaler.name())
}

/// Without its Service or its target, an HPA has no marker, so connections are refused until its next pass.
fn on_creation<K: ApiObject>(
    control: &mut ControlLoop,
    informer: &Informer<K>,
    autoscalers: Store<HorizontalPodAutoscaler>,
) {
    control.on(informer, move |queue, change| {
        let Change::Added(new) = change else { return };
        for autoscaler in autoscalers.list_namespace(new.namespace()) {
            let is_target = autoscaler.spec().scale_target_ref().name() == new.name();
            if BuiltInMetric::all(&autoscaler).any(|metric| is_target || metric.service == new.name()) {
                queue.add(key_of(&autoscaler));
            }
        }
    });
}

impl Traffic {
    pub(super) fn follow(
        context: &Context,
        autoscalers: &Informer<HorizontalPodAutoscaler>,
        control: &mut ControlLoop,
    ) -> Self {
        let (services, slices) =
            (context.informers.get::<Service>(), context.informers.get::<EndpointSlice>());
        autoscalers.add_index(BY_SERVICE, |autoscaler: &HorizontalPodAutoscaler| {
            BuiltInMetric::all(autoscaler)
                .map(|metric| format!("{}/{}", autoscaler.namespace(), metric.service))
                .collect()
        });
        slices.add_index(BY_AUTOSCALER, |slice: &EndpointSlice| owner_of(slice).into_iter().collect());
        let state = Arc::<Mutex<State>>::default();
        let (shared, store) = (state.clone(), autoscalers.store());
        control.on(&context.informers.get::<Node>(), move |queue, change| {
            let (old, new) = match change {
                Change::Added(node) => (None, Report::text_of(node)),
                Change::Updated { old, new } => (Report::text_of(old), Report::text_of(new)),
                Change::Deleted(_) => (Some(""), None),
            };
            if old == new {
                return;
            }
            let node = change.object().name();
            let Some(report) = new.map(Report::parse) else {
                return drop(shared.lock().reports.remove(node));
            };
            let mut touched = Vec::new();
            for service in report.0.keys() {
                let autoscalers = store.by_index(BY_SERVICE, service);
                touched.extend(autoscalers.iter().map(|autoscaler| (key_of(autoscaler), service.clone())));
            }
            let mut state = shared.lock();
            state.reports.insert(node.to_owned(), report);
            for (key, service) in touched {
                if !state.awake.contains(&key) {
                    queue.add(key.clone());
                }
                state.touched.insert((key, service));
            }
        });
        let (shared, store) = (state.clone(), autoscalers.store());
        control.on(&slices, move |queue, change| {
            let Some(service) = (!store.is_empty()).then(|| service_of(change.object())).flatten() else {
                return;
            };
            // A user may have scaled a sleeping workload up, or deleted a marker.
            let is_deletion = matches!(change, Change::Deleted(slice) if owner_of(slice).is_some());
            let keys = store.by_index(BY_SERVICE, &service).into_iter().map(|autoscaler| key_of(&autoscaler));
            keys.filter(|key| is_deletion || !shared.lock().awake.contains(key))
                .for_each(|key| queue.add(key));
        });
        on_creation(control, &services, autoscalers.store());
        on_creation(control, &context.informers.get::<Deployment>(), autoscalers.store());
        on_creation(control, &context.informers.get::<StatefulSet>(), autoscalers.store());
        Self { state, services: services.store(), slices: slices.store() }
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        let mut state = self.state.lock();
        state.awake.remove(key);
        state.touched.retain(|(autoscaler, _)| autoscaler != key);
    }

    fn markers(&self, key: &ObjectKey) -> Vec<Arc<EndpointSlice>> {
        self.slices.by_index(BY_AUTOSCALER, &key.to_string())
    }

    pub(super) fn begin_pass<'a>(
        &'a self,
        key: &'a ObjectKey,
        autoscaler: &'a HorizontalPodAutoscaler,
    ) -> Pass<'a> {
        Pass {
            traffic: self,
            key,
            autoscaler,
            markers: self.markers(key),
            measured: HashMap::new(),
            has_other: false,
        }
    }

    /// The writes that give the HPA's Services these markers.
    pub(super) fn plan_markers(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        wanted: Markers,
    ) -> Plan {
        let mut services: Vec<&str> = BuiltInMetric::all(autoscaler).map(|metric| metric.service).collect();
        services.sort_unstable();
        services.dedup();
        if wanted == Markers::Set(Activation::Asleep) || services.is_empty() {
            self.state.lock().awake.remove(key);
        } else if wanted != Markers::Unchanged {
            self.state.lock().awake.insert(key.clone());
        }
        plan_markers(autoscaler, wanted, &services, &self.markers(key))
    }
}

/// What one pass of an HPA reads.
pub(super) struct Pass<'a> {
    traffic: &'a Traffic,
    key: &'a ObjectKey,
    autoscaler: &'a HorizontalPodAutoscaler,
    markers: Vec<Arc<EndpointSlice>>,
    /// By the name of the Service.
    measured: HashMap<&'a str, Usage>,
    /// Whether another metric exists without pods.
    has_other: bool,
}

impl<'a> Pass<'a> {
    /// The state of the marker of the metric's Service.
    pub(super) fn activation(&self, metric: BuiltInMetric<'_>) -> Option<Activation> {
        activation(self.autoscaler, metric.service, &self.markers)
    }

    pub(super) fn note_other(&mut self, metric: &MetricSpec) {
        self.has_other |= metric.object().is_set() || metric.external().is_set();
    }

    pub(super) fn measure(&mut self, metric: BuiltInMetric<'a>) -> Result<MetricsResponse, MetricsError> {
        let namespace = self.autoscaler.namespace();
        let usage = self.measured.get(metric.service).copied().unwrap_or_else(|| {
            let (mut state, service) = (self.traffic.state.lock(), format!("{namespace}/{}", metric.service));
            let usage: Usage =
                state.reports.values().filter_map(|report| report.0.get(&service)).copied().sum();
            let was_reported = state.touched.remove(&(self.key.clone(), service));
            Usage { connections: usage.connections.max(was_reported.into()), ..usage }
        });
        let value = metric.value(self.traffic.services.find(namespace, metric.service).as_deref(), usage)?;
        self.measured.insert(metric.service, usage);
        Ok(value)
    }

    /// `None` if no built-in metric was measured.
    pub(super) fn observed(self, has_just_slept: bool) -> Option<ObservedTraffic> {
        let is_active = self.measured.values().any(|usage| usage.connections > 0);
        let is_asleep =
            |service: &&str| activation(self.autoscaler, service, &self.markers) == Some(Activation::Asleep);
        (!self.measured.is_empty()).then(|| ObservedTraffic {
            is_active,
            is_asleep: self.measured.keys().all(is_asleep),
            has_ready_endpoint: is_active && has_just_slept && self.has_ready_endpoint(),
            is_only_source: !self.has_other,
        })
    }

    /// This is needed too rarely to justify an index of all slices.
    fn has_ready_endpoint(&self) -> bool {
        let slices = self.traffic.slices.list_namespace(self.autoscaler.namespace());
        let is_measured = |slice: &&Arc<EndpointSlice>| {
            service_of(slice)
                .is_some_and(|key| self.measured.contains_key(ObjectKey::from(key.as_str()).name()))
        };
        let mut endpoints = slices.iter().filter(is_measured).flat_map(|slice| slice.endpoints());
        endpoints.any(|endpoint| endpoint.conditions().ready() != Some(false))
    }
}
