//! The keys by which several components index their informers.

use isopod_api::well_known::SERVICE_NAME;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// `namespace/name` of the Service that a slice belongs to.
pub fn service_of(slice: &EndpointSlice) -> Option<String> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(format!("{}/{name}", slice.metadata.namespace.as_deref()?))
}

/// The IP addresses in a node's status, in canonical form and without hostnames.
pub fn node_ips(node: &Node) -> Vec<String> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.filter_map(|address| isopod_api::ip::parse(&address.address)).map(|ip| ip.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::object::typed;

    use super::*;

    #[test]
    fn a_slice_belongs_to_the_service_in_its_label() {
        let slice = json!({"addressType": "IPv4", "endpoints": [],
            "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}}});
        let mut slice: EndpointSlice = typed(&slice).unwrap();
        assert_eq!(service_of(&slice).as_deref(), Some("shop/web"));
        slice.metadata.labels = None;
        assert_eq!(service_of(&slice), None);
    }

    #[test]
    fn node_ips_are_canonical_and_exclude_hostnames() {
        let node = json!({"metadata": {}, "status": {"addresses": [
            {"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "2001:DB8:0::1"}]}});
        assert_eq!(node_ips(&typed(&node).unwrap()), ["2001:db8::1"]);
    }
}
