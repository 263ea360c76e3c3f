//! Informers for the kinds that several components use, compiled once: see [`isopod_precompiled_serde`].

use kube::Resource;
use serde::de::DeserializeOwned;

use crate::Informers;

fn mention<K>(informers: &Informers)
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Send + Sync + 'static,
{
    drop(informers.get::<K>().store().list());
}

#[doc(hidden)]
pub static MENTIONED: &[fn(&Informers)] = isopod_precompiled_serde::mention_each!(mention);
