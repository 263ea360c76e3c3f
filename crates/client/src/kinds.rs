//! The code that reads, writes and watches the kinds that several parts use, compiled once.
//!
//! Generic code is compiled in each crate that uses it, unless one below has it already; that of a pod alone is some
//! hundred kilobytes. This holds among crates that are optimised for size: see CONTRIBUTING.md, "What a build costs".

use k8s_openapi::api::{
    apps, certificates, coordination, core, discovery, networking, policy, resource, storage,
};
use kube::Resource;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Informers;

/// Uses what clients use of a kind.
fn mention<K>(informers: &Informers)
where
    K: Resource<DynamicType = ()> + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    informers.get::<K>().store().list().iter().for_each(|object| drop(serde_json::to_vec(&**object)));
}

/// Nobody calls these, and the linker drops them; what they use stays.
#[doc(hidden)]
pub static MENTIONED: &[fn(&Informers)] = &[
    mention::<apps::v1::Deployment>,
    mention::<apps::v1::ReplicaSet>,
    mention::<apps::v1::StatefulSet>,
    mention::<certificates::v1::CertificateSigningRequest>,
    mention::<coordination::v1::Lease>,
    mention::<core::v1::ConfigMap>,
    mention::<core::v1::Namespace>,
    mention::<core::v1::Node>,
    mention::<core::v1::PersistentVolume>,
    mention::<core::v1::PersistentVolumeClaim>,
    mention::<core::v1::Pod>,
    mention::<core::v1::ReplicationController>,
    mention::<core::v1::Secret>,
    mention::<core::v1::Service>,
    mention::<core::v1::ServiceAccount>,
    mention::<discovery::v1::EndpointSlice>,
    mention::<networking::v1::NetworkPolicy>,
    mention::<policy::v1::PodDisruptionBudget>,
    mention::<resource::v1::ResourceClaim>,
    mention::<resource::v1::ResourceSlice>,
    mention::<storage::v1::CSIDriver>,
    mention::<storage::v1::CSINode>,
    mention::<storage::v1::StorageClass>,
    mention::<storage::v1::VolumeAttachment>,
];
