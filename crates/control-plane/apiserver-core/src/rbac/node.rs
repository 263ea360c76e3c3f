//! The Node authorizer: a kubelet may read what the pods bound to its node need, and little else.
//!
//! Matches upstream. The graph records references: pods by node; each pod's Secrets, ConfigMaps, PVCs, service account
//! and ResourceClaims; volumes by claim; and VolumeAttachments by node.

use std::collections::{BTreeSet, HashMap};

use isopod_api::Value;

use super::rule::{Request, Rule};
use crate::verb::Verb;

/// The types of object that a node can access through its pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    /// A Secret.
    Secret,
    /// A ConfigMap.
    ConfigMap,
    /// A PersistentVolumeClaim.
    Claim,
    /// A PersistentVolume; its key has no namespace.
    Volume,
    /// A ServiceAccount.
    ServiceAccount,
    /// A ResourceClaim.
    ResourceClaim,
}

type Key = (Target, String, String);

#[derive(Debug)]
struct Source {
    node: String,
    targets: Vec<Key>,
}

/// The reference graph of the Node authorizer, updated as pods and volumes change.
#[derive(Debug, Default)]
pub struct NodeGraph {
    pods: HashMap<(String, String), Source>,
    /// The number of pods on each node that reference a target.
    reachable: HashMap<Key, HashMap<String, u32>>,
    /// The PVC and Secrets of each volume.
    volumes: HashMap<String, (Key, Vec<Key>)>,
    /// Volumes bound to a claim.
    bound: HashMap<Key, BTreeSet<String>>,
    attachments: HashMap<String, String>,
}

impl NodeGraph {
    /// An empty graph.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds, updates or removes a pod.
    pub fn set_pod(&mut self, namespace: &str, name: &str, pod: Option<&Value>) {
        let key = (namespace.to_owned(), name.to_owned());
        if let Some(old) = self.pods.remove(&key) {
            for target in &old.targets {
                self.release(target, &old.node);
            }
        }
        let Some(pod) = pod else { return };
        let node = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or("");
        if node.is_empty() {
            return;
        }
        // The kubelet creates mirror pods itself, so their references grant nothing.
        let targets: Vec<Key> =
            if is_mirror(pod) { Vec::new() } else { pod_targets(namespace, pod).into_iter().collect() };
        for target in &targets {
            *self.reachable.entry(target.clone()).or_default().entry(node.to_owned()).or_insert(0) += 1;
        }
        self.pods.insert(key, Source { node: node.to_owned(), targets });
    }

    /// Replaces all pods of a namespace.
    pub fn set_pods_of(&mut self, namespace: &str, pods: &[Value]) {
        let name =
            |pod: &Value| pod.pointer("/metadata/name").and_then(Value::as_str).unwrap_or("").to_owned();
        let named: BTreeSet<String> = pods.iter().map(name).collect();
        let gone: Vec<String> = self
            .pods
            .keys()
            .filter(|(of, name)| of == namespace && !named.contains(name))
            .map(|(_, name)| name.clone())
            .collect();
        for name in gone {
            self.set_pod(namespace, &name, None);
        }
        for pod in pods {
            self.set_pod(namespace, &name(pod), Some(pod));
        }
    }

    /// Adds, updates or removes a PersistentVolume.
    pub fn set_volume(&mut self, name: &str, volume: Option<&Value>) {
        if let Some((claim, _)) = self.volumes.remove(name)
            && let Some(names) = self.bound.get_mut(&claim)
        {
            names.remove(name);
            if names.is_empty() {
                self.bound.remove(&claim);
            }
        }
        let Some(spec) = volume.and_then(|volume| volume.get("spec")) else { return };
        let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap_or("").to_owned();
        let (namespace, claim) = (text("/claimRef/namespace"), text("/claimRef/name"));
        if claim.is_empty() {
            return;
        }
        let claim = (Target::Claim, namespace.clone(), claim);
        self.bound.entry(claim.clone()).or_default().insert(name.to_owned());
        self.volumes.insert(name.to_owned(), (claim, volume_secrets(spec, &namespace)));
    }

    /// Adds, updates or removes a VolumeAttachment.
    pub fn set_attachment(&mut self, name: &str, attachment: Option<&Value>) {
        match attachment.and_then(|a| a.pointer("/spec/nodeName")?.as_str()) {
            Some(node) => self.attachments.insert(name.to_owned(), node.to_owned()),
            None => self.attachments.remove(name),
        };
    }

    fn release(&mut self, target: &Key, node: &str) {
        let Some(nodes) = self.reachable.get_mut(target) else { return };
        if let Some(count) = nodes.get_mut(node) {
            *count -= 1;
            if *count == 0 {
                nodes.remove(node);
            }
        }
        if nodes.is_empty() {
            self.reachable.remove(target);
        }
    }

    fn direct(&self, node: &str, key: &Key) -> bool {
        self.reachable.get(key).is_some_and(|nodes| nodes.contains_key(node))
    }

    /// Whether a pod bound to `node` references the object, directly or indirectly.
    pub fn reaches(&self, node: &str, target: Target, namespace: &str, name: &str) -> bool {
        let key = (target, namespace.to_owned(), name.to_owned());
        match target {
            Target::Volume => self.volumes.get(name).is_some_and(|(claim, _)| self.direct(node, claim)),
            Target::Secret => {
                self.direct(node, &key)
                    || self
                        .volumes
                        .values()
                        .any(|(claim, secrets)| secrets.contains(&key) && self.direct(node, claim))
            }
            _ => self.direct(node, &key),
        }
    }
}

fn is_mirror(pod: &Value) -> bool {
    pod.pointer("/metadata/annotations").is_some_and(|a| a.get("kubernetes.io/config.mirror").is_some())
}

fn pod_targets(namespace: &str, pod: &Value) -> BTreeSet<Key> {
    let mut targets = BTreeSet::new();
    let Some(spec) = pod.get("spec") else { return targets };
    let mut add = |target: Target, name: Option<&Value>| {
        if let Some(name) = name.and_then(Value::as_str).filter(|name| !name.is_empty()) {
            targets.insert((target, namespace.to_owned(), name.to_owned()));
        }
    };
    add(Target::ServiceAccount, spec.get("serviceAccountName"));
    for secret in items(spec, "imagePullSecrets") {
        add(Target::Secret, secret.get("name"));
    }
    for container in
        ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|list| items(spec, list))
    {
        for source in items(container, "envFrom") {
            add(Target::Secret, source.pointer("/secretRef/name"));
            add(Target::ConfigMap, source.pointer("/configMapRef/name"));
        }
        for variable in items(container, "env") {
            add(Target::Secret, variable.pointer("/valueFrom/secretKeyRef/name"));
            add(Target::ConfigMap, variable.pointer("/valueFrom/configMapKeyRef/name"));
        }
    }
    for volume in items(spec, "volumes") {
        add(Target::ConfigMap, volume.pointer("/configMap/name"));
        add(Target::Secret, volume.pointer("/secret/secretName"));
        for source in ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"] {
            add(Target::Secret, volume.get(source).and_then(|source| source.pointer("/secretRef/name")));
        }
        add(Target::Secret, volume.pointer("/azureFile/secretName"));
        add(Target::Secret, volume.pointer("/csi/nodePublishSecretRef/name"));
        add(Target::Claim, volume.pointer("/persistentVolumeClaim/claimName"));
        for source in volume.get("projected").map(|projected| items(projected, "sources")).unwrap_or_default()
        {
            add(Target::ConfigMap, source.pointer("/configMap/name"));
            add(Target::Secret, source.pointer("/secret/name"));
        }
        if volume.get("ephemeral").is_some() {
            let name = |value: &Value, pointer: &str| {
                value.pointer(pointer).and_then(Value::as_str).map(str::to_owned)
            };
            if let (Some(pod), Some(volume)) = (name(pod, "/metadata/name"), name(volume, "/name")) {
                add(Target::Claim, Some(&Value::from(format!("{pod}-{volume}"))));
            }
        }
    }
    for claim in pod.get("status").map(|status| items(status, "resourceClaimStatuses")).unwrap_or_default() {
        add(Target::ResourceClaim, claim.get("resourceClaimName"));
    }
    add(Target::ResourceClaim, pod.pointer("/status/extendedResourceClaimStatus/resourceClaimName"));
    for claim in items(spec, "resourceClaims") {
        add(Target::ResourceClaim, claim.get("resourceClaimName"));
    }
    targets
}

fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value.get(field).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Secrets that a volume's driver needs on the node.
fn volume_secrets(spec: &Value, claim_namespace: &str) -> Vec<Key> {
    let references = [
        "/azureFile",
        "/cephfs/secretRef",
        "/cinder/secretRef",
        "/csi/nodePublishSecretRef",
        "/csi/nodeStageSecretRef",
        "/csi/nodeExpandSecretRef",
        "/flexVolume/secretRef",
        "/iscsi/secretRef",
        "/rbd/secretRef",
        "/scaleIO/secretRef",
        "/storageos/secretRef",
    ];
    let text = |value: &Value, key: &str| value.get(key).and_then(Value::as_str).unwrap_or("").to_owned();
    let secret = |pointer: &&str| {
        let reference = spec.pointer(pointer)?;
        let (name, namespace) = match *pointer {
            "/azureFile" => (text(reference, "secretName"), text(reference, "secretNamespace")),
            _ => (text(reference, "name"), text(reference, "namespace")),
        };
        let namespace = if namespace.is_empty() { claim_namespace.to_owned() } else { namespace };
        (!name.is_empty()).then_some((Target::Secret, namespace, name))
    };
    references.iter().filter_map(secret).collect()
}

/// Why the Node authorizer does not allow a request, with upstream's reasons.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeDenial {
    /// No rule covers the request. Upstream gives no reason.
    #[error("")]
    NoRule,
    /// Nothing that is bound to this node references the object.
    #[error("no relationship found between node '{0}' and this object")]
    Unrelated(String),
    /// The request is for the Node object of another node.
    #[error("node '{node}' cannot {action} '{name}', only its own Node object")]
    OtherNode {
        /// The requesting node.
        node: String,
        /// `read` or `modify`.
        action: &'static str,
        /// The name of the requested Node.
        name: String,
    },
    /// The request violates this fixed restriction on its verb, subresource, namespace, name or selector.
    #[error("{0}")]
    Restricted(&'static str),
}

/// Authorizes a request by `node`. `rules` are those of the role `system:node`.
///
/// # Errors
/// If the request is denied, with upstream's reason.
pub fn authorize(
    graph: &NodeGraph,
    rules: &[Rule],
    node: &str,
    request: &Request<'_>,
) -> Result<(), NodeDenial> {
    if request.is_resource {
        match (request.group, request.resource) {
            ("", "secrets") => return read_related(graph, node, Target::Secret, request),
            ("", "configmaps") => return read_related(graph, node, Target::ConfigMap, request),
            ("", "persistentvolumeclaims") if request.subresource == "status" => {
                return status_of_claim(graph, node, request);
            }
            ("", "persistentvolumeclaims") => return get_related(graph, node, Target::Claim, request),
            ("", "persistentvolumes") => return get_related(graph, node, Target::Volume, request),
            ("resource.k8s.io", "resourceclaims") => {
                return get_related(graph, node, Target::ResourceClaim, request);
            }
            ("storage.k8s.io", "volumeattachments") => return attachment(graph, node, request),
            ("", "serviceaccounts") => return service_account(graph, node, request),
            ("coordination.k8s.io", "leases") => return lease(node, request),
            ("storage.k8s.io", "csinodes") => return csi_node(node, request),
            ("resource.k8s.io", "resourceslices") => return resource_slice(rules, node, request),
            ("", "nodes") => return own_node(node, request),
            ("", "pods") => return pod(graph, rules, node, request),
            _ => {}
        }
    }
    by_rules(rules, request)
}

fn by_rules(rules: &[Rule], request: &Request<'_>) -> Result<(), NodeDenial> {
    if rules.iter().any(|rule| rule.allows(request)) { Ok(()) } else { Err(NodeDenial::NoRule) }
}

fn related(graph: &NodeGraph, node: &str, target: Target, request: &Request<'_>) -> Result<(), NodeDenial> {
    if request.name.is_empty() {
        return Err(NodeDenial::Restricted("No Object name found"));
    }
    let namespace = if target == Target::Volume { "" } else { request.namespace };
    if graph.reaches(node, target, namespace, request.name) {
        Ok(())
    } else {
        Err(NodeDenial::Unrelated(node.to_owned()))
    }
}

/// Secrets and ConfigMaps can also be listed and watched, by name.
fn read_related(
    graph: &NodeGraph,
    node: &str,
    target: Target,
    request: &Request<'_>,
) -> Result<(), NodeDenial> {
    if !matches!(Verb::from(request.verb), Verb::Get | Verb::List | Verb::Watch) {
        return Err(NodeDenial::Restricted("can only read resources of this type"));
    }
    if !request.subresource.is_empty() {
        return Err(NodeDenial::Restricted("cannot read subresource"));
    }
    related(graph, node, target, request)
}

fn get_related(
    graph: &NodeGraph,
    node: &str,
    target: Target,
    request: &Request<'_>,
) -> Result<(), NodeDenial> {
    if Verb::from(request.verb) != Verb::Get {
        return Err(NodeDenial::Restricted("can only get individual resources of this type"));
    }
    if !request.subresource.is_empty() {
        return Err(NodeDenial::Restricted("cannot get subresource"));
    }
    related(graph, node, target, request)
}

fn status_of_claim(graph: &NodeGraph, node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    if !matches!(Verb::from(request.verb), Verb::Get | Verb::Update | Verb::Patch) {
        return Err(NodeDenial::Restricted("can only get/update/patch this type"));
    }
    related(graph, node, Target::Claim, request)
}

fn attachment(graph: &NodeGraph, node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    if Verb::from(request.verb) != Verb::Get || !request.subresource.is_empty() {
        return Err(NodeDenial::Restricted("can only get individual resources of this type"));
    }
    if graph.attachments.get(request.name).is_some_and(|owner| owner == node) {
        Ok(())
    } else {
        Err(NodeDenial::Unrelated(node.to_owned()))
    }
}

fn service_account(graph: &NodeGraph, node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    match (request.subresource, Verb::from(request.verb)) {
        ("token", Verb::Create) => related(graph, node, Target::ServiceAccount, request),
        ("", Verb::Get) => related(graph, node, Target::ServiceAccount, request),
        ("", _) => Err(NodeDenial::Restricted("can only get individual service accounts")),
        _ => Err(NodeDenial::Restricted("can only create tokens for individual service accounts")),
    }
}

fn lease(node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    if !matches!(
        Verb::from(request.verb),
        Verb::Get | Verb::Create | Verb::Update | Verb::Patch | Verb::Delete
    ) {
        return Err(NodeDenial::Restricted("can only get, create, update, patch, or delete a node lease"));
    }
    if request.namespace != "kube-node-lease" {
        return Err(NodeDenial::Restricted(
            "can only access leases in the \"kube-node-lease\" system namespace",
        ));
    }
    // On create, the name is in the object, where NodeRestriction checks it.
    if Verb::from(request.verb) != Verb::Create && request.name != node {
        return Err(NodeDenial::Restricted(
            "can only access node lease with the same name as the requesting node",
        ));
    }
    Ok(())
}

fn csi_node(node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    if !request.subresource.is_empty() {
        return Err(NodeDenial::Restricted("cannot authorize CSINode subresources"));
    }
    if !matches!(
        Verb::from(request.verb),
        Verb::Get | Verb::Create | Verb::Update | Verb::Patch | Verb::Delete
    ) {
        return Err(NodeDenial::Restricted("can only get, create, update, patch, or delete a CSINode"));
    }
    if Verb::from(request.verb) != Verb::Create && request.name != node {
        return Err(NodeDenial::Restricted(
            "can only access CSINode with the same name as the requesting node",
        ));
    }
    Ok(())
}

/// A kubelet may list, watch and delete its ResourceSlices by field selector, to clean up after a driver is gone.
/// Drivers publish under their own identities.
fn resource_slice(rules: &[Rule], node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    if !request.subresource.is_empty() {
        return Err(NodeDenial::Restricted("cannot authorize ResourceSlice subresources"));
    }
    match Verb::from(request.verb) {
        Verb::List | Verb::Watch | Verb::DeleteCollection if selects_own(node, request) => Ok(()),
        Verb::List | Verb::Watch | Verb::DeleteCollection => Err(NodeDenial::Restricted(
            "can only list/watch/deletecollection resourceslices with spec.nodeName field selector",
        )),
        _ => by_rules(rules, request),
    }
}

/// Whether the field selector is limited to this node's objects.
fn selects_own(node: &str, request: &Request<'_>) -> bool {
    request.field_selector.split(',').any(|requirement| {
        let requirement = requirement.strip_prefix("spec.nodeName=");
        requirement.is_some_and(|name| name.trim_start_matches('=') == node)
    })
}

fn own_node(node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    let other_node =
        |action| NodeDenial::OtherNode { node: node.to_owned(), action, name: request.name.to_owned() };
    match (Verb::from(request.verb), request.subresource) {
        // NodeRestriction checks the name in the object.
        (Verb::Create, "") => Ok(()),
        (Verb::Get | Verb::List | Verb::Watch, "") if request.name == node => Ok(()),
        (Verb::Get | Verb::List | Verb::Watch, "") => Err(other_node("read")),
        (Verb::Update | Verb::Patch, "" | "status") if request.name == node => Ok(()),
        (Verb::Update | Verb::Patch, "" | "status") => Err(other_node("modify")),
        _ => Err(NodeDenial::NoRule),
    }
}

/// A kubelet may read the pods bound to its node, by name or by field selector. NodeRestriction limits which pods it
/// may write.
fn pod(graph: &NodeGraph, rules: &[Rule], node: &str, request: &Request<'_>) -> Result<(), NodeDenial> {
    match (Verb::from(request.verb), request.subresource) {
        (Verb::Get, "") => {
            let key = (request.namespace.to_owned(), request.name.to_owned());
            let own = graph.pods.get(&key).is_some_and(|source| source.node == node);
            if own { Ok(()) } else { Err(NodeDenial::Unrelated(node.to_owned())) }
        }
        (Verb::List | Verb::Watch, "") => {
            if selects_own(node, request) {
                Ok(())
            } else {
                Err(NodeDenial::Restricted("can only list/watch pods with spec.nodeName field selector"))
            }
        }
        _ => by_rules(rules, request),
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    fn graph() -> NodeGraph {
        let mut graph = NodeGraph::new();
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "serviceAccountName": "sa",
            "imagePullSecrets": [{"name": "pull"}],
            "containers": [{"envFrom": [{"configMapRef": {"name": "env"}}],
                "env": [{"valueFrom": {"secretKeyRef": {"name": "key"}}}]}],
            "volumes": [{"name": "v", "secret": {"secretName": "vol"}}, {"persistentVolumeClaim": {"claimName": "c"}},
                {"projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}}]}});
        graph.set_pod("a", "p", Some(&pod));
        graph.set_volume(
            "pv",
            Some(&json!({"spec": {"claimRef": {"namespace": "a", "name": "c"},
            "csi": {"nodeStageSecretRef": {"namespace": "csi", "name": "stage"}}}})),
        );
        graph
    }

    fn ask(graph: &NodeGraph, node: &str, verb: &str, resource: &str, namespace: &str, name: &str) -> bool {
        let rules = crate::rbac::bootstrap::rules_of("system:node");
        let (group, resource) = resource.rsplit_once(':').unwrap_or(("", resource));
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let field_selector = match (resource, verb) {
            ("pods", "watch") | ("resourceslices", "list" | "deletecollection") => "spec.nodeName=n1",
            _ => "",
        };
        let request = Request {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            is_resource: true,
            path: "",
            field_selector,
        };
        authorize(graph, &rules, node, &request).is_ok()
    }

    #[test]
    fn a_node_sees_what_its_pods_need() {
        let mut graph = graph();
        let cases = [
            ("get", "pods", "a", "p", true),
            ("get", "pods/proxy", "a", "p", false),
            ("get", "pods/log", "a", "p", false),
            ("get", "secrets", "a", "key", true),
            ("watch", "secrets", "a", "vol", true),
            ("get", "secrets", "a", "pull", true),
            ("get", "secrets", "csi", "stage", true),
            ("get", "secrets", "b", "key", false),
            ("get", "secrets", "a", "other", false),
            ("list", "secrets", "a", "", false),
            ("delete", "secrets", "a", "key", false),
            ("get", "configmaps", "a", "env", true),
            ("get", "configmaps", "a", "kube-root-ca.crt", true),
            ("get", "persistentvolumeclaims", "a", "c", true),
            ("patch", "persistentvolumeclaims/status", "a", "c", true),
            ("update", "persistentvolumeclaims", "a", "c", false),
            ("get", "persistentvolumes", "", "pv", true),
            ("get", "persistentvolumes", "", "other", false),
            ("get", "serviceaccounts", "a", "sa", true),
            ("list", "serviceaccounts", "a", "", false),
            ("create", "serviceaccounts/token", "a", "sa", true),
            ("create", "serviceaccounts/token", "a", "default", false),
        ];
        for (verb, resource, namespace, name, allowed) in cases {
            assert_eq!(
                ask(&graph, "n1", verb, resource, namespace, name),
                allowed,
                "{verb} {resource} {name}"
            );
            assert!(
                !ask(&graph, "n2", verb, resource, namespace, name),
                "another node: {verb} {resource} {name}"
            );
        }
        graph.set_pod("a", "p", None);
        assert!(!ask(&graph, "n1", "get", "secrets", "a", "key"));
        assert!(graph.reachable.is_empty());
    }

    #[test]
    fn a_node_changes_itself_alone() {
        let graph = graph();
        let cases = [
            ("create", "nodes", "", "n1", true),
            ("patch", "nodes/status", "", "n1", true),
            ("patch", "nodes/status", "", "n2", false),
            ("delete", "nodes", "", "n1", false),
            ("get", "nodes", "", "n2", false),
            ("watch", "nodes", "", "n1", true),
            ("update", "coordination.k8s.io:leases", "kube-node-lease", "n1", true),
            ("update", "coordination.k8s.io:leases", "kube-node-lease", "n2", false),
            ("update", "coordination.k8s.io:leases", "kube-system", "n1", false),
            ("patch", "storage.k8s.io:csinodes", "", "n1", true),
            ("patch", "storage.k8s.io:csinodes", "", "n2", false),
            ("deletecollection", "resource.k8s.io:resourceslices", "", "", true),
            ("list", "resource.k8s.io:resourceslices", "", "", true),
            ("watch", "resource.k8s.io:resourceslices", "", "", false),
            ("delete", "resource.k8s.io:resourceslices", "", "s", false),
            ("create", "resource.k8s.io:resourceslices", "", "", false),
            ("watch", "pods", "", "", true),
            ("list", "pods", "", "", false),
            ("get", "pods", "a", "p", true),
            ("get", "pods", "a", "other", false),
            ("create", "pods/eviction", "a", "p", true),
            ("update", "apps:deployments", "a", "d", false),
            ("create", "events", "a", "", true),
            ("list", "services", "", "", true),
        ];
        for (verb, resource, namespace, name, allowed) in cases {
            assert_eq!(
                ask(&graph, "n1", verb, resource, namespace, name),
                allowed,
                "{verb} {resource} {name}"
            );
        }
    }
}
