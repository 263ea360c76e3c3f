//! Writes of objects of any built-in kind.

use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_client::{Api, Client};
use kube::api::{Patch, PatchParams, PostParams};

/// The API for an object, in the namespace that it names.
pub(crate) fn api_of<K: BuiltInKind>(client: &Client, object: &K) -> Api<K> {
    if K::IS_NAMESPACED {
        Api::namespaced(client.clone(), object.namespace())
    } else {
        Api::all(client.clone())
    }
}

/// An empty object that is deleted with its owner, an `O` in the same namespace.
pub(crate) fn dependent<K: BuiltInKind, O: BuiltInKind>(name: &str, owner: &O) -> K {
    let reference = OwnerReference::default()
        .with(OwnerReference::API_VERSION, O::GROUP_VERSION)
        .with(OwnerReference::KIND, O::KIND_NAME)
        .with(OwnerReference::NAME, owner.name())
        .with(OwnerReference::UID, owner.uid());
    let mut object = K::named(owner.namespace(), name);
    object.meta_mut().push(ObjectMeta::OWNER_REFERENCES, reference);
    object
}

/// Creates an object.
pub(crate) async fn create<K: BuiltInKind>(client: &Client, object: &K) -> Result<K, kube::Error> {
    api_of(client, object).create(&PostParams::default(), object).await
}

/// Creates or updates an object by server-side apply.
pub(crate) async fn apply<K: BuiltInKind>(client: &Client, object: &K) -> Result<K, kube::Error> {
    api_of(client, object)
        .patch(object.name(), &PatchParams::apply("isopod").force(), &Patch::Apply(object))
        .await
}
