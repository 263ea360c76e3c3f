//! Tests of scaling to and from zero on the traffic of a Service.

use super::super::traffic::{BuiltInMetric, plan_markers};
use super::*;
use isopod_api::release::{Release, Selection};
use isopod_api::view::View;
use isopod_api::view::core::Service;
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::ObjectMeta;
use isopod_rules::traffic::{Activation, SCALED_TO_ZERO, STOPPED_BY_USER, Usage};

const ASLEEP: Markers = Markers::Set(Activation::Asleep);
const AWAKE: Markers = Markers::Set(Activation::Awake);

/// A workload with one replica and its HPA, whose passes take effect at once.
struct Workload {
    autoscaler: HorizontalPodAutoscaler,
    replicas: i32,
    memory: ScalingHistory,
    markers: Markers,
    has_ready_endpoint: bool,
}

fn on_metric(metric: Value, behavior: Value) -> HorizontalPodAutoscaler {
    let object = json!({"describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"}, "metric": metric,
        "target": {"type": "AverageValue", "averageValue": "50"}});
    autoscaler(
        json!({"minReplicas": 0, "metrics": [{"type": "Object", "object": object}], "behavior": behavior}),
    )
}

impl Workload {
    fn new(behavior: Value) -> Self {
        Selection::of(Release::V1_36).with_gate(Gate::HPAScaleToZero, true).apply();
        let autoscaler = on_metric(json!({"name": "active_connections"}), behavior);
        Self {
            autoscaler,
            replicas: 1,
            memory: ScalingHistory::default(),
            markers: Markers::None,
            has_ready_endpoint: false,
        }
    }

    /// One that has been at zero since second 1002.
    fn asleep(behavior: Value) -> Self {
        let mut workload = Self::new(behavior);
        assert_eq!(workload.pass(0, 0), (1, AWAKE));
        assert_eq!(workload.pass(1000, 0), (1, ASLEEP));
        assert_eq!(workload.pass(1000, 0), (1, ASLEEP));
        assert_eq!(workload.pass(1001, 0), (1, ASLEEP));
        assert_eq!(workload.pass(1002, 0), (0, ASLEEP));
        workload
    }

    fn pass(&mut self, second: i64, connections: i64) -> (i32, Markers) {
        let scale = scale(self.replicas, "app=web");
        let traffic = ObservedTraffic {
            is_active: connections > 0,
            is_asleep: self.markers == ASLEEP,
            has_ready_endpoint: self.has_ready_endpoint,
            is_only_source: true,
        };
        let mut seen = ObservedMetrics::default();
        if wants_metrics(&self.autoscaler, &scale) {
            (seen.answers, seen.traffic) =
                (vec![Ok(MetricsResponse::Value(connections * 1000))], Some(traffic));
        }
        let at = plus_seconds(now(), second);
        let decision =
            Decision::new(&self.autoscaler, &scale, &seen, &mut self.memory, &Settings::default(), at);
        self.replicas = decision.rescale.as_ref().map_or(self.replicas, |change| change.to);
        self.markers = decision.markers;
        for action in decision.conclude(None, &mut self.memory).actions() {
            let Write::Update { body, .. } = &action.write else { continue };
            self.autoscaler = HorizontalPodAutoscaler::from_json(body.value());
        }
        (self.replicas, self.markers)
    }
}

#[test]
fn connection_wakes_a_workload_despite_its_scale_up_window() {
    let policies = json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]);
    let rules = json!({"stabilizationWindowSeconds": 60, "selectPolicy": "Max", "policies": policies});
    let mut workload = Workload::asleep(json!({"scaleUp": rules, "scaleDown": rules}));
    assert_eq!(workload.pass(1010, 0), (0, ASLEEP));
    assert_eq!(workload.pass(1011, 1), (1, AWAKE));
}

#[test]
fn connection_during_the_drain_keeps_the_pod_and_restarts_the_drain() {
    let mut workload = Workload::new(Value::Null);
    workload.pass(0, 0);
    workload.pass(1000, 0);
    workload.pass(1000, 0);
    assert_eq!(workload.pass(1001, 1), (1, AWAKE));
    assert_eq!(workload.pass(2000, 0), (1, ASLEEP));
    assert_eq!(workload.pass(2000, 0), (1, ASLEEP));
    assert_eq!(workload.pass(2002, 0), (0, ASLEEP));
}

#[test]
fn workload_wakes_only_once_its_old_pods_are_no_longer_ready() {
    let mut workload = Workload::asleep(Value::Null);
    workload.has_ready_endpoint = true;
    assert_eq!(workload.pass(1002, 1), (0, ASLEEP));
    workload.has_ready_endpoint = false;
    assert_eq!(workload.pass(1002, 1), (1, AWAKE));
}

#[test]
fn workload_that_a_user_has_scaled_to_zero_stays_there() {
    let mut workload = Workload::asleep(Value::Null);
    workload.replicas = 1;
    workload.pass(1100, 1);
    workload.replicas = 0;
    assert_eq!(workload.pass(1101, 1), (0, Markers::None));
}

#[test]
fn sleeping_workload_that_a_user_has_stopped_stays_at_zero_until_they_scale_it_up() {
    let mut workload = Workload::asleep(Value::Null);
    let conditions = workload.autoscaler.status_mut().conditions_mut();
    let asleep = conditions.iter_mut().find(|condition| condition.type_() == SCALED_TO_ZERO).unwrap();
    asleep.set(HorizontalPodAutoscalerCondition::STATUS, "False");
    asleep.set(HorizontalPodAutoscalerCondition::REASON, STOPPED_BY_USER);
    assert_eq!([workload.pass(1100, 1), workload.pass(1101, 1)], [(0, Markers::None); 2]);
    workload.replicas = 1;
    assert_eq!(workload.pass(1102, 1), (1, AWAKE));
    assert!(!is_stopped(&workload.autoscaler));
}

#[test]
fn new_autoscaler_takes_over_a_sleeping_workload() {
    let mut workload = Workload { replicas: 0, ..Workload::new(Value::Null) };
    assert_eq!([workload.pass(0, 0), workload.pass(1, 0)], [(0, ASLEEP); 2]);
    assert_eq!(workload.pass(2, 1), (1, AWAKE));
}

#[test]
fn built_in_metric_needs_a_cluster_ip_and_no_selector() {
    let value = |metric: Value, ip: &str| {
        let service = Service::from_json(json!({"spec": {"clusterIP": ip}}));
        let autoscaler = on_metric(metric, Value::Null);
        let usage = Usage { connections: 2, milli_requests: 0 };
        let value = BuiltInMetric::all(&autoscaler).next()?.value(Some(&service), usage);
        Some(value.map_or_else(|error| error.to_string(), |value| format!("{value:?}")))
    };
    let named = |name: &str| json!({"name": name});
    assert_eq!(value(named("active_connections"), "10.0.0.1").unwrap(), "Value(2000)");
    assert_eq!(value(named("requests_per_second"), "10.0.0.1").unwrap(), "Value(1)");
    assert_eq!(value(named("queue_length"), "10.0.0.1"), None);
    assert!(value(named("active_connections"), "None").unwrap().contains("no cluster IP"));
    let selecting = json!({"name": "active_connections", "selector": {"matchLabels": {"verb": "GET"}}});
    assert!(value(selecting, "10.0.0.1").unwrap().contains("no labels"));
}

#[test]
fn markers_are_created_patched_and_deleted_to_match_the_services() {
    let mut autoscaler = autoscaler(json!({}));
    autoscaler.metadata_mut().set(ObjectMeta::UID, "u");
    let existing = ["kept", "changed", "gone"].map(|service| {
        let state = if service == "changed" { "Asleep" } else { "Awake" };
        let metadata = json!({"name": format!("{service}-hpa-u"), "namespace": "d",
            "annotations": {"isopod.io/activation": state}});
        Arc::new(EndpointSlice::from_json(json!({"metadata": metadata, "addressType": "IPv4"})))
    });
    let plan = plan_markers(&autoscaler, AWAKE, &["changed", "kept", "new"], &existing);
    expect![[r#"
        patch endpointslices/changed-hpa-u {"metadata":{"annotations":{"isopod.io/activation":"Awake"}}}
        create endpointslices/new-hpa-u
        delete endpointslices/gone-hpa-u
    "#]]
    .assert_eq(&describe(&plan));
}
