//! Untyped JSON access to objects of any kind, for operations too small to justify a type for each.

use isopod_api::Value;
use kube::Api;
use kube::api::PostParams;
use kube::core::DynamicObject;
use kube::discovery::ApiResource;

/// The API of a kind, in `namespace` or across all namespaces.
pub(crate) fn api(
    client: &kube::Client,
    api_version: &str,
    kind: &str,
    namespace: Option<&str>,
) -> Api<DynamicObject> {
    let (group, version) = isopod_api::object::split_api_version(api_version);
    let resource = ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: api_version.to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        kind: kind.to_owned(),
    };
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

/// Creates an object, in the namespace that it names.
pub(crate) async fn create(client: &kube::Client, object: &Value) -> Result<DynamicObject, kube::Error> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let api = api(
        client,
        &text(&object["apiVersion"]),
        &text(&object["kind"]),
        object["metadata"]["namespace"].as_str(),
    );
    let object = isopod_api::object::typed(object).map_err(kube::Error::SerdeError)?;
    api.create(&PostParams::default(), &object).await
}
