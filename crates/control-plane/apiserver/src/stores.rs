//! The stores of an API server, and which resource is in which: upstream's `--etcd-servers-overrides`.
//!
//! Each store has its own revisions, watch, leases and compaction, so resourceVersions of different resources cannot be
//! compared. Code that reads or writes objects takes store and feed from the resource's `Stored`.

use std::sync::Arc;

use isopod_api::facts;
use isopod_kv::Store;

use crate::cache::Feed;

/// Stands for all resources of a group.
const ALL_RESOURCES: &str = "*";
/// Upstream serves these groups from embedded servers, whose storage takes no overrides.
const FIXED_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];
/// Upstream's name in the core group for the keys by which API servers announce their addresses.
pub(crate) const SERVER_ADDRESSES: &str = "apiServerIPInfo";

/// Puts a built-in resource in another store than the default one.
#[derive(Clone)]
pub struct StoreOverride {
    /// The API group; empty for the core group, which also holds the Events of `events.k8s.io`.
    pub group: String,
    /// The plural, or `*` for the resources of the group that have no override of their own.
    pub resource: String,
    /// The store. Overrides with the same `Arc` share one watch and one health check.
    pub store: Arc<dyn Store>,
}

impl std::fmt::Debug for StoreOverride {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoreOverride({}/{})", self.group, self.resource)
    }
}

impl StoreOverride {
    /// Whether it names something that can be moved. Upstream accepts any name.
    fn has_effect(&self) -> bool {
        let is_named = |group: &str, resource: &str| {
            self.group == group && [resource, ALL_RESOURCES].contains(&self.resource.as_str())
        };
        let mut built_in = facts::builtin().resources().iter();
        !FIXED_GROUPS.contains(&self.group.as_str())
            && (is_named("", SERVER_ADDRESSES)
                || built_in.any(|facts| is_named(&facts.storage_group, &facts.plural)))
    }
}

/// A resource, or all of a group, and the feed of its store.
#[derive(Debug)]
struct Route {
    group: String,
    resource: String,
    feed: Arc<Feed>,
}

/// All stores, each represented by its feed.
#[derive(Debug)]
pub struct Stores {
    /// The default store, then the others in the order of their first override.
    feeds: Vec<Arc<Feed>>,
    routes: Vec<Route>,
}

impl Stores {
    /// Creates a feed of the keys under `prefix`, which has no slashes, for each distinct store.
    pub(crate) fn new(default: Arc<dyn Store>, overrides: &[StoreOverride], prefix: &str) -> Stores {
        // Named as in upstream's metrics and component statuses.
        let feed = |store, at: usize| Arc::new(Feed::new(format!("etcd-{at}"), store, format!("/{prefix}/")));
        let (mut feeds, mut routes) = (vec![feed(default, 0)], Vec::new());
        for one in overrides {
            let known = feeds.iter().position(|feed| std::ptr::addr_eq(feed.store(), &*one.store));
            let at = known.unwrap_or(feeds.len());
            if known.is_none() {
                feeds.push(feed(Arc::clone(&one.store), at));
            }
            let (group, resource) = (one.group.clone(), one.resource.clone());
            if one.has_effect() {
                routes.push(Route { group, resource, feed: Arc::clone(&feeds[at]) });
            } else {
                tracing::warn!(
                    group,
                    resource,
                    "etcd override has no effect: it names no built-in resource that can be stored separately"
                );
            }
        }
        Stores { feeds, routes }
    }

    /// The store that holds custom resources, and whatever has no override.
    pub fn default_feed(&self) -> &Arc<Feed> {
        &self.feeds[0]
    }

    /// All stores, the default one first.
    pub fn all(&self) -> &[Arc<Feed>] {
        &self.feeds
    }

    /// The store of a built-in resource, by its storage group. Of two overrides with one name, the last counts.
    pub(crate) fn of(&self, group: &str, resource: &str) -> &Arc<Feed> {
        let find = |name| self.routes.iter().rfind(|route| route.group == group && route.resource == name);
        find(resource).or_else(|| find(ALL_RESOURCES)).map_or(self.default_feed(), |route| &route.feed)
    }
}

#[cfg(test)]
mod tests {
    use isopod_etcd::storage::SimStorage;
    use isopod_etcd::{Config, open_in};

    use super::*;

    #[tokio::test]
    async fn a_resource_is_in_the_store_of_its_most_specific_and_last_override() {
        let open = |seed| open_in(Arc::new(SimStorage::new(seed)), Config::new("sim")).unwrap();
        let all: [Arc<dyn Store>; 3] = [1, 2, 3].map(|seed| open(seed) as Arc<dyn Store>);
        let overrides = [
            ("apps", "replicasets", 1),
            ("apps", "*", 2),
            ("apps", "daemonsets", 0),
            ("", "pods", 1),
            ("", "pods", 2),
            ("events.k8s.io", "events", 1),
            ("apiextensions.k8s.io", "*", 1),
            ("apiregistration.k8s.io", "apiservices", 1),
        ]
        .map(|(group, resource, at)| StoreOverride {
            group: group.into(),
            resource: resource.into(),
            store: Arc::clone(&all[at]),
        });
        let stores = Stores::new(Arc::clone(&all[0]), &overrides, "registry");
        assert_eq!(stores.all().len(), 3);
        for (group, resource, want) in [
            ("apps", "replicasets", "etcd-1"),
            ("apps", "deployments", "etcd-2"),
            ("apps", "daemonsets", "etcd-0"),
            ("", "pods", "etcd-2"),
            ("", "events", "etcd-0"),
            ("apiextensions.k8s.io", "customresourcedefinitions", "etcd-0"),
            ("apiregistration.k8s.io", "apiservices", "etcd-0"),
        ] {
            assert_eq!(stores.of(group, resource).name(), want, "{group}/{resource}");
        }
    }
}
