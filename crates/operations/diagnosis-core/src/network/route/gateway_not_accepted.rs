//! A Gateway's class does not exist, or its controller refuses it or a listener.

use isopod_api::Value;
use isopod_api::view::gateway::Gateway;
use isopod_api::view::meta::Condition;

use super::gateway_api::CLASSES;
use crate::network::cluster::{Cluster, joined};
use crate::{Cause, Step, Subject};

const CAUSE: Cause = Cause::GatewayNotAccepted;

pub(super) fn of_class(cluster: &Cluster<'_>, subject: &Subject, gateway: &Value) -> Option<Step> {
    let class = gateway.view::<Gateway>().spec().gateway_class_name();
    let names = cluster.facts.names(&CLASSES, None).ok().filter(|names| !names.contains(&class))?;
    Some(
        Step::problem(CAUSE, subject.clone(), format!("GatewayClass {class} does not exist"))
            .with_hint(format!("set gatewayClassName to one of: {}", joined(names))),
    )
}

/// Reads a condition that is false.
pub(super) fn check(subject: &Subject, condition: &Condition) -> Option<Step> {
    (condition.type_() == "Accepted").then(|| {
        let message = format!("{}: {}", condition.reason(), condition.message());
        Step::problem(CAUSE, subject.clone(), message)
            .with_hint("`kubectl describe gateway` shows the conditions of each listener")
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{changed, survey};

    #[test]
    fn class_is_missing_or_listener_is_refused() {
        let condition = json!({"type": "Accepted", "status": "False", "reason": "UnsupportedProtocol", "message": "no FTP"});
        let of_class = |class: &str| {
            survey(&changed([
                json!({"kind": "GatewayClass", "metadata": {"name": "isopod"}}),
                json!({"kind": "Gateway", "metadata": {"name": "edge"}, "spec": {"gatewayClassName": class},
    "status": {"listeners": [{"conditions": [condition]}]}}),
            ]))
        };
        expect![[r#"
            problem GatewayNotAccepted: GatewayClass istio does not exist
              hint: set gatewayClassName to one of: isopod
            problem GatewayNotAccepted: UnsupportedProtocol: no FTP
              hint: `kubectl describe gateway` shows the conditions of each listener
        "#]]
        .assert_eq(&(of_class("istio") + &of_class("isopod")));
    }
}
