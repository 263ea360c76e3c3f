//! What depends on the release and its gates: scaling to and from zero, and `observedGeneration`.

use isopod_api::release::{Release, Selection};
use isopod_api::view::meta::ObjectMeta;

use super::*;

/// An HPA that wants one pod for each item in a queue.
struct World {
    autoscaler: HorizontalPodAutoscaler,
    replicas: i32,
    memory: ScalingHistory,
}

impl World {
    fn new(replicas: i32) -> Self {
        let target = json!({"type": "AverageValue", "averageValue": "1"});
        let metric = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": target}});
        let policy = json!({"type": "Pods", "value": 9, "periodSeconds": 1});
        let behavior = json!({"scaleDown": {"stabilizationWindowSeconds": 0, "policies": [policy]}});
        let spec = json!({"minReplicas": 0, "metrics": [metric], "behavior": behavior});
        Self { autoscaler: autoscaler(spec), replicas, memory: ScalingHistory::default() }
    }

    /// Runs a pass, and returns the replicas with the status of the condition `ScaledToZero`.
    fn pass(&mut self, items: i64) -> (i32, Option<&str>) {
        let scale = scale(self.replicas, "app=web");
        let mut seen = ObservedMetrics::default();
        if wants_metrics(&self.autoscaler, &scale) {
            seen.answers.push(Ok(MetricsResponse::Value(items * 1000)));
        }
        let decision =
            Decision::new(&self.autoscaler, &scale, &seen, &mut self.memory, &Settings::default(), now());
        self.replicas = decision.rescale.as_ref().map_or(self.replicas, |change| change.to);
        let plan = decision.conclude(None, &mut self.memory);
        for action in plan.actions() {
            let Write::Update { body, .. } = &action.write else { continue };
            self.autoscaler = HorizontalPodAutoscaler::from_json(body.value());
        }
        let mut conditions = self.autoscaler.status().conditions().iter();
        let condition = conditions.find(|condition| condition.type_() == "ScaledToZero");
        (self.replicas, condition.map(|condition| condition.status()))
    }
}

#[test]
fn an_hpa_scales_up_from_zero_only_if_it_scaled_down_itself() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let mut w = World::new(2);
    assert_eq!(w.pass(0), (0, Some("True")));
    assert_eq!(w.pass(0), (0, Some("True")));
    assert_eq!(w.pass(3), (3, Some("False")));
    w.replicas = 0;
    assert_eq!(w.pass(3), (0, Some("False")));
    assert_eq!(World::new(0).pass(3), (0, None));
}

#[test]
fn a_workload_at_zero_follows_a_raised_minimum_and_survives_a_lost_status_update() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let mut w = World::new(2);
    w.pass(0);
    w.autoscaler.remove(HorizontalPodAutoscaler::STATUS);
    assert_eq!(w.pass(0), (0, Some("True")));
    w.autoscaler.spec_mut().set(HorizontalPodAutoscalerSpec::MIN_REPLICAS, 2);
    assert_eq!(w.pass(0), (2, Some("False")));
}

#[test]
fn the_scaled_to_zero_condition_needs_its_gate_and_v1_36() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let mut w = World::new(2);
    w.pass(0);
    Selection::of(Release::V1_36).apply();
    assert_eq!(w.pass(3), (0, None));
    Selection::of(Release::V1_35).with_gate(Gate::HPAScaleToZero, true).apply();
    assert_eq!(World::new(0).pass(3), (3, None));
}

#[test]
fn the_observed_generation_is_reported_under_its_gate() {
    isopod_testkit::own_process!();
    for (release, want) in [(Release::V1_36, None), (Release::V1_37, Some(7))] {
        Selection::of(release).apply();
        let mut w = World::new(2);
        w.autoscaler.metadata_mut().set(ObjectMeta::GENERATION, 7);
        w.pass(2);
        assert_eq!(w.autoscaler.status().observed_generation(), want, "{release}");
    }
}
