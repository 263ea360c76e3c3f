//! What the Node authorizer allows an ingress node beyond upstream's rules.
//!
//! An administrator chooses such a node with a label that NodeRestriction forbids a kubelet to set. The node may then
//! read what [`ROLE`] lists, and the Secrets and ConfigMaps that Ingresses and Gateway API objects name, one by one.
//! As with pods, whoever may create such an object in a namespace decides which of its Secrets the node can read.

use isopod_api::Value;
use isopod_api::keys::INGRESS_NODE;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{BackendTLSPolicy, Gateway, ObjectReference, ReferenceGrant};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::networking::{Ingress, IngressTLS};

use super::references::Referent;

/// The role with the rules of an ingress node. Like `system:node`, it is bound to nobody.
pub const ROLE: &str = "isopod:ingress-node";
/// The API group of the Gateway API.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The Gateway API resources that name Secrets or ConfigMaps, with their kinds.
pub const GATEWAY_REFERRERS: [(&str, &str); 3] =
    [("gateways", "Gateway"), ("listenersets", "ListenerSet"), ("backendtlspolicies", "BackendTLSPolicy")];
const AUTH_SECRET: [&str; 2] =
    ["nginx.ingress.kubernetes.io/auth-secret", "ingress.kubernetes.io/auth-secret"];

/// A Secret or ConfigMap that a node asks for.
#[derive(Debug, Clone, Copy)]
pub struct RequestedObject<'a> {
    /// [`Referent::Secret`] or [`Referent::ConfigMap`].
    pub referent: Referent,
    /// Its namespace.
    pub namespace: &'a str,
    /// Its name.
    pub name: &'a str,
}

/// Whether an administrator has chosen a Node to serve Ingresses and Gateways.
pub fn is_chosen(node: &Value) -> bool {
    node.metadata().labels().get(INGRESS_NODE) == Some("true")
}

impl RequestedObject<'_> {
    fn kind(&self) -> &'static str {
        if self.referent == Referent::Secret { "Secret" } else { "ConfigMap" }
    }

    /// Whether an Ingress of its namespace names it.
    pub fn is_named_by_ingress(&self, ingress: &Ingress) -> bool {
        let is_certificate = ingress
            .spec()
            .tls()
            .iter()
            .any(|tls| tls.field(IngressTLS::SECRET_NAME).get() == Some(self.name));
        let mut users = AUTH_SECRET.iter().filter_map(|key| ingress.metadata().annotations().get(key));
        let is_it = |text: &str| match text.trim().split_once('/') {
            Some(qualified) => qualified == (self.namespace, self.name),
            None => text.trim() == self.name,
        };
        self.referent == Referent::Secret && (is_certificate || users.any(is_it))
    }

    /// Whether a Gateway, ListenerSet or BackendTLSPolicy names it. One of another namespace also needs a
    /// [grant](Self::is_granted).
    pub fn is_named_by(&self, object: &Value) -> bool {
        // A ListenerSet has its listeners where a Gateway has them.
        let (spec, policy) = (Gateway::of(object).spec(), BackendTLSPolicy::of(object).spec());
        let certificates = spec.listeners().iter().flat_map(|listener| listener.tls().certificate_refs());
        let frontend = spec.tls().frontend();
        let validated = frontend.per_port().iter().map(|port| port.tls()).chain([frontend.default()]);
        let cas = validated.flat_map(|tls| tls.validation().ca_certificate_refs());
        let of_backends = policy
            .validation()
            .ca_certificate_refs()
            .iter()
            .chain([spec.tls().backend().client_certificate_ref()]);
        certificates.chain(cas).chain(of_backends).any(|reference| {
            let namespace = reference.field(ObjectReference::NAMESPACE).get();
            reference.field(ObjectReference::NAME).get() == Some(self.name)
                && reference.group().is_empty()
                && reference.field(ObjectReference::KIND).get().unwrap_or("Secret") == self.kind()
                && namespace.or(object.metadata().field(ObjectMeta::NAMESPACE).get()) == Some(self.namespace)
        })
    }

    /// Whether a ReferenceGrant of its namespace lets objects of `kind` in `namespace` name it.
    pub fn is_granted(&self, grant: &Value, kind: &str, namespace: &str) -> bool {
        let from = |from: &ObjectReference| {
            [from.group(), from.kind(), from.namespace()] == [GATEWAY_GROUP, kind, namespace]
        };
        let to = |to: &ObjectReference| {
            to.group().is_empty()
                && to.kind() == self.kind()
                && to.field(ObjectReference::NAME).get().is_none_or(|name| name == self.name)
        };
        let spec = ReferenceGrant::of(grant).spec();
        spec.from().iter().any(from) && spec.to().iter().any(to)
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    fn secret(name: &str) -> RequestedObject<'_> {
        RequestedObject { referent: Referent::Secret, namespace: "a", name }
    }

    fn config_map(name: &str) -> RequestedObject<'_> {
        RequestedObject { referent: Referent::ConfigMap, ..secret(name) }
    }

    #[test]
    fn ingress_references_its_tls_and_auth_secrets() {
        let ingress = |users: &str| {
            json!({"metadata": {"name": "web", "annotations": {"nginx.ingress.kubernetes.io/auth-secret": users}},
                "spec": {"tls": [{"secretName": "cert"}]}})
        };
        assert!(secret("cert").is_named_by_ingress(ingress("").view()));
        assert!(!config_map("cert").is_named_by_ingress(ingress("").view()));
        assert!(!secret("web").is_named_by_ingress(ingress("").view()));
        for (users, expected) in [("users", true), ("a/users", true), ("b/users", false), ("users-2", false)]
        {
            assert_eq!(secret("users").is_named_by_ingress(ingress(users).view()), expected, "{users}");
        }
    }

    #[test]
    fn gateways_and_policies_name_certificates_and_cas() {
        let ca =
            |name: &str| json!({"validation": {"caCertificateRefs": [{"kind": "ConfigMap", "name": name}]}});
        let gateway = json!({"metadata": {"namespace": "a"}, "spec": {
            "listeners": [{"tls": {"certificateRefs": [{"name": "cert"}, {"name": "far", "namespace": "b"}]}}],
            "tls": {"backend": {"clientCertificateRef": {"name": "client"}},
                "frontend": {"default": ca("ca"), "perPort": [{"tls": ca("port-ca")}]}}}});
        let far = RequestedObject { namespace: "b", ..secret("far") };
        for wanted in [secret("cert"), secret("client"), far, config_map("ca"), config_map("port-ca")] {
            assert!(wanted.is_named_by(&gateway), "{wanted:?}");
        }
        for wanted in
            [secret("far"), secret("ca"), config_map("cert"), RequestedObject { name: "cert", ..far }]
        {
            assert!(!wanted.is_named_by(&gateway), "{wanted:?}");
        }
        assert!(config_map("ca").is_named_by(&json!({"metadata": {"namespace": "a"}, "spec": ca("ca")})));
    }

    #[test]
    fn reference_grant_applies_to_one_kind_and_namespace() {
        let grant = json!({"spec": {"from": [{"group": GATEWAY_GROUP, "kind": "Gateway", "namespace": "b"}],
            "to": [{"group": "", "kind": "Secret", "name": "cert"}, {"group": "", "kind": "ConfigMap"}]}});
        assert!(secret("cert").is_granted(&grant, "Gateway", "b"));
        assert!(config_map("any").is_granted(&grant, "Gateway", "b"));
        assert!(!secret("other").is_granted(&grant, "Gateway", "b"));
        assert!(!secret("cert").is_granted(&grant, "ListenerSet", "b"));
        assert!(!secret("cert").is_granted(&grant, "Gateway", "c"));
    }
}
