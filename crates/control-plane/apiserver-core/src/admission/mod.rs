//! Admission plugins, which may mutate or reject an object.
//!
//! Each plugin is one file without IO: it declares the stored objects it needs ([`Plugin::needs`]), and the API server
//! supplies them as a [`View`]. To add one, add a file and a line in [`in_order`]. Plugins that must write, count or
//! call the authorizer (ResourceQuota, the Certificate plugins) have their pure part here or in [`crate::quota`], their
//! IO in the API server, and a field in [`Shells`].

mod default_ingress_class;
mod default_storage_class;
mod default_toleration_seconds;
mod deny_service_external_ips;
mod device_admin_access;
mod limit_ranger;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod node_restriction_pods;
mod persistent_volume_claim_resize;
mod phase;
mod plugin;
pub mod pod_security;
pub mod policy;
mod priority;
mod reinvocation;
mod request;
mod review;
mod runtime_class;
mod service_account;
mod storage_object_in_use_protection;
mod taint_nodes_by_condition;
mod value;
pub mod webhook;

pub use device_admin_access::DEVICE_ADMIN_ACCESS;
pub use matching::{Criteria, NamespaceMatch};
pub use node_restriction::{TokenDenial, token as node_may_request_token};
pub use phase::AdmissionPhase;
pub use plugin::{Handler, Plugin, Query, View};
pub use reinvocation::{InvokedMutators, Reinvocation};
pub use request::{Operation, Request, RequestDetails, Target};
pub use review::review;

/// The plugins that do IO, and are therefore implemented in the API server.
#[derive(Debug)]
pub struct Shells<T> {
    /// The part of NodeRestriction that checks certificate requests.
    pub node_requests: T,
    /// EventRateLimit.
    pub event_rate_limit: T,
    /// CertificateApproval.
    pub certificate_approval: T,
    /// CertificateSigning.
    pub certificate_signing: T,
    /// ClusterTrustBundleAttest.
    pub cluster_trust_bundle_attest: T,
    /// CertificateSubjectRestriction.
    pub certificate_subject_restriction: T,
    /// MutatingAdmissionPolicy.
    pub mutating_policy: T,
    /// MutatingAdmissionWebhook.
    pub mutating_webhook: T,
    /// ValidatingAdmissionPolicy.
    pub validating_policy: T,
    /// ValidatingAdmissionWebhook.
    pub validating_webhook: T,
    /// ResourceQuota.
    pub resource_quota: T,
}

/// All plugins in upstream's order. A plugin that is defined but not listed here fails the unused item lint.
pub fn in_order<T>(pure: impl Fn(&'static Plugin) -> T, shells: Shells<T>) -> Vec<T> {
    let Shells {
        node_requests,
        event_rate_limit,
        certificate_approval,
        certificate_signing,
        cluster_trust_bundle_attest,
        certificate_subject_restriction,
        mutating_policy,
        mutating_webhook,
        validating_policy,
        validating_webhook,
        resource_quota,
    } = shells;
    vec![
        pure(&namespace_lifecycle::PLUGIN),
        pure(&limit_ranger::PLUGIN),
        pure(&service_account::PLUGIN),
        pure(&node_restriction::PLUGIN),
        node_requests,
        pure(&taint_nodes_by_condition::PLUGIN),
        pure(&pod_security::PLUGIN),
        pure(&priority::PLUGIN),
        pure(&default_toleration_seconds::PLUGIN),
        event_rate_limit,
        pure(&default_storage_class::PLUGIN),
        pure(&storage_object_in_use_protection::PLUGIN),
        pure(&persistent_volume_claim_resize::PLUGIN),
        pure(&runtime_class::PLUGIN),
        certificate_approval,
        certificate_signing,
        cluster_trust_bundle_attest,
        certificate_subject_restriction,
        pure(&default_ingress_class::PLUGIN),
        pure(&deny_service_external_ips::PLUGIN),
        mutating_policy,
        mutating_webhook,
        validating_policy,
        validating_webhook,
        resource_quota,
    ]
}

#[cfg(test)]
pub(crate) mod tests_support;
