//! Resolves a Service port to its endpoint addresses.

use crate::table::PortName;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use std::borrow::Borrow;
use std::net::SocketAddr;

/// The endpoints of a Service port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoints {
    /// The addresses that accept requests, in order.
    pub addresses: Vec<SocketAddr>,
    /// Whether they use cleartext HTTP/2 (h2c).
    pub http2: bool,
}

/// The Service's port of that name or number.
pub(crate) fn find_port<'s>(service: &'s Service, port: &PortName) -> Option<&'s ServicePort> {
    let spec = service.spec.as_ref()?;
    // ExternalName Services have no endpoints: anyone who can write a Service could otherwise point the proxy at any
    // host.
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    spec.ports.iter().flatten().find(|known| match port {
        PortName::Number(number) => known.port == i32::from(*number),
        PortName::Name(name) => known.name.as_ref() == Some(name),
    })
}

/// The ready endpoints of a port or, if there are none, those that are terminating but still serving.
pub fn endpoints<S: Borrow<EndpointSlice>>(service: &Service, slices: &[S], port: &PortName) -> Endpoints {
    let Some(port) = find_port(service, port) else { return Endpoints::default() };
    let of = |takes: &dyn Fn(&Endpoint) -> bool| {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for slice in slices {
            let slice: &EndpointSlice = slice.borrow();
            let name = port.name.as_deref().unwrap_or_default();
            let mut ports = slice.ports.iter().flatten();
            let number = ports.find(|known| known.name.as_deref().unwrap_or_default() == name);
            let Some(number) = number.and_then(|known| u16::try_from(known.port?).ok()) else { continue };
            let taken = slice.endpoints.iter().flatten().filter(|endpoint| takes(endpoint));
            // All addresses of one endpoint are the same pod.
            let first = taken.filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
            addresses.extend(first.map(|ip| SocketAddr::new(ip, number)));
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    };
    let conditions = |endpoint: &Endpoint| endpoint.conditions.clone().unwrap_or_default();
    let mut addresses = of(&|endpoint| conditions(endpoint).ready != Some(false));
    if addresses.is_empty() {
        addresses = of(&|endpoint| {
            conditions(endpoint).serving == Some(true) && conditions(endpoint).terminating == Some(true)
        });
    }
    Endpoints { addresses, http2: port.app_protocol.as_deref() == Some("kubernetes.io/h2c") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ready_ones_then_those_that_end() {
        let service = |kind: &str| -> Service {
            serde_json::from_value(json!({"spec": {"type": kind, "ports": [
                {"name": "web", "port": 80}, {"name": "rpc", "port": 81, "appProtocol": "kubernetes.io/h2c"}]}}))
            .unwrap()
        };
        // Each endpoint by its last byte and conditions: r(eady), s(erving), t(erminating).
        let slice = |endpoints: &[(u8, &str)]| -> EndpointSlice {
            let endpoint = |(last, flags): &(u8, &str)| {
                let has = |flag| flags.contains(flag);
                json!({"addresses": [format!("10.0.0.{last}")],
                    "conditions": {"ready": has('r'), "serving": has('s'), "terminating": has('t')}})
            };
            let endpoints: Vec<_> = endpoints.iter().map(endpoint).collect();
            serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints,
                "ports": [{"name": "web", "port": 8080}, {"name": "rpc", "port": 9090}]}))
            .unwrap()
        };
        let number = PortName::Number;
        let found = |service: &Service, slices: &[EndpointSlice], port: PortName| {
            let found = endpoints(service, slices, &port);
            (found.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), found.http2)
        };
        let plain = service("ClusterIP");
        let two = [slice(&[(3, "rs"), (1, "rs"), (2, "")]), slice(&[(4, "st"), (1, "rs")])];
        assert_eq!(found(&plain, &two, number(80)), ("10.0.0.1:8080 10.0.0.3:8080".into(), false));
        assert_eq!(
            found(&plain, &two, PortName::Name("rpc".into())),
            ("10.0.0.1:9090 10.0.0.3:9090".into(), true)
        );
        assert_eq!(found(&plain, &[slice(&[(2, ""), (4, "st"), (5, "t")])], number(80)).0, "10.0.0.4:8080");
        assert_eq!(found(&plain, &two, number(82)).0, "");
        assert_eq!(found(&service("ExternalName"), &two, number(80)).0, "");
    }
}
