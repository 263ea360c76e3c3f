//! Scaling to and from zero replicas, under the feature gate `HPAScaleToZero`.
//!
//! Scaling a workload to zero by hand pauses its HPA. The condition `ScaledToZero` tells that apart from a workload that
//! the HPA scaled to zero, and must scale up again.
//!
//! Unlike upstream, the API server clears the condition when a user scales a sleeping workload to zero, and a new HPA on
//! built-in metrics takes a workload at zero for a sleeping one.

use isopod_api::release::Gate;
use isopod_api::release::changes::controllers::SCALED_TO_ZERO_CONDITION;
use isopod_api::view::View;
use isopod_api::view::autoscaling::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
    MetricSourceType,
};
use isopod_rules::traffic::{SCALED_TO_ZERO, STOPPED_BY_USER};

use super::traffic::BuiltInMetric;
use super::{Decision, ScalingHistory, range};

/// Whether the HPA has a metric that exists without pods.
fn has_metric_without_pods(autoscaler: &HorizontalPodAutoscaler) -> bool {
    autoscaler.spec().metrics().iter().any(|metric| {
        matches!(metric.type_().get(), Some(MetricSourceType::Object | MetricSourceType::External))
    })
}

/// Whether the HPA is active while its workload has no replicas.
pub(super) fn may_scale_up(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let min = range(autoscaler.spec()).min;
    if !SCALED_TO_ZERO_CONDITION.is_on() {
        return min == 0;
    }
    Gate::HPAScaleToZero.is_on()
        && (has_condition(autoscaler) || is_taking_over(autoscaler))
        && (min != 0 || has_metric_without_pods(autoscaler))
}

fn condition<'a>(
    autoscaler: &'a HorizontalPodAutoscaler,
    kind: &str,
) -> Option<&'a HorizontalPodAutoscalerCondition> {
    autoscaler.status().conditions().iter().find(|condition| condition.type_() == kind)
}

fn has_condition(autoscaler: &HorizontalPodAutoscaler) -> bool {
    condition(autoscaler, SCALED_TO_ZERO).is_some_and(|condition| condition.status() == "True")
}

/// Whether a user has scaled the workload to zero while it was asleep.
pub fn is_stopped(autoscaler: &HorizontalPodAutoscaler) -> bool {
    condition(autoscaler, SCALED_TO_ZERO).is_some_and(|condition| condition.reason() == STOPPED_BY_USER)
}

/// Whether the HPA wakes on traffic and has not seen its workload yet. The HPA that it replaces has taken its status along.
fn is_taking_over(autoscaler: &HorizontalPodAutoscaler) -> bool {
    range(autoscaler.spec()).min == 0
        && BuiltInMetric::all(autoscaler).next().is_some()
        && ["ScalingActive", SCALED_TO_ZERO].iter().all(|kind| condition(autoscaler, kind).is_none())
}

impl Decision {
    /// Records that the workload was scaled to `to` replicas.
    pub(super) fn record_rescale(&mut self, to: i32, memory: &mut ScalingHistory) {
        memory.is_scaled_to_zero = to == 0 && has_metric_without_pods(&self.autoscaler);
        if to == 0 {
            memory.slept_at = Some(self.now);
        }
        self.set_scaled_to_zero(memory.is_scaled_to_zero);
    }

    /// Brings the condition and the memory in line with the replicas at the start of a pass. If a user has scaled the
    /// workload up from zero, their next scaling to zero pauses the HPA.
    pub(super) fn note_replicas(&mut self, replicas: i32, memory: &mut ScalingHistory) {
        let autoscaler = &self.autoscaler;
        memory.is_scaled_to_zero &= replicas == 0 && !is_stopped(autoscaler);
        if replicas != 0 && (has_condition(autoscaler) || is_stopped(autoscaler)) {
            self.set_scaled_to_zero(false);
        } else if replicas == 0 && is_taking_over(autoscaler) {
            self.set_scaled_to_zero(true);
        }
    }

    /// For a paused HPA. Unlike upstream's, it resumes if only the status update after its own scaling to zero failed.
    pub(super) fn restore_scaled_to_zero(&mut self, memory: &ScalingHistory) {
        if memory.is_scaled_to_zero || !Gate::HPAScaleToZero.is_on() {
            self.set_scaled_to_zero(memory.is_scaled_to_zero);
        }
    }

    /// Sets the condition, or removes it if the feature is off.
    fn set_scaled_to_zero(&mut self, is_zero: bool) {
        if !(SCALED_TO_ZERO_CONDITION.is_on() && Gate::HPAScaleToZero.is_on()) {
            if let Some(conditions) = self.status().field_mut(HorizontalPodAutoscalerStatus::CONDITIONS) {
                conditions.retain(|condition| condition.type_() != SCALED_TO_ZERO);
            }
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
