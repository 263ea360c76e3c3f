//! Mirrors the manually managed Endpoints of Services without a selector to EndpointSlices.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{EndpointAddress, Endpoints, Service};
use isopod_api::view::discovery::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{StringMap, View};

use crate::endpoints::{LEADER, repack};
use crate::endpointslice::diff::{self, DesiredEndpoints, Template, Writes};
use crate::endpointslice::{MANAGED_BY, SERVICE_NAME, TRIGGER_TIME, protocol};
use crate::meta::{reference, set_label};
use crate::plan::{Event, Plan};

/// This controller's value of the managed-by label.
pub const CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label that disables mirroring of an Endpoints object.
pub const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The most addresses mirrored per subset.
const MAX_ENDPOINTS_PER_SUBSET: usize = 1000;
const NOT_MIRRORED: [&str; 2] = ["kubectl.kubernetes.io/last-applied-configuration", TRIGGER_TIME];

/// Whether these Endpoints are to be mirrored.
pub fn should_mirror(endpoints: &Endpoints, service: Option<&Service>) -> bool {
    let skip = endpoints.labels().get(SKIP_MIRROR).is_some_and(|value| value == "true");
    let leader = endpoints.annotations().contains_key(LEADER);
    let selectorless = service.is_some_and(|service| service.spec().selector().is_empty());
    !skip && !leader && selectorless
}

/// Reconciles the mirrored EndpointSlices of one Service and its Endpoints.
pub fn reconcile(
    endpoints: Option<&Endpoints>,
    service: Option<&Service>,
    slices: &[Arc<EndpointSlice>],
) -> Plan {
    let mut plan = Plan::nothing();
    let mirrored = endpoints.filter(|endpoints| should_mirror(endpoints, service));
    let Some(endpoints) = mirrored else {
        let writes = Writes { deletes: slices.to_vec(), ..Writes::default() };
        let about = slices.first().map(|slice| reference(slice.as_ref())).unwrap_or_default();
        plan.steps.extend(writes.into_steps(&Event::warning(about, "FailedToUpdateEndpointSlices", "")));
        return plan;
    };
    let mut desired: BTreeMap<&str, DesiredEndpoints> = BTreeMap::new();
    let (mut invalid, mut surplus) = (0, 0);
    for subset in &repack(endpoints.subsets().as_slice()) {
        let ports: Vec<EndpointPort> = subset
            .ports()
            .iter()
            .map(|port| {
                EndpointPort::default()
                    .with(EndpointPort::NAME, port.name())
                    .with(EndpointPort::PORT, port.port())
                    .with(EndpointPort::PROTOCOL, protocol(port.protocol()))
                    .with(EndpointPort::APP_PROTOCOL, port.app_protocol())
            })
            .collect();
        let ready = subset.addresses().iter().map(|address| (address, true));
        let unready = subset.not_ready_addresses().iter().map(|address| (address, false));
        let mut added = 0;
        for (address, ready) in ready.chain(unready) {
            match isopod_api::ip::parse(address.ip()) {
                _ if added == MAX_ENDPOINTS_PER_SUBSET => surplus += 1,
                None => invalid += 1,
                Some(ip) => {
                    let family = if ip.is_ipv6() { "IPv6" } else { "IPv4" };
                    desired.entry(family).or_default().add(ports.clone(), endpoint(ip, address, ready));
                    added += 1;
                }
            }
        }
    }
    if invalid > 0 {
        let text = format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
        plan.note(Event::warning(reference(endpoints), "InvalidIPAddress", text));
    }
    if surplus > 0 {
        let text = format!(
            "A max of {MAX_ENDPOINTS_PER_SUBSET} addresses can be mirrored to EndpointSlices per Endpoints subset. \
             {} addresses were skipped",
            surplus + invalid
        );
        plan.note(Event::warning(reference(endpoints), "TooManyAddressesToMirror", text));
    }
    let mut writes = Writes { is_owner_deleted: endpoints.deleting(), ..Writes::default() };
    for family in ["IPv4", "IPv6"] {
        let existing: Vec<_> =
            slices.iter().filter(|slice| slice.address_type().text() == family).cloned().collect();
        match desired.remove(family) {
            Some(wanted) => writes.extend(diff::slices(&template(endpoints, family), wanted, &existing)),
            None => writes.deletes.extend(existing),
        }
    }
    let failed = Event::warning(
        reference(endpoints),
        "FailedToUpdateEndpointSlices",
        format!(
            "Error updating Endpoint Slices for Endpoints {}/{}: ",
            endpoints.namespace(),
            endpoints.name()
        ),
    );
    plan.steps.extend(writes.into_steps(&failed));
    plan
}

fn endpoint(ip: IpAddr, address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint::default()
        .with(Endpoint::ADDRESSES, [ip.to_string()])
        .with(Endpoint::CONDITIONS, EndpointConditions::default().with(EndpointConditions::READY, ready))
        .with_or_omit(Endpoint::HOSTNAME, address.hostname())
        .with(Endpoint::NODE_NAME, address.node_name())
        .with(Endpoint::TARGET_REF, address.target_ref())
}

fn template(endpoints: &Endpoints, family: &str) -> Template {
    let annotations = endpoints.annotations().iter().filter(|(key, _)| !NOT_MIRRORED.contains(key));
    let mut metadata = ObjectMeta::default()
        .with(ObjectMeta::LABELS, endpoints.labels())
        .with_or_omit(ObjectMeta::ANNOTATIONS, StringMap::from_iter(annotations));
    set_label(&mut metadata, SERVICE_NAME, endpoints.name());
    set_label(&mut metadata, MANAGED_BY, CONTROLLER);
    let slice = diff::empty_slice(endpoints, endpoints.name(), family, &metadata);
    Template { slice, own_annotations: true, capacity: MAX_ENDPOINTS_PER_SUBSET }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;

    #[test]
    fn only_endpoints_of_services_without_a_selector_are_mirrored() {
        let endpoints = Endpoints::from_json(json!({
            "metadata": {"name": "db", "namespace": "d", "uid": "e"},
            "subsets": [{"addresses": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}, {"ip": "no"}],
                "ports": [{"port": 5432}]}],
        }));
        let service = |selector: isopod_api::Value| -> Service {
            isopod_fixtures::namespaced("db").spec(json!({"selector": selector})).build()
        };
        let plan = reconcile(Some(&endpoints), Some(&service(json!(null))), &[]);
        assert_eq!(
            describe(&plan),
            "event InvalidIPAddress Skipped 1 invalid IP addresses when mirroring to EndpointSlices\n\
             all: create endpointslices/\nall: create endpointslices/\n"
        );
        let selected = service(json!({"app": "db"}));
        assert!(reconcile(Some(&endpoints), Some(&selected), &[]).is_idle());
        assert!(reconcile(Some(&endpoints), None, &[]).is_idle());
    }

    #[test]
    fn subsets_with_the_same_addresses_become_one_slice_of_at_most_1000() {
        let addresses: Vec<_> = (0..1002).map(|n| json!({"ip": format!("FD00::{n}")})).collect();
        let subset = |port: i64| json!({"addresses": addresses, "ports": [{"port": port}]});
        let mut endpoints = Endpoints::from_json(json!({
            "metadata": {"name": "db", "annotations": {TRIGGER_TIME: "x"}}, "subsets": [subset(1), subset(2)]}));
        let service = Service::default();
        let plan = reconcile(Some(&endpoints), Some(&service), &[]);
        assert!(describe(&plan).ends_with("2 addresses were skipped\nall: create endpointslices/\n"));
        let crate::plan::Write::Create { body, .. } = &plan.actions().next().unwrap().write else { panic!() };
        let slice = EndpointSlice::from_json(body.value());
        let mirrored = slice.endpoints();
        assert_eq!((mirrored.len(), slice.ports().len()), (1000, 2));
        assert!(
            mirrored.iter().any(|one| one.addresses().to_strings() == ["fd00::"])
                && slice.annotations().is_empty()
        );

        endpoints.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, jiff::Timestamp::UNIX_EPOCH);
        for slices in [vec![], vec![Arc::new(slice)]] {
            assert_eq!(reconcile(Some(&endpoints), Some(&service), &slices).actions().count(), 0);
        }
    }
}
