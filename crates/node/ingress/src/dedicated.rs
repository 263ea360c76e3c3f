//! Publishes the Service of each dedicated Gateway, and this server's EndpointSlices for it.
//!
//! The Gateway owns the Service, which owns the slices, so the garbage collector removes them with it. All servers apply
//! the same Service, so no leader election is needed.

use crate::upstream::ServiceEndpoints;
use crate::watches::resource;
use isopod_api::keys::DEDICATED_GATEWAY;
use isopod_client::Api;
use isopod_client::ObjectKey;
use isopod_ingress_core::{DedicatedGateway, MANAGED_BY, MANAGER, ServiceType, Socket};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::DynamicObject;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

fn port_name(socket: &Socket) -> String {
    format!("{}-{}", socket.transport, socket.port.number).to_ascii_lowercase()
}

fn service(gateway: &DedicatedGateway) -> Value {
    let mut labels = gateway.labels.clone();
    labels.extend(
        [(MANAGED_BY, MANAGER), (DEDICATED_GATEWAY, "true")]
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
    );
    let port = |socket: &Socket| json!({"name": port_name(socket), "port": socket.port.number, "protocol": socket.transport.to_string()});
    let mut spec = match gateway.service_type {
        ServiceType::ClusterIp => json!({"type": "ClusterIP"}),
        // The policy preserves the client IP.
        ServiceType::LoadBalancer => json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}),
    };
    spec["ipFamilyPolicy"] = "PreferDualStack".into();
    spec["ports"] = gateway.sockets.iter().map(port).collect();
    if let Some(address) = gateway.address {
        let field =
            if gateway.service_type == ServiceType::ClusterIp { "clusterIP" } else { "loadBalancerIP" };
        spec[field] = address.to_string().into();
    }
    let owner = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": gateway.name, "uid": gateway.uid,
        "controller": true,
    });
    let metadata = json!({
        "name": gateway.service, "namespace": gateway.namespace, "labels": labels, "annotations": gateway.annotations,
        "ownerReferences": [owner],
    });
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

/// This node's slice of each address family.
fn slices(
    gateway: &DedicatedGateway,
    service_uid: &str,
    node: &str,
    open: &BTreeMap<Socket, Vec<SocketAddr>>,
) -> Vec<Value> {
    let mut ports = BTreeMap::<_, Vec<Value>>::new();
    for socket in &gateway.sockets {
        for at in open.get(socket).into_iter().flatten() {
            let port = json!({"name": port_name(socket), "port": at.port(), "protocol": socket.transport.to_string()});
            ports.entry(at.ip()).or_default().push(port);
        }
    }
    let slice = |(ip, ports): (IpAddr, Vec<Value>)| {
        let (family, suffix) = if ip.is_ipv4() { ("IPv4", "") } else { ("IPv6", "-v6") };
        let labels = json!({
            DEDICATED_GATEWAY: "true",
            MANAGED_BY: MANAGER,
            "endpointslice.kubernetes.io/managed-by": MANAGER,
            "kubernetes.io/service-name": gateway.service,
        });
        let owner =
            json!({"apiVersion": "v1", "kind": "Service", "name": gateway.service, "uid": service_uid});
        let metadata = json!({
            "name": format!("{}-{node}{suffix}", gateway.service), "namespace": gateway.namespace, "labels": labels,
            "ownerReferences": [owner],
        });
        let conditions = json!({"ready": true, "serving": true, "terminating": false});
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": family,
            "endpoints": [{"addresses": [ip.to_string()], "conditions": conditions, "nodeName": node}],
            "ports": ports,
        })
    };
    ports.into_iter().map(slice).collect()
}

/// Whether the Gateway asks for another cluster IP than its Service has, which cannot be changed.
fn needs_new_ip(gateway: &DedicatedGateway, service: &Service) -> bool {
    let known = service.spec.as_ref().and_then(|spec| isopod_api::ip::parse(spec.cluster_ip.as_ref()?));
    gateway.service_type == ServiceType::ClusterIp
        && gateway.address.is_some_and(|wanted| known != Some(wanted))
}

/// What was last written for a Gateway.
#[derive(Default)]
struct Published {
    service: Value,
    /// The UID and the resource version that the Service had then.
    uid: Option<String>,
    version: Option<String>,
    slices: Vec<Value>,
    /// Why the API server refused it.
    refusal: Option<String>,
}

/// Keeps the objects of dedicated Gateways current.
pub(crate) struct DedicatedServices {
    client: Client,
    node: String,
    published: HashMap<ObjectKey, Published>,
}

impl DedicatedServices {
    pub(crate) fn new(client: Client, node: &str) -> Self {
        Self { client, node: node.to_owned(), published: HashMap::new() }
    }

    /// The Services that it publishes.
    pub(crate) fn services(&self) -> impl Iterator<Item = ObjectKey> {
        self.published.keys().cloned()
    }

    /// Publishes the objects of these Gateways, and deletes the Services of others. `open` has the listening sockets,
    /// and `cached` a Service and its slices.
    pub(crate) async fn sync(
        &mut self,
        gateways: &[DedicatedGateway],
        open: &BTreeMap<Socket, Vec<SocketAddr>>,
        cached: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Result<(), kube::Error> {
        let gateways = gateways.iter().filter(|gateway| !gateway.sockets.is_empty());
        let wanted: HashMap<_, _> =
            gateways.map(|one| (ObjectKey::new(&one.namespace, &one.service), one)).collect();
        for key in Vec::from_iter(self.published.keys().filter(|key| !wanted.contains_key(*key)).cloned()) {
            if let Some(uid) = self.published[&key].uid.clone() {
                self.delete(&key, uid).await?;
            }
            self.published.remove(&key);
        }
        for (key, gateway) in wanted {
            let mut published = self.published.remove(&key).unwrap_or_default();
            let (service, slices) = cached(&key);
            let result = self.publish(gateway, &key, &mut published, (service, &slices), open).await;
            // A quota, an unusable address or a namespace that is being deleted concerns only this Gateway.
            let result = match result {
                Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
                    if status.code != 409 && published.refusal.as_ref() != Some(&status.message) {
                        tracing::warn!(service = %key, error = status.message, "failed to publish a Gateway's Service");
                    }
                    published.refusal = Some(status.message);
                    Ok(())
                }
                other => other,
            };
            self.published.insert(key, published);
            result?;
        }
        Ok(())
    }

    async fn publish(
        &self,
        gateway: &DedicatedGateway,
        key: &ObjectKey,
        published: &mut Published,
        (cached, cached_slices): (Option<Arc<Service>>, &[Arc<EndpointSlice>]),
        open: &BTreeMap<Socket, Vec<SocketAddr>>,
    ) -> Result<(), kube::Error> {
        let wanted = service(gateway);
        let is_unchanged = cached.is_some_and(|cached| cached.metadata.resource_version == published.version);
        if !is_unchanged || published.service != wanted {
            // The cache may lack a Service of this name that belongs to someone else.
            match Api::<Service>::namespaced(self.client.clone(), key.namespace()).get_opt(key.name()).await?
            {
                Some(other) if !gateway.owns(&other) => return Ok(()),
                Some(own) if needs_new_ip(gateway, &own) => {
                    self.delete(key, own.metadata.uid.unwrap_or_default()).await?
                }
                _ => {}
            }
            let applied = self.apply(("", "Service", "services"), &wanted).await?.metadata;
            (published.service, published.uid, published.version) =
                (wanted, applied.uid, applied.resource_version);
        }
        let wanted = slices(gateway, published.uid.as_deref().unwrap_or_default(), &self.node, open);
        for slice in &wanted {
            let is_named = |known: &Arc<EndpointSlice>| {
                known.metadata.name.as_deref() == slice["metadata"]["name"].as_str()
            };
            if !published.slices.contains(slice) || !cached_slices.iter().any(is_named) {
                self.apply(("discovery.k8s.io", "EndpointSlice", "endpointslices"), slice).await?;
            }
        }
        (published.slices, published.refusal) = (wanted, None);
        Ok(())
    }

    async fn apply(
        &self,
        (group, kind, plural): (&str, &str, &str),
        object: &Value,
    ) -> Result<DynamicObject, kube::Error> {
        let [namespace, name] =
            ["namespace", "name"].map(|field| object["metadata"][field].as_str().unwrap_or_default());
        let api = Api::namespaced_with(self.client.clone(), namespace, &resource(group, "v1", kind, plural));
        api.patch(name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(object)).await
    }

    async fn delete(&self, key: &ObjectKey, uid: String) -> Result<(), kube::Error> {
        let only =
            DeleteParams::default().preconditions(Preconditions { uid: Some(uid), resource_version: None });
        match Api::<Service>::namespaced(self.client.clone(), key.namespace()).delete(key.name(), &only).await
        {
            Err(error) if !crate::publish::is_settled(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
