//! Publishes what nodes need to know about remote pods to enforce NetworkPolicies: labels, IP addresses and named
//! ports.
//!
//! The data is stored in EndpointSlices, one for the pods of a namespace that share labels and ports. A node is not
//! authorized to read other nodes' pods, and one slice for a ReplicaSet is cheaper to watch than its pods. The pod
//! labels go in an annotation, because as slice labels they could associate the slice with an unrelated Service.
//!
//! Cluster DNS runs in the node process, not in pods. Policies select it by the labels that DNS pods have in other
//! distributions, so it is published as if such pods existed.
//!
//! This is specific to isopod; upstream leaves NetworkPolicy to network plugins.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::keys::{DNS_MANAGER, NETWORK_POLICY_PEERS_MANAGER, POD_LABELS};
use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::{Namespace, Pod};
use isopod_api::view::discovery::{Endpoint, EndpointPort, EndpointSlice};
use isopod_api::view::meta::ObjectMeta;
use isopod_rules::pod::long_running;

use crate::endpointslice::diff::{self, DesiredEndpoints, Template, Writes};
use crate::endpointslice::{MANAGED_BY, addresses, protocol};
use crate::meta::{non_empty, reference, set_label};
use crate::plan::{Event, Plan};
use crate::pods;

/// The labels of cluster DNS pods in other distributions.
const DNS_LABELS: &str = r#"{"k8s-app":"kube-dns"}"#;

fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    slice.labels().get(MANAGED_BY).is_some_and(|by| by == manager)
}

/// Whether a slice lists the addresses of cluster DNS.
pub fn is_dns(slice: &EndpointSlice) -> bool {
    is_managed_by(slice, DNS_MANAGER)
}

/// Whether a slice is one that this controller publishes, or a copy of one.
pub fn is_peers(slice: &EndpointSlice) -> bool {
    is_managed_by(slice, NETWORK_POLICY_PEERS_MANAGER)
}

/// The cluster state that one namespace is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// Whether any NetworkPolicy exists; if none does, nothing is published.
    pub wanted: bool,
    /// Its pods.
    pub pods: Vec<Arc<Pod>>,
    /// Its slices, whoever manages them.
    pub slices: Vec<Arc<EndpointSlice>>,
}

/// Reconciles one namespace.
pub fn reconcile(namespace: &Namespace, view: &View) -> Plan {
    let mut plan = Plan::nothing();
    if namespace.deleting() {
        return plan;
    }
    let mut groups: BTreeMap<(String, String), DesiredEndpoints> = BTreeMap::new();
    for pod in view.pods.iter().filter(|pod| view.wanted && has_address(pod)) {
        for family in ["IPv4", "IPv6"] {
            let addresses = addresses(pod, family);
            if !addresses.is_empty() {
                let labels = serde_json::to_string(&pod.labels().to_map()).unwrap_or_default();
                let endpoint = Endpoint::default().with(Endpoint::ADDRESSES, addresses);
                groups.entry((family.to_owned(), labels)).or_default().add(named_ports(pod), endpoint);
            }
        }
    }
    for dns in view.slices.iter().filter(|slice| view.wanted && is_dns(slice)) {
        let group = groups.entry((dns.address_type().to_string(), DNS_LABELS.to_owned())).or_default();
        for endpoint in dns.endpoints().iter() {
            let endpoint = Endpoint::default().with(Endpoint::ADDRESSES, endpoint.addresses());
            group.add(dns.ports().to_vec(), endpoint);
        }
    }
    let mut existing: BTreeMap<(String, String), Vec<Arc<EndpointSlice>>> = BTreeMap::new();
    let mut writes = Writes::default();
    for slice in view.slices.iter().filter(|slice| is_peers(slice) && !slice.deleting()) {
        if !slice.controlled_by(namespace.uid()) {
            // Such as one that a backup tool restored: its addresses may belong to other pods by now.
            writes.foreign.push(slice.clone());
            continue;
        }
        let labels = POD_LABELS.get(slice.annotations()).unwrap_or_default().to_owned();
        existing.entry((slice.address_type().to_string(), labels)).or_default().push(slice.clone());
    }
    for (group, desired) in groups {
        let old = existing.remove(&group).unwrap_or_default();
        writes.extend(diff::slices(&template(namespace, group), desired, &old));
    }
    writes.deletes.extend(existing.into_values().flatten());
    let failed = Event::warning(
        reference(namespace),
        "FailedToUpdateEndpointSlices",
        "Error publishing the namespace's pod addresses, which nodes need for network policies: ",
    );
    plan.steps.extend(writes.into_steps(&failed));
    plan
}

/// Whether the pod has its own IPs: not the node's, and not ones that may have been reassigned.
fn has_address(pod: &Pod) -> bool {
    !pod.spec().host_network() && !pods::is_terminal(pod)
}

/// Whether a pod changed in a way that the slices show.
pub fn matters(old: &Pod, new: &Pod) -> bool {
    let (before, after) = (old.status(), new.status());
    old.labels() != new.labels()
        || has_address(old) != has_address(new)
        || (before.pod_ip(), before.pod_ips()) != (after.pod_ip(), after.pod_ips())
}

/// If several containers use a port name, the first wins, as for Services.
fn named_ports(pod: &Pod) -> Vec<EndpointPort> {
    let containers = long_running(pod.spec());
    let mut ports: BTreeMap<String, EndpointPort> = BTreeMap::new();
    for port in containers.flat_map(|container| container.ports().iter()) {
        let Some(name) = non_empty(port.name()) else { continue };
        ports.entry(name.clone()).or_insert_with(|| {
            EndpointPort::default()
                .with(EndpointPort::NAME, &name)
                .with(EndpointPort::PORT, port.container_port())
                .with(EndpointPort::PROTOCOL, protocol(port.protocol()))
        });
    }
    ports.into_values().collect()
}

fn template(namespace: &Namespace, (family, labels): (String, String)) -> Template {
    let mut metadata = ObjectMeta::default().with(ObjectMeta::ANNOTATIONS, POD_LABELS.entries(&labels));
    set_label(&mut metadata, MANAGED_BY, NETWORK_POLICY_PEERS_MANAGER);
    let mut slice = diff::empty_slice(namespace, "network-policy-peers", &family, &metadata);
    slice.metadata_mut().set(ObjectMeta::NAMESPACE, namespace.name());
    Template { slice, own_annotations: true, capacity: diff::MAX_ENDPOINTS_PER_SLICE }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::core::{PodPhase, PodSpec, PodStatus};
    use isopod_api::{Value, json};

    use super::*;
    use crate::plan::{Step, Write};

    fn pod(name: &str, app: &str, ips: &[&str]) -> Arc<Pod> {
        let ips: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        let ports = json!([{"name": "http", "containerPort": 80}, {"containerPort": 81}]);
        let pod = json!({"metadata": {"name": name, "labels": {"app": app, "kubernetes.io/service-name": "web"}},
            "spec": {"containers": [{"name": "a", "ports": ports}, {"name": "b", "ports": [{"name": "http", "containerPort": 90}]}]},
            "status": {"podIPs": ips}});
        Arc::new(Pod::from_json(pod))
    }

    /// Applies the writes to the slices, and describes each by its verb, annotation and addresses.
    fn write(pods: &[Arc<Pod>], slices: &mut Vec<Arc<EndpointSlice>>) -> Vec<String> {
        let namespace = Namespace::from_json(json!({"metadata": {"name": "ns", "uid": "u"}}));
        let mut writes_seen = Vec::new();
        let view = View { wanted: !pods.is_empty(), pods: pods.to_vec(), slices: slices.clone() };
        for step in reconcile(&namespace, &view).steps {
            let Step::All(actions) = step else { panic!("one step of all writes") };
            for action in actions {
                let (word, body) = match &action.write {
                    Write::Create { body, .. } => ("create", body.value()),
                    Write::Update { body, .. } => ("update", body.value()),
                    Write::Delete { target, .. } => {
                        slices.retain(|slice| slice.name() != target.name);
                        writes_seen.push("delete".to_owned());
                        continue;
                    }
                    other => panic!("{other:?}"),
                };
                let mut slice = EndpointSlice::from_json(body);
                assert_eq!(slice.labels().get("kubernetes.io/service-name"), None);
                let labels: BTreeMap<String, String> =
                    serde_json::from_str(slice.annotations().get("isopod.dev/pod-labels").unwrap()).unwrap();
                let mut ips: Vec<_> =
                    slice.endpoints().iter().flat_map(|e| e.addresses().to_strings()).collect();
                ips.sort();
                let ports: Vec<_> = slice.ports().iter().filter_map(|port| port.port()).collect();
                writes_seen.push(format!("{word} {} {} {ports:?}", labels["app"], ips.join(",")));
                let name = format!("s{}", writes_seen.len() + slices.len());
                let name = slice.metadata_mut().set_default(ObjectMeta::NAME, name).name().to_owned();
                slices.retain(|old| old.name() != name);
                slices.push(Arc::new(slice));
            }
        }
        writes_seen
    }

    #[test]
    fn pods_with_the_same_labels_share_a_slice() {
        let mut slices = Vec::new();
        let mut pods = vec![
            pod("a", "web", &["10.42.0.2", "fd42::2"]),
            pod("b", "web", &["10.42.0.3"]),
            pod("c", "db", &["10.42.0.4"]),
        ];
        assert_eq!(
            write(&pods, &mut slices),
            ["create db 10.42.0.4 [80]", "create web 10.42.0.2,10.42.0.3 [80]", "create web fd42::2 [80]"]
        );
        assert!(write(&pods, &mut slices).is_empty());
        pods.push(pod("d", "web", &["10.42.0.5"]));
        pods.push(pod("new", "web", &[]));
        assert_eq!(write(&pods, &mut slices), ["update web 10.42.0.2,10.42.0.3,10.42.0.5 [80]"]);
        let mut host = (*pod("host", "web", &["192.0.2.1"])).clone();
        host.spec_mut().set(PodSpec::HOST_NETWORK, true);
        let mut done = (*pod("done", "db", &["10.42.0.4"])).clone();
        done.status_mut().set(PodStatus::PHASE, PodPhase::Succeeded);
        pods[2] = Arc::new(done);
        pods.push(Arc::new(host));
        assert_eq!(write(&pods, &mut slices), ["delete"]);
        assert_eq!(write(&[], &mut slices), ["delete", "delete"]);
        assert!(slices.is_empty());
    }
    #[test]
    fn cluster_dns_endpoints_are_published_as_kube_dns_pods() {
        let dns = json!({"metadata": {"name": "dns", "labels": {MANAGED_BY: "isopod-dns", "kubernetes.io/service-name": "kube-dns"}},
            "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.1"], "nodeName": "a"}],
            "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]});
        let dns = EndpointSlice::from_json(dns);
        let namespace = Namespace::from_json(json!({"metadata": {"name": "kube-system"}}));
        let mut view = View { wanted: true, pods: Vec::new(), slices: vec![Arc::new(dns)] };
        let plan = reconcile(&namespace, &view);
        let [Step::All(actions)] = &plan.steps[..] else { panic!("{:?}", plan.steps) };
        let [Write::Create { body, .. }] = actions.iter().map(|action| &action.write).collect::<Vec<_>>()[..]
        else {
            panic!("{actions:?}")
        };
        let slice = body.value();
        assert_eq!(slice["metadata"]["annotations"]["isopod.io/pod-labels"], r#"{"k8s-app":"kube-dns"}"#);
        assert_eq!(
            (&slice["endpoints"][0]["addresses"][0], &slice["ports"][0]["port"]),
            (&json!("10.42.0.1"), &json!(53))
        );
        view.wanted = false;
        assert!(reconcile(&namespace, &view).steps.is_empty());
    }

    #[test]
    fn restored_slice_is_replaced() {
        let mut slices = Vec::new();
        write(&[pod("a", "web", &["10.42.0.2"])], &mut slices);
        Arc::make_mut(&mut slices[0]).metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
        let pods = [pod("a", "web", &["10.42.0.3"])];
        assert_eq!(write(&pods, &mut slices), ["create web 10.42.0.3 [80]", "delete"]);
        assert!(write(&pods, &mut slices).is_empty());
    }

    #[test]
    fn slice_with_only_the_legacy_annotation_stays_with_its_pods() {
        let (pods, mut slices) = ([pod("a", "web", &["10.42.0.2"])], Vec::new());
        write(&pods, &mut slices);
        let slice = Arc::make_mut(&mut slices[0]);
        assert_eq!(slice.labels().get(MANAGED_BY).unwrap(), "network-policy-peers.isopod.dev");
        slice.metadata_mut().annotations_mut().remove_key("isopod.io/pod-labels").unwrap();
        // A slice that was not recognized would be reused for the first group that needs one.
        let pods = [pods[0].clone(), pod("b", "db", &["10.42.0.3"])];
        assert_eq!(write(&pods, &mut slices), ["create db 10.42.0.3 [80]", "update web 10.42.0.2 [80]"]);
        assert!(write(&pods, &mut slices).is_empty());
    }
}
