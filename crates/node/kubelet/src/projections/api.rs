//! The two kinds in `certificates.k8s.io/v1`. k8s-openapi has them only in `v1beta1`, whose spec and status have all of
//! their fields.

use isopod_api::release::{Gate, Release};
use k8s_openapi::api::certificates::v1beta1::{
    ClusterTrustBundleSpec, PodCertificateRequestSpec, PodCertificateRequestStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};

use super::error::Error;

#[derive(Clone, Debug, Deserialize)]
pub(super) struct ClusterTrustBundle {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: ClusterTrustBundleSpec,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodCertificateRequest {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) metadata: ObjectMeta,
    pub(super) spec: PodCertificateRequestSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) status: Option<PodCertificateRequestStatus>,
}

macro_rules! resource {
    ($kind:ident, $plural:literal, $scope:ty) => {
        impl Resource for $kind {
            const API_VERSION: &'static str = "certificates.k8s.io/v1";
            const GROUP: &'static str = "certificates.k8s.io";
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

resource!(ClusterTrustBundle, "clustertrustbundles", ClusterResourceScope);
resource!(PodCertificateRequest, "podcertificaterequests", NamespaceResourceScope);

/// Fails unless the release has the kind, and the gate of its projection is on.
pub(super) fn require<K: Resource>(gate: Gate) -> Result<(), Error> {
    if isopod_api::facts::builtin().resource(K::GROUP, K::VERSION, K::URL_PATH_SEGMENT).is_none() {
        return Err(Error::NotServed { kind: K::KIND, release: Release::current() });
    }
    if gate.is_on() { Ok(()) } else { Err(Error::GateIsOff(gate.name())) }
}
