//! Tests of complete HPA passes: writes, conditions and events.

mod releases;
mod traffic;

use super::*;
use crate::meta::plus_seconds;
use crate::plan::{Write, describe};
use expect_test::{Expect, expect};
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

fn now() -> Timestamp {
    "2026-01-01T01:00:00Z".parse().unwrap()
}

fn autoscaler(extra: Value) -> HorizontalPodAutoscaler {
    let spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 2, "maxReplicas": 10,
        "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}}],
    });
    isopod_fixtures::namespaced("web").spec(spec).spec(extra).build()
}

fn scale(replicas: i32, selector: &str) -> Scale {
    let status = json!({"replicas": replicas, "selector": selector});
    Scale::from_json(json!({"metadata": {"name": "web"}, "spec": {"replicas": replicas}, "status": status}))
}

/// Pods that request one core each and have the same usage.
fn busy(pods: i32, milli: i64) -> ObservedMetrics {
    let names: Vec<String> = (0..pods).map(|index| format!("web-{index}")).collect();
    let pod = |name: &String| {
        let at = "2026-01-01T00:00:00Z";
        let spec = json!({"containers": [{"name": "main", "resources": {"requests": {"cpu": "1"}}}]});
        let status = json!({"startTime": at, "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at}]});
        isopod_fixtures::named(name).spec(spec).phase("Running").status(status).arc()
    };
    let sample = Sample { value: milli, at: now(), window: Duration::from_secs(15) };
    let samples = names.iter().map(|name| (name.clone(), sample)).collect();
    ObservedMetrics {
        pods: names.iter().map(pod).collect(),
        rivals: vec![],
        traffic: None,
        answers: vec![Ok(MetricsResponse::Samples(samples))],
    }
}

/// What a pass writes: events, conditions, figures.
fn check(autoscaler: &HorizontalPodAutoscaler, scale: &Scale, seen: &ObservedMetrics, want: Expect) {
    let mut memory = ScalingHistory::default();
    let decision = Decision::new(autoscaler, scale, seen, &mut memory, &Settings::default(), now());
    let rescale = decision.rescale.as_ref().map(|change| format!("{} to {}\n", change.from, change.to));
    let plan = decision.conclude(None, &mut memory);
    want.assert_eq(&(rescale.unwrap_or_default() + &describe_with_status(&plan)));
}

fn describe_with_status(plan: &Plan) -> String {
    let mut out = describe(plan);
    for action in plan.actions() {
        let Write::Update { body, .. } = &action.write else { continue };
        let status = &body.value()["status"];
        for condition in status["conditions"].as_array().into_iter().flatten() {
            let text = |field: &str| condition[field].as_str().unwrap_or_default().to_owned();
            out += &format!("{} {} {}: {}\n", text("type"), text("status"), text("reason"), text("message"));
        }
        out += &format!("{} of {}", status["currentReplicas"], status["desiredReplicas"]);
        out += &format!(" {}\n", status["currentMetrics"]);
    }
    out
}

#[test]
fn hpa_scales_up_above_target_utilization() {
    check(
        &autoscaler(json!({})),
        &scale(3, "app=web"),
        &busy(3, 900),
        expect![[r#"
        3 to 6
        event SuccessfulRescale New size: 6; reason: cpu resource utilization (percentage of request) above target
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededRescale: the HPA controller was able to update the target scale to 6
        ScalingActive True ValidMetricFound: the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)
        ScalingLimited False DesiredWithinRange: the desired count is within the acceptable range
        3 of 6 [{"resource":{"current":{"averageUtilization":90,"averageValue":"900m"},"name":"cpu"},"type":"Resource"}]
    "#]],
    );
}

#[test]
fn hpa_scales_down_only_after_the_stabilization_window() {
    let (autoscaler, scale, seen) = (autoscaler(json!({})), scale(5, "app=web"), busy(5, 100));
    check(
        &autoscaler,
        &scale,
        &seen,
        expect![[r#"
        update horizontalpodautoscalers/web/status
        AbleToScale True ScaleDownStabilized: recent recommendations were higher than current one, applying the highest recent recommendation
        ScalingActive True ValidMetricFound: the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)
        ScalingLimited False DesiredWithinRange: the desired count is within the acceptable range
        5 of 5 [{"resource":{"current":{"averageUtilization":10,"averageValue":"100m"},"name":"cpu"},"type":"Resource"}]
    "#]],
    );
    let (mut memory, settings) = (ScalingHistory::default(), Settings::default());
    let mut pass = |seconds| {
        let at = plus_seconds(now(), seconds);
        Decision::new(&autoscaler, &scale, &seen, &mut memory, &settings, at).rescale.map(|change| change.to)
    };
    assert_eq!([pass(0), pass(299), pass(301)], [None, None, Some(2)]);
}

#[test]
fn replicas_outside_min_and_max_are_handled_without_metrics() {
    let autoscaler = autoscaler(json!({}));
    let needs = [0, 1, 2, 10, 11].map(|replicas| wants_metrics(&autoscaler, &scale(replicas, "")));
    assert_eq!(needs, [false, false, true, true, false]);
    check(
        &autoscaler,
        &scale(1, ""),
        &ObservedMetrics::default(),
        expect![[r#"
        1 to 2
        event SuccessfulRescale New size: 2; reason: Current number of replicas below Spec.MinReplicas
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededRescale: the HPA controller was able to update the target scale to 2
        1 of 2 null
    "#]],
    );
    check(
        &autoscaler,
        &scale(0, ""),
        &ObservedMetrics::default(),
        expect![[r#"
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededGetScale: the HPA controller was able to get the target's current scale
        ScalingActive False ScalingDisabled: scaling is disabled since the replica count of the target is zero
        null of 0 null
    "#]],
    );
}

#[test]
fn failed_metric_blocks_scale_down_but_not_scale_up() {
    let two = autoscaler(json!({"metrics": [
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}},
        {"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "30"}}},
    ]}));
    let failing = |milli| {
        let mut seen = busy(4, milli);
        seen.answers.push(Err(MetricsError::Empty("external")));
        seen
    };
    check(
        &two,
        &scale(4, "app=web"),
        &failing(100),
        expect![[r#"
        event FailedGetExternalMetric unable to get external metric d/queue/nil: no metrics returned from external metrics API
        event FailedComputeMetricsReplicas invalid metrics (1 invalid out of 2), first error is: failed to get queue external metric value: failed to get queue external metric: unable to get external metric d/queue/nil: no metrics returned from external metrics API
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededGetScale: the HPA controller was able to get the target's current scale
        ScalingActive False FailedGetExternalMetric: the HPA was unable to compute the replica count: unable to get external metric d/queue/nil: no metrics returned from external metrics API
        4 of 0 [{"resource":{"current":{"averageUtilization":10,"averageValue":"100m"},"name":"cpu"},"type":"Resource"},{"type":""}]
    "#]],
    );
    let mut memory = ScalingHistory::default();
    let seen = failing(900);
    let decision = Decision::new(&two, &scale(4, "app=web"), &seen, &mut memory, &Settings::default(), now());
    assert_eq!(decision.proposals, [Some(Ordering::Greater), None]);
    assert!(decision.has_failed());
    assert_eq!(decision.rescale.map(|change| change.to), Some(8));
}

#[test]
fn selector_and_scale_errors_are_reported_in_events_and_conditions() {
    let one = autoscaler(json!({}));
    check(
        &one,
        &scale(3, ""),
        &ObservedMetrics::default(),
        expect![[r#"
        event SelectorRequired selector is required
        event FailedComputeMetricsReplicas selector is required
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededGetScale: the HPA controller was able to get the target's current scale
        ScalingActive False InvalidSelector: the HPA target's scale is missing a selector
        3 of 0 null
    "#]],
    );
    let rival = ObservedMetrics { rivals: vec!["d/other".to_owned()], ..busy(3, 500) };
    check(
        &one,
        &scale(3, "app=web"),
        &rival,
        expect![[r#"
        event AmbiguousSelector pods by selector app=web are controlled by multiple HPAs: [d/other d/web]
        event FailedComputeMetricsReplicas pods by selector app=web are controlled by multiple HPAs: [d/other d/web]
        update horizontalpodautoscalers/web/status
        AbleToScale True SucceededGetScale: the HPA controller was able to get the target's current scale
        ScalingActive False AmbiguousSelector: pods by selector app=web are controlled by multiple HPAs: [d/other d/web]
        3 of 0 null
    "#]],
    );
    let gone = Decision::without_scale(&one, "deployments.apps \"web\" not found", now());
    let plan = gone.conclude(None, &mut ScalingHistory::default());
    expect![[r#"
        event FailedGetScale deployments.apps "web" not found
        update horizontalpodautoscalers/web/status
        AbleToScale False FailedGetScale: the HPA controller was unable to get the target's current scale: deployments.apps "web" not found
        null of 0 null
    "#]]
    .assert_eq(&describe_with_status(&plan));
    let mut memory = ScalingHistory::default();
    let refused =
        Decision::new(&one, &scale(3, "app=web"), &busy(3, 900), &mut memory, &Settings::default(), now());
    let plan = refused.conclude(Some("forbidden"), &mut memory);
    assert!(
        describe_with_status(&plan).contains("FailedRescale New size: 6; reason: cpu"),
        "{}",
        describe_with_status(&plan)
    );
}

#[test]
fn a_pass_that_changes_nothing_writes_nothing() {
    let mut autoscaler = autoscaler(json!({}));
    let (mut memory, settings) = (ScalingHistory::default(), Settings::default());
    let (scale, seen) = (scale(3, "app=web"), busy(3, 500));
    for writes in [1, 0] {
        let decision = Decision::new(&autoscaler, &scale, &seen, &mut memory, &settings, now());
        let plan = decision.conclude(None, &mut memory);
        assert_eq!(plan.actions().count(), writes, "{}", describe(&plan));
        if let Some(Write::Update { body, .. }) = plan.actions().next().map(|action| &action.write) {
            autoscaler = HorizontalPodAutoscaler::from_json(body.value());
        }
    }
}

/// Custom and external metrics: their names in events and conditions, and which target applies when two are set.
#[test]
fn custom_and_external_metrics_are_named_in_events_and_conditions() {
    let service = json!({"apiVersion": "v1", "kind": "Service", "name": "front"});
    let both = |kind: &str| json!({"type": kind, "value": "10", "averageValue": "2"});
    let object = |kind: &str| {
        let object = json!({"describedObject": service, "metric": {"name": "hits"}, "target": both(kind)});
        json!({"type": "Object", "object": object})
    };
    let narrow = json!({"name": "queue", "selector": {"matchLabels": {"q": "mail"}}});
    let external =
        |target: Value| json!({"type": "External", "external": {"metric": narrow, "target": target}});
    let pods = json!({"type": "Pods", "pods": {"metric": {"name": "rate"}, "target": both("AverageValue")}});
    let events_of = |metric: &Value, answer: Result<MetricsResponse, MetricsError>| {
        let autoscaler = autoscaler(json!({"metrics": [metric]}));
        let seen = ObservedMetrics { answers: vec![answer], ..busy(3, 0) };
        let mut memory = ScalingHistory::default();
        let decision =
            Decision::new(&autoscaler, &scale(3, "app=web"), &seen, &mut memory, &Settings::default(), now());
        let description = describe_with_status(&decision.conclude(None, &mut memory));
        description.lines().filter(|line| line.starts_with("event")).collect::<Vec<_>>().join("\n")
    };
    let value = |units: i64| Ok(MetricsResponse::Value(units * 1000));
    let away = || Err(MetricsError::Discovery(Arc::new(std::io::Error::other("away"))));
    let each = |milli| Ok(busy(3, milli).answers.remove(0).unwrap());
    let answers = [
        events_of(&object("Value"), value(20)),
        events_of(&object("AverageValue"), value(8)),
        events_of(&external(json!({"type": "AverageValue", "averageValue": "2"})), value(8)),
        events_of(&pods, each(3000)),
        events_of(&object("Value"), away()),
        events_of(&object("AverageValue"), away()),
        events_of(&external(json!({"type": "Value", "value": "2"})), away()),
        events_of(&pods, away()),
    ];
    expect![[r#"
        event SuccessfulRescale New size: 6; reason: Service metric hits above target
        event SuccessfulRescale New size: 4; reason: external metric hits(nil) above target
        event SuccessfulRescale New size: 4; reason: external metric queue(&LabelSelector{MatchLabels:map[string]string{q: mail,},MatchExpressions:[]LabelSelectorRequirement{},}) above target
        event SuccessfulRescale New size: 5; reason: pods metric rate above target
        event FailedGetObjectMetric unable to get metric hits: Service on d front/away
        event FailedComputeMetricsReplicas invalid metrics (1 invalid out of 1), first error is: failed to get object metric value: unable to get metric hits: Service on d front/away
        event FailedGetObjectMetric unable to get metric hits: Service on d front/away
        event FailedComputeMetricsReplicas invalid metrics (1 invalid out of 1), first error is: failed to get object metric value: failed to get hits object metric: unable to get metric hits: Service on d front/away
        event FailedGetExternalMetric unable to get external metric d/queue/&LabelSelector{MatchLabels:map[string]string{q: mail,},MatchExpressions:[]LabelSelectorRequirement{},}: away
        event FailedComputeMetricsReplicas invalid metrics (1 invalid out of 1), first error is: failed to get queue external metric value: failed to get external metric queue: unable to get external metric d/queue/&LabelSelector{MatchLabels:map[string]string{q: mail,},MatchExpressions:[]LabelSelectorRequirement{},}: away
        event FailedGetPodsMetric unable to get metric rate: away
        event FailedComputeMetricsReplicas invalid metrics (1 invalid out of 1), first error is: failed to get pods metric value: unable to get metric rate: away"#]].assert_eq(&answers.join("\n"));
}

#[test]
fn the_generation_is_not_reported() {
    let mut autoscaler = autoscaler(json!({}));
    autoscaler.metadata_mut().set(ObjectMeta::GENERATION, 2);
    let (scale, seen, settings) = (scale(3, "app=web"), busy(3, 500), Settings::default());
    let mut decision =
        Decision::new(&autoscaler, &scale, &seen, &mut ScalingHistory::default(), &settings, now());
    assert_eq!(decision.status().observed_generation(), None);
}
