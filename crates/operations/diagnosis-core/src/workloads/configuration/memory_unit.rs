//! A memory limit such as `512m`, which is thousandths of a byte, or `512`, which is bytes.

use isopod_api::json;

use crate::workloads::case::Case;
use crate::{Cause, Step};

pub(in crate::workloads) fn check(case: &Case) -> Option<Step> {
    let spec = case.pod.spec();
    spec.init_containers().iter().chain(spec.containers()).find_map(|container| {
        let tiny = |amounts: &isopod_api::view::StringMap<isopod_api::view::QuantityString>| {
            amounts.entry("memory").get().filter(|amount| !amount.is_zero() && amount.value() < 100_000)
        };
        let meant = |amount: isopod_api::quantity::Quantity| match amount.milli_value() {
            milli if milli % 1000 != 0 || milli < 16_000 => format!("{milli}Mi"),
            _ => format!("{}Mi", amount.value()),
        };
        let limit = tiny(container.resources().limits())?;
        let mut patch = json!({"limits": {"memory": meant(limit)}});
        if let Some(request) = tiny(container.resources().requests()) {
            patch["requests"] = json!({"memory": meant(request)});
        }
        let message = format!(
            "container {} has a memory limit of {limit}, which is in bytes (the suffix m means thousandths of a byte)",
            container.name()
        );
        let step = case.problem(Cause::MemoryUnit, message, format!("write the unit, as in {}", meant(limit)));
        // A whole number may have meant any unit.
        Some(if limit.milli_value() % 1000 == 0 {
            step
        } else {
            case.patching(step, container, json!({"resources": patch}))
        })
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{object, survey, waiting};

    #[test]
    fn deployment_is_patched() {
        let mut pod = waiting(json!({"resources": {"limits": {"memory": "512m"}}}), "ContainerCreating", "");
        let owner =
            object("Deployment", "site", json!({"template": {"spec": pod["spec"].clone()}}), json!({}));
        let mut set = object("ReplicaSet", "site-1", json!({}), json!({}));
        let owned = |kind: &str, name: &str| json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}]);
        set["metadata"]["ownerReferences"] = owned("Deployment", "site");
        pod["metadata"]["ownerReferences"] = owned("ReplicaSet", "site-1");
        let answer = survey([pod, set, owner]);
        expect![[r#"
            problem MemoryUnit: container app has a memory limit of 512m, which is in bytes (the suffix m means thousandths of a byte)
              fix: kubectl -n shop patch deployment site -p '{"spec":{"template":{"spec":{"containers":[{"name":"app","resources":{"limits":{"memory":"512Mi"}}}]}}}}'
        "#]].assert_eq(&answer);
    }
}
