//! Requests for the objects of one resource, with the parameters of kube-rs.
//!
//! kube-rs's own `Api` takes no views, and puts names and namespaces into the path as they are. Many come from fields that
//! no validation restricts, such as a claim's `dataSource.name`, so a `?` or `/` in one would select another request.

use std::marker::PhantomData;

use isopod_api::Value;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::names::url_segment;
use isopod_api::view::authentication::TokenRequest;
use isopod_api::view::core::ServiceAccount;
use isopod_api::view::meta::{ListMeta, PartialObjectMetadata};
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, Request};
use kube::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::Client;
use crate::api_error::has_code;
use crate::list_watch::read;
use crate::write::{self, Reply};

type Built = std::result::Result<http::Request<Vec<u8>>, kube::core::request::Error>;

/// The objects of one resource.
pub struct Api<K> {
    client: Client,
    collection: Request,
    kind: PhantomData<fn() -> K>,
}

/// A page of a list.
#[derive(Debug)]
pub struct ObjectList<K> {
    /// The resource version and the continue token.
    pub metadata: ListMeta,
    /// The objects.
    pub items: Vec<K>,
}

impl<K> IntoIterator for ObjectList<K> {
    type Item = K;
    type IntoIter = std::vec::IntoIter<K>;

    fn into_iter(self) -> Self::IntoIter {
        self.items.into_iter()
    }
}

/// The path of a collection, in one namespace or in all.
pub(crate) fn collection_path(api_version: &str, plural: &str, namespace: Option<&str>) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let scope = namespace.map(|namespace| format!("namespaces/{}/", url_segment(namespace)));
    format!("/{root}/{api_version}/{}{plural}", scope.unwrap_or_default())
}

/// The path of a kind's collection, in one namespace or in all.
pub(crate) fn path_of<K: BuiltInKind>(namespace: Option<&str>) -> String {
    collection_path(K::GROUP_VERSION, K::PLURAL, namespace)
}

/// Sends a request, and returns the body of the response. It is the same code for all kinds.
async fn send(client: &Client, request: Built) -> Result<String> {
    client.request_text(request.map_err(Error::BuildRequest)?).await
}

fn body(object: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(object).map_err(Error::SerdeError)
}

fn page<K: ApiObject>(text: &str) -> serde_json::Result<ObjectList<K>> {
    #[derive(Deserialize)]
    struct Page<'t> {
        #[serde(default)]
        metadata: ListMeta,
        #[serde(borrow, default)]
        items: Option<Vec<&'t serde_json::value::RawValue>>,
    }
    let Page { metadata, items } = serde_json::from_str(text)?;
    let items =
        items.into_iter().flatten().map(|item| read(item.get())).collect::<serde_json::Result<_>>()?;
    Ok(ObjectList { metadata, items })
}

impl<K> Clone for Api<K> {
    fn clone(&self) -> Self {
        Self::at(self.client.clone(), self.collection.url_path.clone())
    }
}

impl<K> std::fmt::Debug for Api<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Api({})", self.resource_url())
    }
}

impl<K> Api<K> {
    fn at(client: Client, path: String) -> Self {
        Self { client, collection: Request::new(path), kind: PhantomData }
    }

    /// As [`Self::all`], for a resource that is known at run time.
    pub fn all_with(client: Client, resource: &ApiResource) -> Self {
        Self::at(client, collection_path(&resource.api_version, &resource.plural, None))
    }

    /// As [`Self::namespaced`], for a resource that is known at run time.
    pub fn namespaced_with(client: Client, namespace: &str, resource: &ApiResource) -> Self {
        Self::at(client, collection_path(&resource.api_version, &resource.plural, Some(namespace)))
    }

    /// The path of the collection.
    pub fn resource_url(&self) -> &str {
        &self.collection.url_path
    }

    /// Its client.
    pub fn into_client(self) -> Client {
        self.client
    }
}

impl<K: BuiltInKind> Api<K> {
    /// A cluster-scoped resource, or a namespaced one in all namespaces.
    pub fn all(client: Client) -> Self {
        Self::at(client, path_of::<K>(None))
    }

    /// A resource in one namespace.
    pub fn namespaced(client: Client, namespace: &str) -> Self {
        Self::at(client, path_of::<K>(Some(namespace)))
    }
}

impl<K: ApiObject> Api<K> {
    async fn object<T: ApiObject>(&self, request: Built) -> Result<T> {
        read(&send(&self.client, request).await?).map_err(Error::SerdeError)
    }

    /// Sends a write whose body may be `object`, and returns the object as the write has left it.
    async fn result(&self, request: Built, object: Option<&K>) -> Result<K> {
        let object = object.map(|object| object.json().clone());
        match write::send(&self.client, request.map_err(Error::BuildRequest)?, object).await? {
            Reply::Shared(value) => Ok(K::from_json(value)),
            Reply::Text(text) => read(&text).map_err(Error::SerdeError),
        }
    }

    /// Gets an object.
    pub async fn get(&self, name: &str) -> Result<K> {
        self.object(self.collection.get(&url_segment(name), &GetParams::default())).await
    }

    /// Gets an object, unless it does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        match self.get(name).await {
            Err(error) if has_code(&error, 404) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Gets an object's metadata.
    pub async fn get_metadata(&self, name: &str) -> Result<PartialObjectMetadata> {
        self.object(self.collection.get_metadata(&url_segment(name), &GetParams::default())).await
    }

    /// Gets an object through its `status` subresource.
    pub async fn get_status(&self, name: &str) -> Result<K> {
        self.object(self.collection.get_subresource("status", &url_segment(name))).await
    }

    /// Lists objects.
    pub async fn list(&self, params: &ListParams) -> Result<ObjectList<K>> {
        page(&send(&self.client, self.collection.list(params)).await?).map_err(Error::SerdeError)
    }

    /// Lists the metadata of objects.
    pub async fn list_metadata(&self, params: &ListParams) -> Result<ObjectList<PartialObjectMetadata>> {
        page(&send(&self.client, self.collection.list_metadata(params)).await?).map_err(Error::SerdeError)
    }

    /// Creates an object.
    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K> {
        self.result(self.collection.create(params, Vec::new()), Some(object)).await
    }

    /// Posts to a subresource, such as `eviction`, and returns the response.
    pub async fn create_subresource(
        &self,
        subresource: &str,
        name: &str,
        params: &PostParams,
        object: &impl Serialize,
    ) -> Result<Value> {
        let request =
            self.collection.create_subresource(subresource, &url_segment(name), params, body(object)?);
        send(&self.client, request).await?.parse().map_err(Error::SerdeError)
    }

    /// Deletes an object. Returns it if the server does.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<Option<K>> {
        let text = send(&self.client, self.collection.delete(&url_segment(name), params)).await?;
        let is_status = isopod_api::codec::outline::field(&text, "kind") == Some("\"Status\"");
        (!is_status).then(|| read(&text)).transpose().map_err(Error::SerdeError)
    }

    /// Deletes the objects that a list would return.
    pub async fn delete_collection(&self, params: &DeleteParams, selection: &ListParams) -> Result<()> {
        send(&self.client, self.collection.delete_collection(params, selection)).await.map(drop)
    }

    /// Replaces an object.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.result(self.collection.replace(&url_segment(name), params, Vec::new()), Some(object)).await
    }

    /// Replaces an object's status.
    pub async fn replace_status(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.result(
            self.collection.replace_subresource("status", &url_segment(name), params, Vec::new()),
            Some(object),
        )
        .await
    }

    /// Patches an object.
    pub async fn patch<P: Serialize>(&self, name: &str, params: &PatchParams, patch: &Patch<P>) -> Result<K> {
        self.result(self.collection.patch(&url_segment(name), params, patch), None).await
    }

    /// Patches an object, and returns its metadata.
    pub async fn patch_metadata<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<PartialObjectMetadata> {
        self.object(self.collection.patch_metadata(&url_segment(name), params, patch)).await
    }

    /// Patches an object's status.
    pub async fn patch_status<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.patch_subresource("status", name, params, patch).await
    }

    /// Patches a subresource.
    pub async fn patch_subresource<P: Serialize>(
        &self,
        subresource: &str,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.result(self.collection.patch_subresource(subresource, &url_segment(name), params, patch), None)
            .await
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
        Ok(self.create_subresource("token", name, params, request).await?.view::<TokenRequest>().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use isopod_api::view::core::Secret;
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn a_name_stays_one_segment_of_the_path() {
        let echo = tower::service_fn(async |request: Request<Body>| {
            let secret = isopod_api::json!({"type": request.uri().to_string()});
            Ok::<_, Infallible>(Response::new(Body::from(secret.to_json())))
        });
        let secrets = Api::<Secret>::namespaced(Client::new(echo, ""), "a/b");
        let secret = secrets.get("?watch=true").await.unwrap();
        assert_eq!(secret.type_(), "/api/v1/namespaces/a%252Fb/secrets/%3Fwatch%3Dtrue");
    }
}
