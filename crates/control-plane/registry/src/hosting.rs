//! `kube-public/local-registry-hosting` (KEP-1755), by which Tilt and Skaffold find the registry.

use isopod_client::Api;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{DeleteParams, ObjectMeta, PostParams};

use crate::Address;

const NAME: &str = "local-registry-hosting";
const KEY: &str = "localRegistryHosting.v1";
/// The label of a ConfigMap that a server created. Any other belongs to the administrator, and is left alone.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "isopod");

/// Writes the ConfigMap, or removes it for `None`.
///
/// # Errors
/// A request fails.
pub async fn publish_hosting(client: kube::Client, address: Option<&Address>) -> Result<(), kube::Error> {
    let maps = Api::<ConfigMap>::namespaced(client, "kube-public");
    let found = maps.get_opt(NAME).await?;
    let data = address.map(|address| [(KEY.to_owned(), format!("host: \"{address}\"\n"))].into());
    match found {
        Some(map) if map.labels().get(MANAGED_BY.0).is_none_or(|manager| manager != MANAGED_BY.1) => {}
        Some(_) if data.is_none() => drop(maps.delete(NAME, &DeleteParams::default()).await?),
        Some(map) if map.data != data => {
            drop(maps.replace(NAME, &PostParams::default(), &ConfigMap { data, ..map }).await?)
        }
        None if data.is_some() => {
            let labels = Some([(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned())].into());
            let metadata = ObjectMeta { name: Some(NAME.to_owned()), labels, ..ObjectMeta::default() };
            maps.create(&PostParams::default(), &ConfigMap { metadata, data, ..ConfigMap::default() })
                .await?;
        }
        Some(_) | None => {}
    }
    Ok(())
}
