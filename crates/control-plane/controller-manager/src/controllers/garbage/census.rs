//! Finds the dependents of owners that are deleted with the orphan policy, by consistent lists.
//!
//! The graph can lack a dependent whose informer lags, and that dependent would be garbage once the owner is gone. A
//! census lists the metadata of a namespace, or of the cluster for a cluster-scoped owner. It serves all owners that
//! were waiting when it began, so a series of deletions needs few lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use isopod_backoff::Backoff;
use isopod_client::WorkQueue;
use isopod_controller_manager_core::garbage::Id;
use isopod_controller_manager_core::plan::{Resource, Target};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::watches::is_collected;
use crate::discovery::{ServedResource, discover};
use crate::request;

/// The pause after a census of a namespace, in which owners gather for the next.
const PAUSE: Duration = Duration::from_millis(500);
const LISTS_IN_FLIGHT: usize = 8;
const PAGE_SIZE: usize = 500;
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a resource that an earlier census had to leave out may take to answer.
const PROBE: Duration = Duration::from_secs(1);

/// A dependent with its location, since the collector may not know its kind yet, or no longer.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Dependent {
    pub(super) uid: String,
    pub(super) target: Target,
}

/// The UID of an owner, and one of its dependents.
type Link = (String, Dependent);

#[derive(Default)]
struct Owners {
    /// UIDs by namespace. No set is empty.
    waiting: BTreeMap<String, BTreeSet<String>>,
    /// Dependents by the UID of their owner.
    counted: BTreeMap<String, Vec<Dependent>>,
}

impl Owners {
    fn record(&mut self, namespace: &str, owners: &BTreeSet<String>, links: Vec<Link>) {
        if let Some(waiting) = self.waiting.get_mut(namespace) {
            waiting.retain(|owner| !owners.contains(owner));
            if waiting.is_empty() {
                self.waiting.remove(namespace);
            }
        }
        self.counted.extend(owners.iter().map(|owner| (owner.clone(), Vec::new())));
        for (owner, dependent) in links {
            self.counted.entry(owner).or_default().push(dependent);
        }
    }
}

pub(super) struct Census {
    client: kube::Client,
    /// How long the list of a resource is retried.
    patience: Duration,
    namespaces: WorkQueue<String>,
    owners: Mutex<Owners>,
    /// The resources that were left out. They get one short attempt until a list succeeds.
    broken: Mutex<BTreeSet<Resource>>,
}

impl Census {
    pub(super) fn new(client: kube::Client, patience: Duration) -> Self {
        Self {
            client,
            patience,
            namespaces: WorkQueue::new("garbage_collector_census"),
            owners: Mutex::default(),
            broken: Mutex::default(),
        }
    }

    /// The dependents of an owner whose deletion has been observed. `None` asks for a census, which queues the owner.
    pub(super) fn dependents(&self, owner: &Id) -> Option<Vec<Dependent>> {
        let mut owners = self.owners.lock();
        let counted = owners.counted.get(&owner.uid).cloned();
        if counted.is_none()
            && owners.waiting.entry(owner.namespace.clone()).or_default().insert(owner.uid.clone())
        {
            self.namespaces.add(owner.namespace.clone());
        }
        counted
    }

    /// Drops an owner's result, so that another deletion gets another census.
    pub(super) fn forget(&self, owner: &str) {
        self.owners.lock().counted.remove(owner);
    }

    pub(super) fn shut_down(&self) {
        self.namespaces.shut_down();
    }

    /// Takes censuses, and adds their owners to `ready`.
    pub(super) async fn work(&self, ready: &WorkQueue<String>) {
        while let Some(namespace) = self.namespaces.get().await {
            let waiting = self.owners.lock().waiting.get(&namespace).cloned();
            if let Some(owners) = waiting {
                match self.take(&namespace, &owners).await {
                    Ok(links) => {
                        self.owners.lock().record(&namespace, &owners, links);
                        owners.into_iter().for_each(|owner| ready.add(owner));
                        self.namespaces.forget(&namespace);
                    }
                    Err(error) => {
                        debug!(namespace, %error, "failed to discover the resources of dependents, retrying");
                        self.namespaces.add_rate_limited(namespace.clone());
                    }
                }
                sleep(PAUSE).await;
            }
            self.namespaces.done(&namespace);
        }
    }

    async fn take(&self, namespace: &str, owners: &BTreeSet<String>) -> Result<Vec<Link>, kube::Error> {
        // The informer of CRDs can lag too.
        let found = discover(&self.client).await?;
        let lists: Vec<_> = found
            .resources
            .iter()
            .filter(|served| is_collected(served) && (served.namespaced || namespace.is_empty()))
            .map(|served| self.list_patiently(served, namespace, owners).boxed())
            .collect();
        Ok(stream::iter(lists).buffer_unordered(LISTS_IN_FLIGHT).concat().await)
    }

    /// Leaves out a resource that keeps failing, so that it cannot stop all orphan deletions.
    async fn list_patiently(
        &self,
        served: &ServedResource,
        namespace: &str,
        owners: &BTreeSet<String>,
    ) -> Vec<Link> {
        let resource = &served.resource;
        let is_broken = self.broken.lock().contains(resource);
        let page_timeout = if is_broken { PROBE } else { self.patience.max(PROBE) };
        let (start, mut backoff) = (Instant::now(), Backoff::new(RETRY_FIRST, RETRY_MAX));
        loop {
            match self.list(served, namespace, owners, page_timeout).await {
                Ok(links) => {
                    self.broken.lock().remove(resource);
                    return links;
                }
                Err(error) if is_broken || start.elapsed() >= self.patience => {
                    if self.broken.lock().insert(resource.clone()) {
                        warn!(
                            group = resource.group,
                            resource = resource.plural,
                            error,
                            "failed to list dependents, orphan deletions continue without this resource"
                        );
                    }
                    return Vec::new();
                }
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }

    async fn list(
        &self,
        served: &ServedResource,
        namespace: &str,
        owners: &BTreeSet<String>,
        page_timeout: Duration,
    ) -> Result<Vec<Link>, String> {
        let collection = Target {
            resource: served.resource.clone(),
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            name: String::new(),
        };
        let (mut links, mut token) = (Vec::new(), None::<String>);
        loop {
            let page = request::metadata_page_of(&self.client, &collection, PAGE_SIZE, token.as_deref());
            let page = match timeout(page_timeout, page).await.map_err(|elapsed| elapsed.to_string())? {
                Ok(page) => page,
                // The resource has gone since discovery, with its objects.
                Err(error) if error.is_not_found() => return Ok(links),
                Err(error) => return Err(error.message),
            };
            for meta in page.objects() {
                let dependent = || Dependent {
                    uid: meta.uid().to_owned(),
                    target: Target {
                        resource: served.resource.clone(),
                        namespace: served.namespaced.then(|| meta.namespace().to_owned()),
                        name: meta.name().to_owned(),
                    },
                };
                let references = meta.owner_references().iter().filter(|owner| owners.contains(owner.uid()));
                links.extend(references.map(|owner| (owner.uid().to_owned(), dependent())));
            }
            match page.metadata.continue_() {
                "" => return Ok(links),
                next => token = Some(next.to_owned()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::core::Secret;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn failing() -> Census {
        let server = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            http::Response::builder().status(500).body(String::new())
        });
        Census::new(kube::Client::new(server, "default"), PATIENCE)
    }

    fn id(uid: &str) -> Id {
        let (api_version, kind) = ("v1".into(), "Secret".into());
        Id { api_version, kind, namespace: "d".into(), name: uid.into(), uid: uid.into() }
    }

    #[tokio::test]
    async fn a_census_serves_only_the_owners_that_waited_when_it_began() {
        let census = failing();
        assert_eq!(["a", "b"].map(|uid| census.dependents(&id(uid))), [None, None]);
        let target = Target { resource: Resource::of::<Secret>(), namespace: None, name: "child".into() };
        let child = Dependent { uid: "child".into(), target };
        let began = census.owners.lock().waiting["d"].clone();
        assert_eq!(census.dependents(&id("late")), None);
        census.owners.lock().record("d", &began, vec![("a".into(), child.clone())]);
        let found = ["a", "b", "late"].map(|uid| census.dependents(&id(uid)));
        assert_eq!(found, [Some(vec![child]), Some(Vec::new()), None]);
        census.forget("a");
        assert_eq!(census.dependents(&id("a")), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_resource_delays_only_the_first_census() {
        let census = failing();
        let served = ServedResource {
            resource: Resource::of::<Secret>(),
            kind: "Secret".into(),
            namespaced: true,
            verbs: Vec::new(),
            scalable: false,
        };
        for is_first in [true, false] {
            let start = Instant::now();
            census.list_patiently(&served, "d", &BTreeSet::new()).await;
            assert_eq!(start.elapsed() >= PATIENCE, is_first);
        }
    }
}
