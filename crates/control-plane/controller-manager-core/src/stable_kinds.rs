//! The kinds that have a version `v1` from Kubernetes v1.37, which k8s-openapi's types for v1.36 lack.
//!
//! They reuse the parts of their beta versions, which are the same.

use k8s_openapi::api::certificates::v1beta1::ClusterTrustBundleSpec;
use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
use k8s_openapi::api::storagemigration::v1beta1::{
    StorageVersionMigrationSpec, StorageVersionMigrationStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

macro_rules! stable_kind {
    ($(#[$doc:meta])* $name:ident, $group:literal, $plural:literal, $scope:ident, { $($field:ident: $type:ty),* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default)]
        pub struct $name {
            /// Its metadata.
            pub metadata: ObjectMeta,
            $(#[doc = concat!("Its ", stringify!($field), ".")] pub $field: $type,)*
        }

        impl k8s_openapi::Resource for $name {
            const API_VERSION: &'static str = concat!($group, "/v1");
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($name);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl k8s_openapi::Metadata for $name {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                map.serialize_entry("apiVersion", k8s_openapi::api_version(self))?;
                map.serialize_entry("kind", k8s_openapi::kind(self))?;
                map.serialize_entry("metadata", &self.metadata)?;
                $(map.serialize_entry(stringify!($field), &self.$field)?;)*
                map.end()
            }
        }
    };
}

stable_kind! {
    /// The trust anchors of a signer.
    ClusterTrustBundle, "certificates.k8s.io", "clustertrustbundles", ClusterResourceScope,
    { spec: ClusterTrustBundleSpec }
}

stable_kind! {
    /// A pod's request for a certificate. It has only the metadata, so it must not be written.
    PodCertificateRequest, "certificates.k8s.io", "podcertificaterequests", NamespaceResourceScope, {}
}

stable_kind! {
    /// A request to write all objects of a resource again.
    StorageVersionMigration, "storagemigration.k8s.io", "storageversionmigrations", ClusterResourceScope,
    { spec: StorageVersionMigrationSpec, status: StorageVersionMigrationStatus }
}

stable_kind! {
    /// A taint for all devices that a selector matches.
    DeviceTaintRule, "resource.k8s.io", "devicetaintrules", ClusterResourceScope,
    { spec: DeviceTaintRuleSpec, status: DeviceTaintRuleStatus }
}

/// The spec of a [`DeviceTaintRule`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceTaintRuleSpec {
    /// Without one, the rule selects no device; an empty one selects all.
    pub device_selector: Option<DeviceTaintSelector>,
    /// The taint.
    pub taint: DeviceTaint,
}

impl DeviceTaintRule {
    /// Whether the rule taints a device.
    pub fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        self.spec.device_selector.as_ref().is_some_and(|selector| {
            [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)]
                .into_iter()
                .all(|(wanted, name)| wanted.as_deref().is_none_or(|wanted| wanted == name))
        })
    }

    /// Whether its effect is `NoExecute`.
    pub fn evicts(&self) -> bool {
        self.spec.taint.effect == "NoExecute"
    }
}
