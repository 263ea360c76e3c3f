//! Ingresses, IngressClasses, NetworkPolicies, IPAddresses and ServiceCIDRs.

mod columns;
mod validate;

use isopod_api::Value;
use isopod_api::field::Path;

use super::Strategy;
use super::ip::{cidr_warnings, list_warnings};
use super::shared::{annotation, at, keep_metadata, list_at, str_at};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        validate: validate::ingress,
        warnings: ingress_warnings,
        validate_update: validate::ingress_update,
        validate_status_update: validate::ingress_status,
        status_warnings: super::ip::load_balancer_warnings,
        columns: columns::INGRESS,
        row: columns::ingress,
        ..networking("Ingress", true)
    },
    &Strategy {
        validate: validate::ingress_class,
        validate_update: validate::ingress_class_update,
        columns: columns::INGRESS_CLASS,
        row: columns::ingress_class,
        name_and_age: false,
        ..networking("IngressClass", true)
    },
    &Strategy {
        validate: |policy, context| validate::network_policy(policy, &Value::Null, context),
        validate_update: validate::network_policy,
        warnings: |policy, _| policy_warnings(policy),
        columns: columns::NETWORK_POLICY,
        row: columns::network_policy,
        ..networking("NetworkPolicy", true)
    },
    &Strategy {
        name: validate::ip_name,
        validate: validate::ip,
        validate_update: validate::ip_update,
        selectable: &[
            ("spec.parentRef.group", "spec.parentRef.group"),
            ("spec.parentRef.resource", "spec.parentRef.resource"),
            ("spec.parentRef.namespace", "spec.parentRef.namespace"),
            ("spec.parentRef.name", "spec.parentRef.name"),
        ],
        columns: columns::IP_ADDRESS,
        row: columns::ip_address,
        name_and_age: false,
        ..networking("IPAddress", false)
    },
    &Strategy {
        prepare_for_status_update: keep_metadata,
        validate: validate::service_cidr,
        validate_update: validate::service_cidr_update,
        columns: columns::SERVICE_CIDR,
        row: columns::service_cidr,
        ..networking("ServiceCIDR", false)
    },
];

const fn networking(kind: &'static str, generation: bool) -> Strategy {
    Strategy { group: "networking.k8s.io", kind, generation, ..Strategy::DEFAULT }
}

fn ingress_warnings(ingress: &Value, old: Option<&Value>) -> Vec<String> {
    let class = validate::CLASS_ANNOTATION;
    if old.is_some() || annotation(ingress, class).is_none() || at(ingress, "spec.ingressClassName").is_some()
    {
        return Vec::new();
    }
    vec![format!("annotation {class:?} is deprecated, please use 'spec.ingressClassName' instead")]
}

fn policy_warnings(policy: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (rules, peers) in [("spec.ingress", "from"), ("spec.egress", "to")] {
        for (i, rule) in list_at(policy, rules).iter().enumerate() {
            for (j, peer) in list_at(rule, peers).iter().enumerate() {
                let block = Path::new(rules).index(i).child(peers).index(j).child("ipBlock");
                warnings.extend(cidr_warnings(&block.child("cidr"), str_at(peer, "ipBlock.cidr")));
                warnings.extend(list_warnings(peer, "ipBlock.except", &block.child("except"), cidr_warnings));
            }
        }
    }
    warnings
}
