//! The default ServiceAccount and the root CA of every namespace.

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{ConfigMap, Namespace, NamespacePhase, ServiceAccount};
use isopod_api::view::{Str, StringMap, View};

use crate::meta::set_annotation;
use crate::plan::{Action, Plan, Tolerate};

/// Name of the ConfigMap with the root CA.
pub const ROOT_CA_NAME: &str = "kube-root-ca.crt";
const ROOT_CA_KEY: &str = "ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
const DESCRIPTION_TEXT: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
    endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across \
    distributions of Kubernetes clusters.";

fn is_active(namespace: &Namespace) -> bool {
    namespace.status().phase() != NamespacePhase::Terminating && !namespace.deleting()
}

/// A namespace may be deleted while an object is created in it; namespace deletion cleans that up.
fn may_vanish() -> Tolerate {
    Tolerate { not_found: true, already_exists: true, terminating: true, ..Tolerate::default() }
}

/// Makes sure that the namespace has its `default` ServiceAccount.
pub fn default_account(namespace: &Namespace, account: Option<&ServiceAccount>) -> Plan {
    let mut plan = Plan::nothing();
    if is_active(namespace) && account.is_none() {
        let account = ServiceAccount::named(namespace.name(), "default");
        plan.push(Action::create(&account).tolerating(may_vanish()));
    }
    plan
}

/// Makes sure that the namespace has the CA bundle.
pub fn root_ca(namespace: &Namespace, current: Option<&ConfigMap>, bundle: &str) -> Plan {
    let mut plan = Plan::nothing();
    if !is_active(namespace) {
        return plan;
    }
    let data = StringMap::<Str>::from_iter([(ROOT_CA_KEY, bundle)]);
    let Some(current) = current else {
        let mut map = ConfigMap::named(namespace.name(), ROOT_CA_NAME).with(ConfigMap::DATA, data);
        set_annotation(map.metadata_mut(), DESCRIPTION, DESCRIPTION_TEXT);
        plan.push(Action::create(&map).tolerating(may_vanish()));
        return plan;
    };
    if *current.data() != data || current.annotations().get(DESCRIPTION).is_none_or(str::is_empty) {
        let mut map = current.clone();
        map.set(ConfigMap::DATA, data);
        set_annotation(map.metadata_mut(), DESCRIPTION, DESCRIPTION_TEXT);
        plan.push(Action::update(&map).tolerating(Tolerate { not_found: true, ..Tolerate::default() }));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;
    use isopod_api::view::View;
    use isopod_api::view::meta::ObjectMeta;

    fn namespace(phase: &str) -> Namespace {
        Namespace::from_json(json!({"metadata": {"name": "a"}, "status": {"phase": phase}}))
    }

    #[test]
    fn active_namespace_gets_default_account_and_root_ca_configmap() {
        let of = |phase| describe(&default_account(&namespace(phase), None));
        assert_eq!(
            (of("Active").as_str(), of("Terminating").as_str()),
            ("create serviceaccounts/default\n", "")
        );
        let plan = root_ca(&namespace("Active"), None, "PEM");
        assert_eq!(describe(&plan), "create configmaps/kube-root-ca.crt\n");
        let mut map = ConfigMap::default().with(ConfigMap::DATA, json!({"ca.crt": "old"}));
        map.metadata_mut().set(ObjectMeta::NAME, ROOT_CA_NAME);
        assert_eq!(
            describe(&root_ca(&namespace("Active"), Some(&map), "PEM")),
            "update configmaps/kube-root-ca.crt\n"
        );
    }

    #[test]
    fn root_ca_description_is_replaced_only_if_empty() {
        for (description, stays) in [("", false), ("ours", true)] {
            let map =
                json!({"metadata": {"annotations": {DESCRIPTION: description}}, "data": {"ca.crt": "PEM"}});
            let map = ConfigMap::from_json(map);
            assert_eq!(root_ca(&namespace("Active"), Some(&map), "PEM").is_idle(), stays);
        }
    }
}
