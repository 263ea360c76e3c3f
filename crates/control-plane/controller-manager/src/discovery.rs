//! API discovery: the resources that the API server currently serves.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_controller_manager_core::plan::Resource;
use kube::core::ApiResource;
use kube::core::discovery::v2::{APIGroupDiscovery, APIGroupDiscoveryList};
use parking_lot::Mutex;
use tracing::debug;

/// A served resource.
#[derive(Clone, Debug)]
pub(crate) struct ServedResource {
    pub(crate) resource: Resource,
    pub(crate) kind: String,
    pub(crate) namespaced: bool,
    pub(crate) verbs: Vec<String>,
    /// It has a `scale` subresource.
    pub(crate) scalable: bool,
}

impl ServedResource {
    pub(crate) fn api_version(&self) -> String {
        if self.resource.group.is_empty() {
            self.resource.version.clone()
        } else {
            format!("{}/{}", self.resource.group, self.resource.version)
        }
    }
    pub(crate) fn api_resource(&self) -> ApiResource {
        ApiResource {
            group: self.resource.group.clone(),
            version: self.resource.version.clone(),
            api_version: self.api_version(),
            kind: self.kind.clone(),
            plural: self.resource.plural.clone(),
        }
    }
    pub(crate) fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|have| have == verb)
    }
}

/// Every resource in its preferred version, and the groups whose discovery failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiscoveryResult {
    pub(crate) resources: Vec<ServedResource>,
    /// One message for each group version whose discovery failed.
    pub(crate) failures: Vec<String>,
    /// The group and version of each failure.
    failed: BTreeSet<(String, String)>,
}

impl DiscoveryResult {
    /// Whether discovery of any version of a group failed.
    pub(crate) fn has_failed(&self, group: &str) -> bool {
        self.failed.iter().any(|(failed, _)| failed == group)
    }

    /// Whether discovery of the resource's group version failed, so that it may exist without being listed.
    pub(crate) fn is_unknown(&self, resource: &Resource) -> bool {
        self.failed.contains(&(resource.group.clone(), resource.version.clone()))
    }
}

/// Maps kinds to resources, caching the discovery result until a lookup misses.
#[derive(Default)]
pub(crate) struct Mapper(Mutex<Arc<Vec<ServedResource>>>);

impl Mapper {
    /// The preferred resource of a kind. An unknown kind repeats discovery.
    pub(crate) async fn find(
        &self,
        client: &isopod_client::Client,
        group: &str,
        kind: &str,
    ) -> Result<Option<ServedResource>, kube::Error> {
        let find = |all: &[ServedResource]| {
            all.iter().find(|one| one.kind == kind && one.resource.group == group).cloned()
        };
        let known = self.0.lock().clone();
        if let Some(found) = find(&known) {
            return Ok(Some(found));
        }
        let served = discover(client).await?.resources;
        let found = find(&served);
        *self.0.lock() = Arc::new(served);
        Ok(found)
    }

    /// Forgets the result, after a request that was built from it failed.
    pub(crate) fn reset(&self) {
        *self.0.lock() = Arc::default();
    }
}

/// Uses aggregated discovery, or legacy discovery where that is not served.
pub(crate) async fn discover(client: &isopod_client::Client) -> Result<DiscoveryResult, kube::Error> {
    match aggregated(client).await {
        Ok(found) if !found.resources.is_empty() => Ok(found),
        Ok(_) => legacy(client).await,
        Err(error @ kube::Error::Service(_)) => Err(error),
        Err(error) => {
            debug!(%error, "failed to get aggregated discovery");
            legacy(client).await
        }
    }
}

async fn aggregated(client: &isopod_client::Client) -> Result<DiscoveryResult, kube::Error> {
    let (core, groups) =
        tokio::try_join!(client.list_core_api_versions_aggregated(), client.list_api_groups_aggregated())?;
    let mut found = DiscoveryResult::default();
    for APIGroupDiscoveryList { items, .. } in [core, groups] {
        for group in items {
            add_group(&mut found, group);
        }
    }
    Ok(found)
}

fn add_group(found: &mut DiscoveryResult, group: APIGroupDiscovery) {
    let name = group.metadata.and_then(|meta| meta.name).unwrap_or_default();
    let mut seen = BTreeSet::new();
    for version in group.versions {
        let number = version.version.unwrap_or_default();
        if version.freshness.as_deref() == Some("Stale") {
            found.failures.push(format!("{name}/{number}: stale GroupVersion discovery: {name}/{number}"));
            found.failed.insert((name.clone(), number));
            continue;
        }
        for resource in version.resources {
            let plural = resource.resource.unwrap_or_default();
            let kind = resource.response_kind.and_then(|kind| kind.kind).unwrap_or_default();
            if plural.is_empty() || kind.is_empty() || !seen.insert(plural.clone()) {
                continue;
            }
            found.resources.push(ServedResource {
                resource: Resource { group: name.clone(), version: number.clone(), plural },
                kind,
                namespaced: resource.scope.as_deref() == Some("Namespaced"),
                scalable: resource.subresources.iter().any(|sub| sub.subresource.as_deref() == Some("scale")),
                verbs: resource.verbs,
            });
        }
    }
}

async fn legacy(client: &isopod_client::Client) -> Result<DiscoveryResult, kube::Error> {
    let discovery = kube::Discovery::new(client.clone().into()).run().await?;
    let mut found = DiscoveryResult::default();
    for group in discovery.groups() {
        let mut seen = BTreeSet::new();
        let preferred = group.preferred_version_or_latest();
        let rest = group.versions().filter(|version| *version != preferred);
        for version in std::iter::once(preferred).chain(rest) {
            for (resource, capabilities) in group.versioned_resources(version) {
                if seen.insert(resource.plural.clone()) {
                    found.resources.push(ServedResource {
                        resource: Resource {
                            group: resource.group,
                            version: resource.version,
                            plural: resource.plural,
                        },
                        kind: resource.kind,
                        namespaced: capabilities.scope == kube::discovery::Scope::Namespaced,
                        scalable: capabilities.subresources.iter().any(|(sub, _)| sub.plural == "scale"),
                        verbs: capabilities.operations,
                    });
                }
            }
        }
    }
    Ok(found)
}
