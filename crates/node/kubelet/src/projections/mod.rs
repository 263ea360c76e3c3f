//! The sources of projected volumes that come from `certificates.k8s.io/v1`: ClusterTrustBundles (KEP-3257) and pod
//! certificates (KEP-4317).
//!
//! Nothing is watched or requested while no pod of the node has such a source.

mod api;
mod credential;
mod error;
mod pod_certificates;
mod renewal;
mod trust_bundles;

pub(crate) use credential::Credential;
pub(crate) use error::Error;
pub(crate) use pod_certificates::PodCertificates;
pub(crate) use renewal::{Requester, Warn};
pub(crate) use trust_bundles::TrustBundles;
