//! A workload that is off on purpose.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::autoscaling::HorizontalPodAutoscaler;
use isopod_api::view::batch::CronJob;
use isopod_api::view::core::Pod;

use crate::workloads::scope::{Scope, condition};
use crate::{Cause, Fix, Resource, Step, Subject};

pub(super) fn check(scope: &Scope, subject: &Subject, object: &Value) -> Option<Step> {
    let spec = object.view::<Deployment>().spec();
    let (cause, text) = if object.view::<CronJob>().spec().suspend() == Some(true) {
        (Cause::Suspended, "is suspended, and starts no pods until `spec.suspend` is false")
    } else if spec.paused() {
        (Cause::Paused, "is paused, and rolls out no change until `kubectl rollout resume`")
    } else if spec.replicas() == Some(0) && subject.name == object.metadata().name() {
        let scalers =
            scope.facts.list::<Pod>(&Resource::AUTOSCALERS, Some(&subject.namespace)).unwrap_or_default();
        let wakes = |scaler: &Value| {
            scaler.view::<HorizontalPodAutoscaler>().spec().scale_target_ref().name() == subject.name.as_str()
                && condition(scaler, "ScaledToZero", "True").is_some()
        };
        if scalers.iter().any(|scaler| wakes(scaler.json())) {
            (Cause::Asleep, "is asleep, and its autoscaler wakes it")
        } else {
            (Cause::ScaledToZero, "is scaled to zero replicas")
        }
    } else {
        return None;
    };
    let name = object.metadata().name();
    let resume =
        spec.paused().then(|| Fix::kubectl(&subject.namespace, ["rollout", "resume", "deployment", name]));
    let status = object.view::<Deployment>().status();
    if spec.paused() && status.updated_replicas() < status.replicas() {
        let message = format!("{name} is paused, so its changed pod template is not rolled out");
        return Some(Step::warning(Cause::RolloutHeld, subject.clone(), message).with_fix(resume));
    }
    Some(Step::waiting(cause, subject.clone(), format!("{name} {text}")).with_fix(resume))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::object;
    use crate::world::World;
    use crate::{Inquiry, Resource};

    #[test]
    fn zero_replicas_are_no_problem() {
        let answer = World::new([object("Deployment", "web", json!({"replicas": 0}), json!({}))])
            .ask(&Inquiry::Object(Resource::DEPLOYMENTS.subject("shop", "web")));
        expect![[r#"
            ok: Deployment shop/web exists
            waiting ScaledToZero: web is scaled to zero replicas
        "#]]
        .assert_eq(&answer);
    }
}
