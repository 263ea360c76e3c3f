//! Publishes an Endpoints object for each Service of this controller, with the addresses in its EndpointSlices.
//!
//! Nothing in Kubernetes derives one for a Service without a selector, and programs such as Knative read it to find a
//! gateway. The Service owns it. All servers write the same content, so no leader election is needed.

use crate::publish::owner;
use crate::upstream::ServiceEndpoints;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{List, View};
use isopod_client::Api;
use isopod_client::Client;
use isopod_client::ObjectKey;
use isopod_ingress_core::{MANAGED_BY, MANAGER};
use kube::api::{Patch, PatchParams};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The slices exist already.
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";

pub(crate) fn is_managed(metadata: &ObjectMeta) -> bool {
    metadata.labels().get(MANAGED_BY) == Some(MANAGER)
}

/// Like upstream's controller, it lists only the Service's first IP family.
fn endpoints(service: &Service, slices: &[Arc<EndpointSlice>]) -> Endpoints {
    let family = service.spec().ip_families().first();
    let is_listed = |slice: &&Arc<EndpointSlice>| {
        is_managed(slice.metadata())
            && family.is_none_or(|family| family.text() == slice.address_type().text())
    };
    let mut slices: Vec<_> = slices.iter().filter(is_listed).collect();
    slices.sort_by_key(|slice| slice.name());
    let mut subsets: Vec<EndpointSubset> = Vec::new();
    for slice in slices {
        let ports: &List<EndpointPort> = slice.ports().cast();
        for endpoint in slice.endpoints() {
            let address = EndpointAddress::default()
                .with(EndpointAddress::IP, endpoint.addresses().first())
                .with(EndpointAddress::NODE_NAME, endpoint.node_name());
            match subsets.iter_mut().find(|subset| subset.ports() == ports) {
                Some(subset) => _ = subset.push(EndpointSubset::ADDRESSES, address),
                None => subsets.push(
                    EndpointSubset::default()
                        .with(EndpointSubset::ADDRESSES, [address])
                        .with(EndpointSubset::PORTS, ports),
                ),
            }
        }
    }
    let mut object = Endpoints::named("", service.name()).with(Endpoints::SUBSETS, subsets);
    object
        .metadata_mut()
        .set(ObjectMeta::LABELS, BTreeMap::from([(MANAGED_BY, MANAGER), (SKIP_MIRROR, "true")]))
        .set(ObjectMeta::OWNER_REFERENCES, [owner::<Service>(service.name(), service.uid())]);
    object
}

/// Keeps the Endpoints objects current.
pub(crate) struct EndpointsPublisher {
    client: Client,
    /// What was last written or found.
    published: HashMap<ObjectKey, Endpoints>,
}

impl EndpointsPublisher {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, published: HashMap::new() }
    }

    /// Makes the next sync read the objects again, since others may have changed them.
    pub(crate) fn forget(&mut self) {
        self.published.clear();
    }

    /// Publishes the objects of these Services.
    pub(crate) async fn sync(
        &mut self,
        services: Vec<(ObjectKey, ServiceEndpoints)>,
    ) -> Result<(), kube::Error> {
        let mut before = std::mem::take(&mut self.published);
        for (key, (service, slices)) in services {
            let Some(service) = service.filter(|service| is_managed(service.metadata())) else { continue };
            let wanted = endpoints(&service, &slices);
            if before.remove(&key).as_ref() != Some(&wanted) {
                match self.publish(&key, &wanted).await {
                    // A quota or a namespace that is being deleted concerns only this Service.
                    Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
                        tracing::warn!(service = %key, error = status.message, "failed to publish Endpoints");
                    }
                    published => published?,
                }
            }
            self.published.insert(key, wanted);
        }
        Ok(())
    }

    async fn publish(&self, key: &ObjectKey, wanted: &Endpoints) -> Result<(), kube::Error> {
        let api = Api::<Endpoints>::namespaced(self.client.clone(), key.namespace());
        let is_current = |known: Endpoints| {
            known.subsets() == wanted.subsets()
                && known.metadata().owner_references() == wanted.metadata().owner_references()
        };
        if !api.get_opt(key.name()).await?.is_some_and(is_current) {
            api.patch(key.name(), &PatchParams::apply(MANAGER).force(), &Patch::Apply(wanted)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn slices_of_the_first_family_are_merged_by_their_ports() {
        let service =
            json!({"metadata": {"name": "s", "uid": "u"}, "spec": {"ipFamilies": ["IPv4", "IPv6"]}});
        let ports = |port: u16| json!([{"name": "http", "port": port, "protocol": "TCP"}]);
        let slice = |(node, family, ip, port): (&str, &str, &str, u16)| {
            let slice = json!({
                "metadata": {"name": node, "labels": {MANAGED_BY: MANAGER}}, "addressType": family,
                "endpoints": [{"addresses": [ip], "nodeName": node}], "ports": ports(port),
            });
            Arc::new(EndpointSlice::from_json(slice))
        };
        let slices = [
            ("c", "IPv4", "10.0.0.3", 2),
            ("b", "IPv4", "10.0.0.2", 1),
            ("a", "IPv4", "10.0.0.1", 1),
            ("a", "IPv6", "fd00::1", 1),
        ];
        let object = endpoints(service.view(), &slices.map(slice));
        let at = |ip: &str, node: &str| json!({"ip": ip, "nodeName": node});
        let want = json!([
            {"addresses": [at("10.0.0.1", "a"), at("10.0.0.2", "b")], "ports": ports(1)},
            {"addresses": [at("10.0.0.3", "c")], "ports": ports(2)},
        ]);
        assert_eq!(*object.subsets().json(), want);
    }
}
