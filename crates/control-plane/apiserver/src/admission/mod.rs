//! The admission plugin chain, in upstream's order.
//!
//! The decision logic is in `isopod_apiserver_core::admission`, which does no I/O. This module fetches its inputs, and
//! implements the few plugins that call the authorizers or write objects.

mod certificates;
mod claim_status;
mod config;
mod escalation;
mod event_rate_limit;
mod image_policy;
mod manifests;
mod mutating_policy;
mod namespace_auto_provision;
mod node_settings;
mod owner_references;
mod pod_certificates;
mod policies;
mod pure;
mod resource_quota;
mod validating_policy;
mod webhooks;

use std::sync::Arc;

pub use config::{Config, ConfigError};
pub use isopod_apiserver_core::admission::TOLERATION_SECONDS;
use isopod_apiserver_core::admission::{DEVICE_ADMIN_ACCESS, Plugin, Shells, in_order};
pub use manifests::ManifestError;

use crate::authz::Authorization;
use crate::layers::{Admission, Objects};

/// Builds the admission chain, in order.
///
/// # Errors
/// If the static manifests of a plugin are unusable.
pub fn layers(
    config: &Config,
    objects: &Arc<dyn Objects>,
    authorization: &Authorization,
) -> Result<Vec<Arc<dyn Admission>>, ConfigError> {
    let authorizers = &authorization.authorizers;
    let settings = Arc::new(config.settings.clone());
    let shells: Shells<Arc<dyn Admission>> = Shells {
        namespace_auto_provision: Arc::new(namespace_auto_provision::NamespaceAutoProvision::new(objects)),
        node_requests: Arc::new(certificates::NodeRequests::new(objects, authorizers)),
        image_policy: Arc::new(image_policy::ImagePolicy {
            objects: Arc::clone(objects),
            backend: config.image_backend.clone(),
        }),
        event_rate_limit: Arc::new(event_rate_limit::EventRateLimit::new(&settings.event_limits)),
        owner_references: Arc::new(owner_references::OwnerReferences::new(objects, authorizers)),
        certificate_approval: Arc::new(certificates::SignerRight::approval(authorizers)),
        certificate_signing: Arc::new(certificates::SignerRight::signing(authorizers)),
        cluster_trust_bundle_attest: Arc::new(certificates::SignerRight::attestation(authorizers)),
        certificate_subject_restriction: Arc::new(certificates::SubjectRestriction),
        mutating_policy: Arc::new(mutating_policy::MutatingPolicy::new(
            objects,
            authorizers,
            config.manifests("MutatingAdmissionPolicy")?,
        )),
        mutating_webhook: Arc::new(webhooks::Mutating::new(
            objects,
            authorizers,
            &config.mutating_users,
            config.manifests("MutatingAdmissionWebhook")?,
        )),
        validating_policy: Arc::new(validating_policy::ValidatingPolicy::new(
            objects,
            authorizers,
            config.manifests("ValidatingAdmissionPolicy")?,
        )),
        validating_webhook: Arc::new(webhooks::Validating::new(
            objects,
            authorizers,
            &config.validating_users,
            config.manifests("ValidatingAdmissionWebhook")?,
        )),
        resource_quota: Arc::new(resource_quota::ResourceQuota::new(objects, &settings.limited_resources)),
    };
    let pure = |plugin: &'static Plugin| -> Arc<dyn Admission> {
        Arc::new(pure::Pure::new(plugin, objects.clone(), settings.clone()))
    };
    // Upstream has these in the registry, so they precede all validating admission and cannot be disabled.
    let mut plugins: Vec<Arc<dyn Admission>> = vec![
        Arc::new(escalation::Escalation::new(authorization)),
        pure(&DEVICE_ADMIN_ACCESS),
        Arc::new(claim_status::ClaimStatus::new(authorizers)),
        Arc::new(certificates::SignerRight::pod_signing(authorizers)),
    ];
    plugins.push(Arc::new(node_settings::NodeSettings::new(authorizers)));
    plugins.extend(in_order(pure, shells).into_iter().filter(|plugin| config.is_enabled(plugin.name())));
    Ok(plugins)
}
