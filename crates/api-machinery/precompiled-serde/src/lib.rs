//! Compiles the serde code of widely used Kubernetes kinds once.
//!
//! Generic code is instantiated in every crate that uses it, unless a dependency already has the instance; for Pod
//! alone that is several hundred kilobytes. Instances are shared among crates optimized for size (see CONTRIBUTING.md).
//! Such a crate only needs to reference this one, for example with `use isopod_precompiled_serde as _`.

#![warn(missing_docs)]

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A generic function for each of those kinds. Nobody calls them, and the linker drops them; what they use stays.
#[macro_export]
macro_rules! mention_each {
    ($mention:ident) => {
        &[
            $mention::<k8s_openapi::api::apps::v1::Deployment>,
            $mention::<k8s_openapi::api::apps::v1::ReplicaSet>,
            $mention::<k8s_openapi::api::apps::v1::StatefulSet>,
            $mention::<k8s_openapi::api::certificates::v1::CertificateSigningRequest>,
            $mention::<k8s_openapi::api::coordination::v1::Lease>,
            $mention::<k8s_openapi::api::core::v1::ConfigMap>,
            $mention::<k8s_openapi::api::core::v1::Namespace>,
            $mention::<k8s_openapi::api::core::v1::Node>,
            $mention::<k8s_openapi::api::core::v1::PersistentVolume>,
            $mention::<k8s_openapi::api::core::v1::PersistentVolumeClaim>,
            $mention::<k8s_openapi::api::core::v1::Pod>,
            $mention::<k8s_openapi::api::core::v1::ReplicationController>,
            $mention::<k8s_openapi::api::core::v1::Secret>,
            $mention::<k8s_openapi::api::core::v1::Service>,
            $mention::<k8s_openapi::api::core::v1::ServiceAccount>,
            $mention::<k8s_openapi::api::discovery::v1::EndpointSlice>,
            $mention::<k8s_openapi::api::networking::v1::NetworkPolicy>,
            $mention::<k8s_openapi::api::policy::v1::PodDisruptionBudget>,
            $mention::<k8s_openapi::api::resource::v1::ResourceClaim>,
            $mention::<k8s_openapi::api::resource::v1::ResourceSlice>,
            $mention::<k8s_openapi::api::storage::v1::CSIDriver>,
            $mention::<k8s_openapi::api::storage::v1::CSINode>,
            $mention::<k8s_openapi::api::storage::v1::StorageClass>,
            $mention::<k8s_openapi::api::storage::v1::VolumeAttachment>,
        ]
    };
}

fn mention<K: Serialize + DeserializeOwned>(text: &str) -> Option<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_str::<K>(text).ok()?).ok()
}

#[doc(hidden)]
pub static MENTIONED: &[Mention] = mention_each!(mention);

type Mention = fn(&str) -> Option<Vec<u8>>;
