//! kube-rs's `Api`, with names that cannot change a request's URL.
//!
//! kube-rs puts names and namespaces into the path as they are. Many come from fields that no validation restricts, such
//! as a claim's `dataSource.name`, so a `?` or `/` in one would select another request.

use std::fmt::Debug;
use std::ops::Deref;

use isopod_api::names::url_segment;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::core::{DynamicResourceScope, PartialObjectMeta};
use kube::{Client, Resource, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The objects of one resource. The methods that take no name are those of [`kube::Api`].
#[derive(Clone, Debug)]
pub struct Api<K>(kube::Api<K>);

impl<K> Deref for Api<K> {
    type Target = kube::Api<K>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K: Resource> Api<K> {
    /// A cluster-scoped resource, or a namespaced one in all namespaces.
    pub fn all(client: Client) -> Self
    where
        K::DynamicType: Default,
    {
        Self(kube::Api::all(client))
    }

    /// As [`Self::all`], for a resource that is known at run time.
    pub fn all_with(client: Client, resource: &K::DynamicType) -> Self {
        Self(kube::Api::all_with(client, resource))
    }

    /// A resource in one namespace.
    pub fn namespaced(client: Client, namespace: &str) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Self(kube::Api::namespaced(client, &url_segment(namespace)))
    }

    /// As [`Self::namespaced`], for a resource that is known at run time.
    pub fn namespaced_with(client: Client, namespace: &str, resource: &K::DynamicType) -> Self
    where
        K: Resource<Scope = DynamicResourceScope>,
    {
        Self(kube::Api::namespaced_with(client, &url_segment(namespace), resource))
    }

    /// Its client.
    pub fn into_client(self) -> Client {
        self.0.into_client()
    }
}

impl<K: Resource + Clone + DeserializeOwned + Debug> Api<K> {
    /// Gets an object.
    pub async fn get(&self, name: &str) -> Result<K> {
        self.0.get(&url_segment(name)).await
    }

    /// Gets an object, unless it does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        self.0.get_opt(&url_segment(name)).await
    }

    /// Gets an object's metadata.
    pub async fn get_metadata(&self, name: &str) -> Result<PartialObjectMeta<K>> {
        self.0.get_metadata(&url_segment(name)).await
    }

    /// Gets an object through its `status` subresource.
    pub async fn get_status(&self, name: &str) -> Result<K> {
        self.0.get_status(&url_segment(name)).await
    }

    /// Deletes an object. Returns it if the server does.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<Option<K>> {
        Ok(self.0.delete(&url_segment(name), params).await?.left())
    }

    /// Replaces an object.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K>
    where
        K: Serialize,
    {
        self.0.replace(&url_segment(name), params, object).await
    }

    /// Replaces an object's status.
    pub async fn replace_status(&self, name: &str, params: &PostParams, object: &K) -> Result<K>
    where
        K: Serialize,
    {
        self.0.replace_status(&url_segment(name), params, object).await
    }

    /// Patches an object.
    pub async fn patch<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.0.patch(&url_segment(name), params, patch).await
    }

    /// Patches an object, and returns its metadata.
    pub async fn patch_metadata<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<PartialObjectMeta<K>> {
        self.0.patch_metadata(&url_segment(name), params, patch).await
    }

    /// Patches an object's status.
    pub async fn patch_status<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.0.patch_status(&url_segment(name), params, patch).await
    }

    /// Patches a subresource.
    pub async fn patch_subresource<P: Serialize + Debug>(
        &self,
        subresource: &str,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.0.patch_subresource(subresource, &url_segment(name), params, patch).await
    }
}

impl Api<ServiceAccount> {
    /// Requests a token of an account.
    pub async fn create_token_request(
        &self,
        name: &str,
        params: &PostParams,
        request: &TokenRequest,
    ) -> Result<TokenRequest> {
        self.0.create_token_request(&url_segment(name), params, request).await
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use k8s_openapi::api::core::v1::Secret;
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn a_name_stays_one_segment_of_the_path() {
        let echo = tower::service_fn(async |request: Request<Body>| {
            let secret = isopod_api::json!({"type": request.uri().to_string()});
            Ok::<_, Infallible>(Response::new(Body::from(secret.to_json())))
        });
        let secrets = Api::<Secret>::namespaced(Client::new(echo, ""), "a/b");
        let uri = secrets.get("?watch=true").await.unwrap().type_.unwrap();
        assert_eq!(uri, "/api/v1/namespaces/a%252Fb/secrets/%3Fwatch%3Dtrue");
    }
}
