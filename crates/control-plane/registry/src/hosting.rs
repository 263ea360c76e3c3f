//! `kube-public/local-registry-hosting` (KEP-1755), by which Tilt and Skaffold find the registry.

use isopod_api::kind::BuiltInKind;
use isopod_api::view::core::ConfigMap;
use isopod_api::view::{Str, StringMap, View};
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};

use crate::Address;

const NAME: &str = "local-registry-hosting";
const KEY: &str = "localRegistryHosting.v1";
/// The label of a ConfigMap that a server created. Any other belongs to the administrator, and is left alone.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "isopod");
/// The manager of the one that `isopod cluster create --from` wrote, which servers leave alone too.
const COPY_MANAGER: &str = "isopod-cluster-create";

/// Corrects the ConfigMap in a copy of a local cluster. The copy's nodes keep the registry's address, while the host may
/// reach it on another port, and the original on the former one.
///
/// # Errors
/// A request fails.
pub async fn publish_hosting_of_copy(
    client: Client,
    registry: Option<(&Address, u16)>,
) -> Result<(), kube::Error> {
    let maps = Api::<ConfigMap>::namespaced(client, "kube-public");
    let is_own = |map: &ConfigMap| {
        map.metadata()
            .labels()
            .get(MANAGED_BY.0)
            .is_some_and(|manager| [MANAGED_BY.1, COPY_MANAGER].contains(&manager))
    };
    if !maps.get_opt(NAME).await?.is_some_and(|map| is_own(&map)) {
        return Ok(());
    }
    let (manager, text) = match registry {
        // The server may have deleted it first.
        None => {
            return maps
                .delete(NAME, &DeleteParams::default())
                .await
                .map(drop)
                .or_else(|error| if has_code(&error, 404) { Ok(()) } else { Err(error) });
        }
        Some((address, host_port)) if host_port == address.port => {
            (MANAGED_BY.1, format!("host: \"{address}\"\n"))
        }
        Some((address, host_port)) => {
            let mut host = address.clone();
            host.port = host_port;
            (COPY_MANAGER, format!("host: \"{host}\"\nhostFromContainerRuntime: \"{address}\"\n"))
        }
    };
    let patch = serde_json::json!({"metadata": {"labels": {MANAGED_BY.0: manager}}, "data": {KEY: text}});
    maps.patch(NAME, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
}

/// Writes the ConfigMap, or removes it for `None`.
///
/// # Errors
/// A request fails.
pub async fn publish_hosting(client: Client, address: Option<&Address>) -> Result<(), kube::Error> {
    let maps = Api::<ConfigMap>::namespaced(client, "kube-public");
    let found = maps.get_opt(NAME).await?;
    let data = address.map(|address| StringMap::<Str>::from_iter([(KEY, format!("host: \"{address}\"\n"))]));
    match found {
        Some(map) if map.metadata().labels().get(MANAGED_BY.0) != Some(MANAGED_BY.1) => {}
        Some(_) if data.is_none() => drop(maps.delete(NAME, &DeleteParams::default()).await?),
        Some(map) if map.data().if_set() != data.as_ref() => {
            drop(maps.replace(NAME, &PostParams::default(), &map.with(ConfigMap::DATA, data)).await?)
        }
        None if data.is_some() => {
            let mut map = ConfigMap::named("", NAME).with(ConfigMap::DATA, data);
            map.metadata_mut().labels_mut().insert(MANAGED_BY.0, MANAGED_BY.1);
            maps.create(&PostParams::default(), &map).await?;
        }
        Some(_) | None => {}
    }
    Ok(())
}
