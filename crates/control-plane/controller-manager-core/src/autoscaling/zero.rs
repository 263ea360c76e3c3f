//! Scaling to and from zero replicas, under the feature gate `HPAScaleToZero`.
//!
//! Scaling a workload to zero by hand pauses its HPA. The condition `ScaledToZero` tells that apart from a workload that
//! the HPA scaled to zero, and must scale up again.

use isopod_api::release::Gate;
use isopod_api::release::changes::controllers::SCALED_TO_ZERO_CONDITION;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;

use super::{Decision, Memory, range};

const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Whether the HPA has a metric that exists without pods.
fn has_metric_without_pods(autoscaler: &HorizontalPodAutoscaler) -> bool {
    autoscaler
        .spec
        .metrics
        .iter()
        .flatten()
        .any(|metric| matches!(metric.type_.as_str(), "Object" | "External"))
}

/// Whether the HPA is active while its workload has no replicas.
pub(super) fn may_scale_up(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let min = range(&autoscaler.spec).min;
    if !SCALED_TO_ZERO_CONDITION.is_on() {
        return min == 0;
    }
    Gate::HPAScaleToZero.is_on()
        && has_condition(autoscaler)
        && (min != 0 || has_metric_without_pods(autoscaler))
}

fn has_condition(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let mut conditions = autoscaler.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == SCALED_TO_ZERO && condition.status == "True")
}

impl Decision {
    /// Records that the workload was scaled to `to` replicas.
    pub(super) fn record_rescale(&mut self, to: i32, memory: &mut Memory) {
        memory.is_scaled_to_zero = to == 0 && has_metric_without_pods(&self.autoscaler);
        if to == 0 {
            memory.slept_at = Some(self.now);
        }
        self.set_scaled_to_zero(memory.is_scaled_to_zero);
    }

    /// For a workload with replicas. If a user has scaled it up from zero, their next scaling to zero pauses the HPA.
    pub(super) fn clear_scaled_to_zero(&mut self) {
        if has_condition(&self.autoscaler) {
            self.set_scaled_to_zero(false);
        }
    }

    /// For a paused HPA. Unlike upstream's, it resumes if only the status update after its own scaling to zero failed.
    pub(super) fn restore_scaled_to_zero(&mut self, memory: &Memory) {
        if memory.is_scaled_to_zero || !Gate::HPAScaleToZero.is_on() {
            self.set_scaled_to_zero(memory.is_scaled_to_zero);
        }
    }

    /// Sets the condition, or removes it if the feature is off.
    fn set_scaled_to_zero(&mut self, is_zero: bool) {
        if !(SCALED_TO_ZERO_CONDITION.is_on() && Gate::HPAScaleToZero.is_on()) {
            let conditions = self.status().conditions.get_or_insert_default();
            conditions.retain(|condition| condition.type_ != SCALED_TO_ZERO);
        } else if is_zero {
            self.condition(
                SCALED_TO_ZERO,
                true,
                "ScaledToZero",
                "the HPA controller scaled the workload to zero",
            );
        } else {
            let message = "the HPA controller did not scale the workload to zero";
            self.condition(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }
}
