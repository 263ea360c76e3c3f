//! The objects that only make sense while k3s runs: its bookkeeping, its finalizers and its packaged components.
//!
//! k3s marks what it applies with annotations that name the owner, not with owner references. CoreDNS and the
//! local-path provisioner are replaced for every source, and so not here.

use isopod_api::kind::ApiObject;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_api::view::meta::ObjectMeta;

use crate::error::Error;
use crate::objects::Objects;

const SYSTEM: &str = "kube-system";
const K3S: &str = "k3s.cattle.io";
const HELM: &str = "helm.cattle.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const OWNER_KIND: &str = "objectset.rio.cattle.io/owner-gvk";
const OWNER_NAME: &str = "objectset.rio.cattle.io/owner-name";
const OWNER_NAMESPACE: &str = "objectset.rio.cattle.io/owner-namespace";
const SERVICELB_LABEL: &str = "svccontroller.k3s.cattle.io/svcname";

/// The kinds in the manifests that are removed, and in what helm-controller creates for a chart.
const APPLIED_KINDS: [(&str, &str); 10] = [
    ("apiregistration.k8s.io", "APIService"),
    ("apps", "Deployment"),
    ("batch", "Job"),
    ("", "ConfigMap"),
    ("", "Secret"),
    ("", "Service"),
    ("", "ServiceAccount"),
    (RBAC, "ClusterRole"),
    (RBAC, "ClusterRoleBinding"),
    (RBAC, "RoleBinding"),
];

/// The Addons of metrics-server, except `aggregated-metrics-reader`, which lets users read metrics.
const METRICS_SERVER: [&str; 6] = [
    "auth-delegator",
    "auth-reader",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
];

/// Finalizers that only k3s' controllers remove, with the kind that has them.
const FINALIZERS: [(&str, &[&str]); 2] = [
    ("Node", &["wrangler.cattle.io/node", "wrangler.cattle.io/managed-etcd-controller"]),
    ("Service", &["svccontroller.k3s.cattle.io/daemonset"]),
];

const BOOKKEEPING: &str = "Only k3s itself uses these.";

/// Removes what would not work without k3s. Returns what cannot be carried over.
pub(super) fn remove(objects: &mut Objects) -> Result<Vec<String>, Error> {
    let is_load_balancer = |set: &AnyObject| set.labels().get(SERVICELB_LABEL).is_some();
    let reason = "The built-in load balancer replaces ServiceLB.";
    remove_if(objects, ("apps", "DaemonSet"), &is_load_balancer, reason);
    let reason = "The built-in resource metrics API replaces metrics-server.";
    remove_applied(objects, "Addon", &METRICS_SERVER, reason);
    remove_traefik_charts(objects);
    remove_bookkeeping(objects);
    remove_finalizers(objects)?;
    Ok(notes(objects))
}

/// The charts are downloaded from k3s' own API port. A helm-controller that failed to get them would uninstall Traefik.
fn remove_traefik_charts(objects: &mut Objects) {
    let reason = "Traefik keeps running as a Helm release, which k3s no longer upgrades.";
    for name in ["traefik", "traefik-crd"] {
        let chart = objects.get(HELM, "HelmChart", SYSTEM, name);
        if chart.is_some_and(|chart| is_served_by_k3s(&chart)) {
            objects.remove(HELM, "HelmChart", SYSTEM, name, reason);
            remove_applied(objects, "HelmChart", &[name], reason);
        }
    }
}

fn is_served_by_k3s(chart: &AnyObject) -> bool {
    chart.json()["spec"]["chart"].as_str().is_some_and(|url| url.contains("%{KUBERNETES_API}%"))
}

fn remove_bookkeeping(objects: &mut Objects) {
    remove_applied(objects, "Addon", &["ccm", "rolebindings"], BOOKKEEPING);
    for (kind, plural) in [("Addon", "addons"), ("ETCDSnapshotFile", "etcdsnapshotfiles")] {
        remove_if(objects, (K3S, kind), &|_| true, BOOKKEEPING);
        let name = format!("{plural}.{K3S}");
        objects.remove("apiextensions.k8s.io", "CustomResourceDefinition", "", &name, BOOKKEEPING);
    }
    let is_own = |secret: &AnyObject| {
        let name = secret.name();
        secret.namespace() == SYSTEM && (name == "k3s-serving" || name.ends_with(".node-password.k3s"))
    };
    remove_if(objects, ("", "Secret"), &is_own, BOOKKEEPING);
}

fn remove_finalizers(objects: &mut Objects) -> Result<(), Error> {
    for (kind, names) in FINALIZERS {
        for mut object in objects.list("", kind) {
            let finalizers = object.meta_mut().field_mut(ObjectMeta::FINALIZERS);
            let Some(finalizers) = finalizers else { continue };
            let before = finalizers.len();
            finalizers.retain(|finalizer| !names.contains(&finalizer));
            if finalizers.len() < before {
                objects.put(&object, "k3s' finalizers are removed, since they would block deletion.")?;
            }
        }
    }
    Ok(())
}

/// Removes the objects that k3s applied for the owners of this kind and these names.
fn remove_applied(objects: &mut Objects, owner_kind: &str, owners: &[&str], reason: &str) {
    let suffix = format!("Kind={owner_kind}");
    let is_applied = |object: &AnyObject| {
        let annotation = |key: &str| object.annotations().get(key).unwrap_or_default();
        annotation(OWNER_KIND).ends_with(&suffix)
            && annotation(OWNER_NAMESPACE) == SYSTEM
            && owners.contains(&annotation(OWNER_NAME))
    };
    for kind in APPLIED_KINDS {
        remove_if(objects, kind, &is_applied, reason);
    }
}

fn remove_if(
    objects: &mut Objects,
    (group, kind): (&str, &str),
    matches: &dyn Fn(&AnyObject) -> bool,
    reason: &str,
) {
    for object in objects.list(group, kind).iter().filter(|object| matches(object)) {
        objects.remove(group, kind, object.namespace(), object.name(), reason);
    }
}

fn notes(objects: &Objects) -> Vec<String> {
    let names = |objects: &[AnyObject]| {
        objects.iter().map(|o| format!("{}/{}", o.namespace(), o.name())).collect::<Vec<_>>().join(", ")
    };
    let mut notes = Vec::new();
    let mut charts = objects.list(HELM, "HelmChart");
    if !charts.is_empty() {
        notes.push(format!(
            "helm-controller: the releases of HelmCharts keep running, but install it before you change or delete {}.",
            names(&charts)
        ));
    }
    charts.retain(is_served_by_k3s);
    if !charts.is_empty() {
        notes.push(format!("Charts in k3s' static directory: give {} another source.", names(&charts)));
    }
    if objects.get("", "ConfigMap", SYSTEM, "coredns-custom").is_some() {
        notes.push("The ConfigMap coredns-custom: move its settings to the ConfigMap isopod-dns.".to_owned());
    }
    let mut pods = objects.list("", "Pod");
    pods.retain(|pod| pod.json().view::<Pod>().spec().runtime_class_name().is_some());
    if !pods.is_empty() {
        let pods = names(&pods);
        notes.push(format!(
            "The other runtimes of k3s' containerd: {pods} need --container-runtime-endpoint."
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::{Value, json};

    use super::*;

    fn applied(kind: &str, name: &str, owner: &str) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"namespace": SYSTEM, "name": name, "annotations": {
            OWNER_KIND: "k3s.cattle.io/v1, Kind=Addon", OWNER_NAMESPACE: SYSTEM, OWNER_NAME: owner}}})
    }

    #[test]
    fn packaged_components_are_removed_and_user_objects_kept() {
        let mut objects = Objects::of(&[
            applied("ServiceAccount", "metrics-server", "metrics-server-deployment"),
            applied("ServiceAccount", "mine", "mine"),
            applied("ConfigMap", "coredns-custom", "dns"),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "a", "name": "k3s-serving"}}),
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "plain"}}),
            json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": "n", "finalizers": ["wrangler.cattle.io/node", "example.com/mine"]}}),
        ]);
        let notes = remove(&mut objects).unwrap();
        assert!(notes.len() == 1 && notes[0].contains("coredns-custom"), "{notes:?}");
        expect![[r#"
            Remove ServiceAccount kube-system/metrics-server
            Edit Node n
        "#]]
        .assert_eq(&objects.describe_changes());
        let node = objects.get("", "Node", "", "n").unwrap();
        assert_eq!(node.json()["metadata"]["finalizers"], json!(["example.com/mine"]));
    }
}
