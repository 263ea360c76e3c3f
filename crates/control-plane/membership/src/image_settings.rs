//! The keys of the node settings that say where nodes get images.
//!
//! They are patched and not applied, since only one server has the registry and the others must not remove its keys.

use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::ConfigMap;
use isopod_client::{Api, Client};
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};
use crate::node_settings::{NAME, NAMESPACE, NodeSettings};

/// How often a new cluster's ConfigMap is looked for, which the same server is about to write.
const POLL: Duration = Duration::from_millis(20);
/// Keeps the ConfigMap small if the registry's address changes often.
const ALIASES_MAX: usize = 64;

/// A ConfigMap has only strings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ImageSettings {
    /// The address of the built-in registry, as image names have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// Its other addresses, separated by commas: those that it had earlier, and its server's other names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_aliases: Option<String>,
    /// The name of the server that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_server: Option<String>,
    /// The URL of that server's API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_url: Option<String>,
    /// `true` if nodes take layers from each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_images: Option<String>,
}

impl ImageSettings {
    /// The registry's other addresses.
    pub fn aliases(&self) -> impl Iterator<Item = &str> {
        self.registry_aliases.iter().flat_map(|aliases| aliases.split(','))
    }

    /// What the cluster has after `server` has published these. Among several servers, the registry stays with its own.
    ///
    /// Workloads name their images by the registry's address, so an address that is given up becomes an alias.
    #[must_use]
    pub fn over(&self, known: &Self, server: &str, is_clustered: bool) -> Self {
        if is_clustered && known.registry_server.as_ref().is_some_and(|owner| owner != server) {
            return Self { share_images: self.share_images.clone(), ..known.clone() };
        }
        let mut aliases = Vec::new();
        for alias in self.aliases().chain(known.registry.as_deref()).chain(known.aliases()) {
            if self.registry.as_deref() != Some(alias) && !aliases.contains(&alias) {
                aliases.push(alias);
            }
        }
        aliases.truncate(ALIASES_MAX);
        Self { registry_aliases: (!aliases.is_empty()).then(|| aliases.join(",")), ..self.clone() }
    }

    /// Publishes the settings of `server`. Returns those of the cluster, before and after.
    ///
    /// # Errors
    /// A request fails, or another server was faster.
    pub fn publish<'a>(
        &'a self,
        client: Client,
        server: &'a str,
        is_clustered: bool,
    ) -> BoxFuture<'a, Result<[Self; 2], Error>> {
        Box::pin(async move {
            let maps = Api::<ConfigMap>::namespaced(client, NAMESPACE);
            let map = loop {
                match maps.get_opt(NAME).await.context("failed to get the node settings")? {
                    Some(map) => break map,
                    None if *self == Self::default() => return Ok(Default::default()),
                    None => tokio::time::sleep(POLL).await,
                }
            };
            let known = NodeSettings::read(&map)?.images;
            let new = self.over(&known, server, is_clustered);
            if new != known {
                let data = json!({"registry": new.registry, "registry-aliases": new.registry_aliases,
                    "registry-server": new.registry_server, "registry-url": new.registry_url,
                    "share-images": new.share_images});
                let patch = json!({"metadata": {"resourceVersion": map.resource_version()}, "data": data});
                maps.patch(NAME, &PatchParams::default(), &Patch::Merge(patch))
                    .await
                    .context("failed to update the node settings")?;
            }
            Ok([known, new])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_stays_with_its_server_unless_that_is_the_only_one() {
        let of =
            |server: &str| ImageSettings { registry_server: Some(server.into()), ..ImageSettings::default() };
        let none = ImageSettings::default();
        for (own, server, is_clustered, want) in [
            (of("b"), "b", true, of("a")),
            (none.clone(), "b", true, of("a")),
            (none.clone(), "a", true, none),
            (of("b"), "b", false, of("b")),
        ] {
            assert_eq!(own.over(&of("a"), server, is_clustered), want);
        }
    }

    #[test]
    fn an_address_that_the_registry_gives_up_becomes_an_alias() {
        let mut known = ImageSettings::default();
        for (address, names, aliases) in [
            (Some("a:1"), None, None),
            (Some("a:1"), None, None),
            (Some("b:2"), Some("c:2"), Some("c:2,a:1")),
            // The registry is off while it moves to another server.
            (None, None, Some("b:2,c:2,a:1")),
            (Some("a:1"), None, Some("b:2,c:2")),
        ] {
            let own = ImageSettings {
                registry: address.map(Into::into),
                registry_aliases: names.map(Into::into),
                ..ImageSettings::default()
            };
            known = own.over(&known, "server", false);
            assert_eq!((known.registry.as_deref(), known.registry_aliases.as_deref()), (address, aliases));
            assert_eq!(own.over(&known, "server", false), known, "a restart changes nothing");
        }
    }
}
