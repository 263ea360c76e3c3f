//! What endpoints carry for DNS and for proxies: the Service's labels, host names, hints and application protocols.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Endpoints, Pod, Service};
use isopod_api::view::discovery::{Endpoint, EndpointSlice};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::well_known::{ENDPOINT_SLICE_CONTROLLER, ENDPOINT_SLICE_MANAGED_BY, SERVICE_NAME};

use super::{ENDPOINTS_MANAGED_BY, addresses, slices_of};
use crate::checks::{Verdict, require};
use crate::world::{World, describe};

const HEADLESS: &str = "service.kubernetes.io/headless";
const TOPOLOGY_MODES: [&str; 2] =
    ["service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"];

/// Judges a Service whose Endpoints list the right pods.
pub(super) fn judge_endpoints(service: &Service, world: &World) -> Verdict {
    let endpoints = world.objects.get::<Endpoints>(service.namespace(), service.name()).unwrap_or_default();
    has_labels(service, endpoints.metadata())?;
    for (address, ..) in addresses(endpoints) {
        has_hostname(service, address.target_ref().name(), address.hostname(), world)?;
    }
    Ok(())
}

/// Judges a Service whose slices list the right pods.
pub(super) fn judge_slices(service: &Service, world: &World) -> Verdict {
    for slice in slices_of(service, ENDPOINT_SLICE_CONTROLLER, world) {
        has_labels(service, slice.metadata())?;
        has_app_protocols(service, slice)?;
        for endpoint in slice.endpoints() {
            let hostname = endpoint.hostname().unwrap_or_default();
            has_hostname(service, endpoint.target_ref().name(), hostname, world)?;
            has_hints(service, endpoint)?;
        }
    }
    Ok(())
}

fn has_labels(service: &Service, copy: &ObjectMeta) -> Verdict {
    let reserved = [HEADLESS, SERVICE_NAME, ENDPOINT_SLICE_MANAGED_BY, ENDPOINTS_MANAGED_BY];
    let [wanted, found] = [service.metadata(), copy].map(|meta| {
        meta.labels().iter().filter(|(key, _)| !reserved.contains(key)).collect::<BTreeMap<_, _>>()
    });
    let is_headless = service.spec().cluster_ip() == "None";
    require(
        wanted == found && copy.labels().contains_key(HEADLESS) == is_headless,
        "endpoints-have-labels",
        || format!("{} of {} has {:?}", copy.name(), describe(service.json()), copy.labels()),
    )
}

/// A pod has a name in DNS only under the Service that its subdomain names.
fn has_hostname(service: &Service, pod: &str, found: &str, world: &World) -> Verdict {
    let spec = world.objects.get::<Pod>(service.namespace(), pod).unwrap_or_default().spec();
    let wanted = if spec.subdomain() == service.name() { spec.hostname() } else { "" };
    require(found == wanted, "endpoints-have-hostnames", || {
        format!("{} names {pod} {found:?}, not {wanted:?}", describe(service.json()))
    })
}

fn has_app_protocols(service: &Service, slice: &EndpointSlice) -> Verdict {
    let are_copied = slice.ports().iter().all(|port| {
        let mut named =
            service.spec().ports().iter().filter(|own| own.name() == port.name().unwrap_or_default());
        named.all(|own| own.app_protocol() == port.app_protocol())
    });
    require(are_copied, "slices-have-app-protocols", || describe(slice.json()))
}

/// `trafficDistribution` keeps traffic in the zone of each ready endpoint. An annotation overrides it.
fn has_hints(service: &Service, endpoint: &Endpoint) -> Verdict {
    if TOPOLOGY_MODES.iter().any(|mode| service.metadata().annotations().contains_key(mode)) {
        return Ok(());
    }
    let is_hinted =
        service.spec().traffic_distribution().is_some() && endpoint.conditions().ready() == Some(true);
    let wanted = endpoint.zone().filter(|_| is_hinted);
    let found: Vec<_> = endpoint.hints().for_zones().iter().map(|zone| zone.name()).collect();
    require(found == wanted.as_slice(), "slices-have-hints", || {
        format!(
            "{} offers {} to {found:?}, not {wanted:?}",
            describe(service.json()),
            endpoint.target_ref().name()
        )
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn only_a_ready_endpoint_is_hinted_for_its_zone() {
        let service = json!({"spec": {"trafficDistribution": "PreferClose"}});
        for (ready, zone, holds) in [(true, "z0", true), (true, "z1", false), (false, "z0", false)] {
            let hints = json!({"forZones": [{"name": zone}]});
            let endpoint = json!({"zone": "z0", "conditions": {"ready": ready}, "hints": hints});
            assert_eq!(has_hints(Service::of(&service), Endpoint::of(&endpoint)).is_ok(), holds);
        }
    }

    #[test]
    fn a_label_that_the_service_lacks_is_not_kept() {
        let service = json!({"metadata": {"labels": {"tier": "front"}}});
        for (key, holds) in [(SERVICE_NAME, true), ("other", false), (HEADLESS, false)] {
            let copy = json!({"labels": {"tier": "front", key: ""}});
            assert_eq!(has_labels(Service::of(&service), ObjectMeta::of(&copy)).is_ok(), holds);
        }
    }
}
