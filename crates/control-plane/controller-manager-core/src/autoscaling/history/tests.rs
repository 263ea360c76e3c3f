//! Tests of the recommendation and scale event history.

use super::*;
use crate::meta::plus_seconds;
use isopod_api::json;
use isopod_api::view::View;

fn at(seconds: i64) -> Timestamp {
    plus_seconds("2026-01-01T00:00:00Z".parse().unwrap(), seconds)
}

fn behavior(value: isopod_api::Value) -> HorizontalPodAutoscalerBehavior {
    HorizontalPodAutoscalerBehavior::from_json(value)
}

#[test]
fn scale_down_waits_for_the_stabilization_window() {
    let mut memory = ScalingHistory::default();
    memory.begin(5, at(0));
    let window = Duration::from_secs(300);
    assert_eq!(memory.settle(2, window, at(100)).replicas, 5);
    assert_eq!(memory.settle(8, window, at(200)).replicas, 8);
    assert_eq!(memory.settle(1, window, at(490)).replicas, 8);
    assert_eq!(memory.settle(1, window, at(501)).replicas, 1);
}

#[test]
fn scale_up_waits_for_the_stabilization_window() {
    let slow = behavior(
        json!({"scaleUp": {"stabilizationWindowSeconds": 60}, "scaleDown": {"stabilizationWindowSeconds": 0}}),
    );
    let mut memory = ScalingHistory::default();
    let mut settle = |current, wanted, seconds| {
        let limited = memory.settle_by(&slow, current, wanted, Duration::from_secs(300), at(seconds));
        (limited.replicas, limited.reason)
    };
    assert_eq!(settle(3, 3, 0), (3, "ScaleUpStabilized"));
    assert_eq!(settle(3, 9, 30), (3, "ScaleUpStabilized"));
    assert_eq!(settle(3, 7, 61), (7, "ScaleUpStabilized"));
    assert_eq!(settle(7, 2, 62), (2, "ScaleDownStabilized"));
}

#[test]
fn policies_limit_the_rate() {
    let rules = |select: &str| {
        behavior(json!({
            "scaleUp": {"selectPolicy": select, "policies": [
                {"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 10, "periodSeconds": 60}]},
            "scaleDown": {"selectPolicy": select, "policies": [
                {"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 10, "periodSeconds": 60}]},
        }))
    };
    let range = Range { min: 1, max: 100 };
    let go = |select: &str, current, wanted| {
        let limited = ScalingHistory::default().limit_by(&rules(select), current, wanted, range, at(0));
        (limited.replicas, limited.reason)
    };
    assert_eq!(go("Max", 20, 90), (24, "ScaleUpLimit"));
    assert_eq!(go("Min", 20, 90), (22, "ScaleUpLimit"));
    assert_eq!(go("Disabled", 20, 90), (20, "ScaleUpLimit"));
    assert_eq!(go("Max", 20, 1), (16, "ScaleDownLimit"));
    assert_eq!(go("Min", 20, 1), (18, "ScaleDownLimit"));
    assert_eq!(go("Max", 20, 23), (23, "DesiredWithinRange"));
    assert_eq!(go("Max", 98, 500), (100, "TooManyReplicas"));
    assert_eq!(go("Max", 3, 0), (1, "TooFewReplicas"));

    // Replicas added within the period count against the policy until the period ends.
    let (rules, mut memory) = (rules("Max"), ScalingHistory::default());
    memory.changed(&rules, 20, 24, at(0));
    assert_eq!(memory.limit_by(&rules, 24, 90, range, at(30)).replicas, 24);
    assert_eq!(memory.limit_by(&rules, 24, 90, range, at(60)).replicas, 28);
}

#[test]
fn without_policies_scale_up_is_limited_to_double_or_four_replicas() {
    let range = Range { min: 2, max: 30 };
    let go = |current, wanted| {
        let limited = limit(current, wanted, range);
        (limited.replicas, limited.reason)
    };
    assert_eq!(go(1, 9), (4, "ScaleUpLimit"));
    assert_eq!(go(6, 20), (12, "ScaleUpLimit"));
    assert_eq!(go(20, 50), (30, "TooManyReplicas"));
    assert_eq!(go(20, 1), (2, "TooFewReplicas"));
    assert_eq!(go(20, 25), (25, "DesiredWithinRange"));
}

/// Pods and Percent policies with a period in seconds; zero omits a policy.
fn policies(pods: i32, percent: i32, period: i32) -> isopod_api::Value {
    let kinds = [("Pods", pods), ("Percent", percent)].into_iter().filter(|(_, value)| *value != 0);
    let policy = |(kind, value)| json!({"type": kind, "value": value, "periodSeconds": period});
    json!({"selectPolicy": "Max", "policies": kinds.map(policy).collect::<Vec<_>>()})
}

/// Policies; earlier additions and removals; bounds; current and desired replicas; the result.
type Limits =
    (isopod_api::Value, &'static [i32], &'static [i32], (i32, i32), (i32, i32), (i32, &'static str));

/// Cases of upstream's tests: changes of the last two minutes are at 100, 60 and 20 seconds before now.
#[test]
fn earlier_changes_count_against_policies() {
    let up = |pods, percent, period| json!({"scaleUp": policies(pods, percent, period)});
    let down = |pods, percent, period| json!({"scaleDown": policies(pods, percent, period)});
    let cases: &[Limits] = &[
        (up(0, 1, 60), &[], &[], (1, 2000), (3, 1000), (4, "ScaleUpLimit")),
        (up(100, 100, 60), &[], &[], (1, 1000), (10, 500), (110, "ScaleUpLimit")),
        (up(2, 100, 60), &[], &[], (1, 1000), (10, 500), (20, "ScaleUpLimit")),
        (up(100, 0, 60), &[], &[], (1, 1000), (10, 50), (50, "DesiredWithinRange")),
        (up(300, 0, 60), &[1, 5, 9], &[], (1, 200), (100, 500), (200, "TooManyReplicas")),
        (up(5, 0, 120), &[1, 5, 9], &[], (1, 1000), (100, 500), (100, "ScaleUpLimit")),
        (up(150, 0, 120), &[1, 5, 9], &[], (1, 1000), (100, 500), (235, "ScaleUpLimit")),
        (up(0, 200, 120), &[1, 5, 9], &[], (1, 1000), (100, 500), (255, "ScaleUpLimit")),
        (up(0, 300, 300), &[4], &[2], (1, 1000), (6, 24), (16, "ScaleUpLimit")),
        (down(20, 1, 60), &[], &[], (1, 1000), (100, 2), (80, "ScaleDownLimit")),
        (down(100, 0, 60), &[], &[], (1, 1000), (10, 0), (1, "TooFewReplicas")),
        (down(0, 100, 60), &[], &[], (5, 1000), (10, 2), (5, "TooFewReplicas")),
        (down(0, 50, 60), &[], &[], (1, 1000), (10, 5), (5, "DesiredWithinRange")),
        (down(5, 0, 120), &[], &[1, 5, 9], (1, 1000), (100, 2), (100, "ScaleDownLimit")),
        (down(0, 50, 120), &[], &[2, 4, 6], (1, 1000), (100, 0), (56, "ScaleDownLimit")),
        (down(0, 50, 180), &[2], &[4], (1, 1000), (10, 1), (6, "ScaleDownLimit")),
        (down(0, 10, 120), &[], &[10, 10, 10], (1, 1000), (100, 0), (100, "ScaleDownLimit")),
        (down(0, 1000, 120), &[], &[10, 10, 10], (1, 1000), (10, 5), (5, "DesiredWithinRange")),
    ];
    let events = |changes: &[i32]| {
        let seconds = [-100, -60, -20];
        changes.iter().zip(seconds).map(|(replicas, s)| Entry { replicas: *replicas, at: at(s) }).collect()
    };
    for (rules, added, removed, (min, max), (current, wanted), want) in cases {
        let memory =
            ScalingHistory { added: events(added), removed: events(removed), ..ScalingHistory::default() };
        let range = Range { min: *min, max: *max };
        let got = memory.limit_by(&behavior(rules.clone()), *current, *wanted, range, at(0));
        assert_eq!((got.replicas, got.reason), *want, "{current} to {wanted} by {rules}");
    }
}

/// Recommendations with their age in minutes; current and desired replicas; the scale-up and scale-down windows in
/// seconds; the result.
type Windows = (&'static [(i32, i64)], (i32, i32), (i32, i32), i32);

#[test]
fn scale_up_and_scale_down_have_separate_stabilization_windows() {
    let cases: &[Windows] = &[
        (&[], (100, 5), (0, 0), 5),
        (&[(4, 2), (5, 1)], (100, 3), (0, 180), 5),
        (&[(4, 2), (5, 1)], (1, 7), (300, 0), 4),
        (&[(1, 2), (2, 1)], (100, 3), (300, 0), 3),
        (&[(4, 2), (5, 1)], (1, 3), (0, 300), 3),
        (&[(10, 10), (4, 1), (5, 2), (9, 9)], (100, 3), (0, 180), 5),
        (&[(10, 100), (6, 1), (5, 2), (9, 3)], (1, 100), (300, 0), 5),
        // A count between the two bounds is unchanged.
        (&[(2, 100), (3, 3)], (2, 1), (300, 300), 2),
        (&[(2, 100), (1, 3)], (2, 3), (300, 300), 2),
    ];
    for (past, (current, wanted), (up, down), want) in cases {
        let recommended = past.iter().map(|(replicas, ago)| Entry { replicas: *replicas, at: at(-60 * ago) });
        let mut memory = ScalingHistory { recommended: recommended.collect(), ..ScalingHistory::default() };
        let window = |seconds: i32| json!({"stabilizationWindowSeconds": seconds});
        let rules = behavior(json!({"scaleUp": window(*up), "scaleDown": window(*down)}));
        let got = memory.settle_by(&rules, *current, *wanted, Duration::from_secs(300), at(0));
        assert_eq!(got.replicas, *want, "{past:?}, {current} to {wanted}");
    }
}
