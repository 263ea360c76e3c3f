//! The informers of the kinds that several parts use, compiled once: see [`isopod_kinds`].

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
pub static MENTIONED: &[fn(&Informers)] = isopod_kinds::mention_each!(mention);
