//! Finds the dependents of owners that are deleted with the orphan policy, by consistent lists.
//!
//! The graph can lack a dependent whose informer lags, and that dependent would be garbage once the owner is gone. A
//! census lists the metadata of a namespace, or of the cluster for a cluster-scoped owner. It serves all owners that
//! were waiting when it began, so a series of deletions needs few lists.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use isopod_backoff::Backoff;
use isopod_client::{Client, WorkQueue};
use isopod_controller_manager_core::garbage::Id;
use isopod_controller_manager_core::plan::{Resource, Target};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};

use super::watches::is_collected;
use crate::discovery::{ServedResource, discover};
use crate::request;

/// The time between the censuses of a namespace once its burst is spent. Owners gather in it for the next.
const PERIOD: Duration = Duration::from_millis(500);
const BURST: u32 = 50;
const LISTS_IN_FLIGHT: usize = 8;
/// How long a list counts as in flight, so that the waits for many resources that hang overlap.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);
const PAGE_SIZE: usize = 500;
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a resource that an earlier census had to leave out may take to answer.
const PROBE: Duration = Duration::from_millis(200);
/// The same once in each period of patience, so that a slow resource can recover too.
const LONG_PROBE: Duration = Duration::from_secs(1);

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

/// Limits the rate of censuses. For each namespace, it holds the time at which the whole burst is available again.
#[derive(Default)]
struct Pace(BTreeMap<String, Instant>);

impl Pace {
    /// Counts a census, and returns the pause before the next.
    fn charge(&mut self, namespace: &str, now: Instant) -> Duration {
        self.0.retain(|_, refilled| *refilled > now);
        let refilled = self.0.entry(namespace.to_owned()).or_insert(now);
        *refilled += PERIOD;
        refilled.duration_since(now).saturating_sub(PERIOD * BURST)
    }
}

pub(super) struct Census {
    client: Client,
    /// How long the list of a resource is retried.
    patience: Duration,
    namespaces: WorkQueue<String>,
    owners: Mutex<Owners>,
    pace: Mutex<Pace>,
    /// The resources that were left out, each with the time of its next long probe. They get one short attempt until a
    /// list succeeds.
    broken: watch::Sender<BTreeMap<Resource, Instant>>,
}

impl Census {
    pub(super) fn new(client: Client, patience: Duration) -> Self {
        Self {
            client,
            patience,
            namespaces: WorkQueue::new("garbage_collector_census"),
            owners: Mutex::default(),
            pace: Mutex::default(),
            broken: watch::Sender::default(),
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
                let pause = self.pace.lock().charge(&namespace, Instant::now());
                sleep(pause).await;
            }
            self.namespaces.done(&namespace);
        }
    }

    async fn take(&self, namespace: &str, owners: &BTreeSet<String>) -> Result<Vec<Link>, kube::Error> {
        // The informer of CRDs can lag too.
        let found = discover(&self.client).await?;
        let mut resources = found.resources;
        resources.retain(|served| is_collected(served) && (served.namespaced || namespace.is_empty()));
        Ok(self.list_all(&resources, namespace, owners).await)
    }

    async fn list_all(
        &self,
        resources: &[ServedResource],
        namespace: &str,
        owners: &BTreeSet<String>,
    ) -> Vec<Link> {
        let slots = &Semaphore::new(LISTS_IN_FLIGHT);
        let lists = FuturesUnordered::new();
        for served in resources {
            lists.push(async move {
                let slot = slots.acquire().await;
                let mut list = pin!(self.list_or_leave_out(served, namespace, owners));
                let early = timeout(IN_FLIGHT_MAX, &mut list).await;
                drop(slot);
                match early {
                    Ok(links) => links,
                    Err(_) => list.await,
                }
            });
        }
        lists.concat().await
    }

    /// Leaves out a resource that keeps failing, so that it cannot stop all orphan deletions.
    async fn list_or_leave_out(
        &self,
        served: &ServedResource,
        namespace: &str,
        owners: &BTreeSet<String>,
    ) -> Vec<Link> {
        let resource = &served.resource;
        // The first census that loses its patience ends the wait of all others.
        let left_out = async {
            let _ = self.broken.subscribe().wait_for(|broken| broken.contains_key(resource)).await;
        };
        let listed = tokio::select! {
            biased;
            () = left_out => self.list(served, namespace, owners, self.probe_timeout(resource)).await,
            listed = self.list_patiently(served, namespace, owners) => listed,
        };
        self.broken.send_if_modified(|broken| match &listed {
            Ok(_) => broken.remove(resource).is_some(),
            Err(_) if broken.contains_key(resource) => false,
            Err(error) => {
                warn!(
                    group = resource.group,
                    resource = resource.plural,
                    error,
                    "failed to list dependents, orphan deletions continue without this resource"
                );
                broken.insert(resource.clone(), Instant::now() + self.patience);
                true
            }
        });
        listed.unwrap_or_default()
    }

    fn probe_timeout(&self, resource: &Resource) -> Duration {
        let now = Instant::now();
        let is_due = self.broken.send_if_modified(|broken| {
            let Some(due) = broken.get_mut(resource).filter(|due| **due <= now) else { return false };
            *due = now + self.patience;
            true
        });
        if is_due { LONG_PROBE } else { PROBE }
    }

    /// Retries a list. All attempts share one deadline, which only a list that delivers pages can exceed by much.
    async fn list_patiently(
        &self,
        served: &ServedResource,
        namespace: &str,
        owners: &BTreeSet<String>,
    ) -> Result<Vec<Link>, String> {
        let (deadline, mut backoff) = (Instant::now() + self.patience, Backoff::new(RETRY_FIRST, RETRY_MAX));
        loop {
            let page_timeout = deadline.duration_since(Instant::now()).max(LONG_PROBE);
            let listed = self.list(served, namespace, owners, page_timeout).await;
            if listed.is_ok() || Instant::now() >= deadline {
                return listed;
            }
            sleep_until(deadline.min(Instant::now() + backoff.next_delay())).await;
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

    const NEVER: Duration = Duration::from_secs(1_000_000);

    /// A census whose server answers every request with `status` and an empty list, after `delay`.
    fn answering(status: u16, delay: Duration) -> Census {
        let server = tower::service_fn(move |_: http::Request<kube::client::Body>| async move {
            sleep(delay).await;
            http::Response::builder().status(status).body(r#"{"metadata":{},"items":[]}"#.to_owned())
        });
        Census::new(Client::new(server, "default"), PATIENCE)
    }

    fn served(number: usize) -> ServedResource {
        ServedResource {
            resource: Resource { plural: format!("things{number}"), ..Resource::of::<Secret>() },
            kind: "Thing".into(),
            namespaced: true,
            verbs: Vec::new(),
            scalable: false,
        }
    }

    /// How long the lists of `count` resources take.
    async fn duration(census: &Census, count: usize) -> Duration {
        let (start, resources) = (Instant::now(), (0..count).map(served).collect::<Vec<_>>());
        census.list_all(&resources, "d", &BTreeSet::new()).await;
        start.elapsed()
    }

    fn id(uid: &str) -> Id {
        let (api_version, kind) = ("v1".into(), "Secret".into());
        Id { api_version, kind, namespace: "d".into(), name: uid.into(), uid: uid.into() }
    }

    #[tokio::test]
    async fn a_census_serves_only_the_owners_that_waited_when_it_began() {
        let census = answering(500, Duration::ZERO);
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
        for delay in [Duration::ZERO, Duration::from_secs(29), NEVER] {
            let census = answering(500, delay);
            let first = duration(&census, 1).await;
            assert!((PATIENCE..=PATIENCE + LONG_PROBE * 2).contains(&first), "{delay:?}: {first:?}");
            assert!(duration(&census, 1).await <= PROBE, "{delay:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_for_many_resources_that_hang_overlap() {
        let census = answering(500, NEVER);
        assert_eq!(duration(&census, 3 * LISTS_IN_FLIGHT).await, PATIENCE + IN_FLIGHT_MAX * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_censuses_share_the_deadline_of_the_first() {
        let census = answering(500, NEVER);
        let late = async {
            sleep(PATIENCE / 2).await;
            duration(&census, 1).await
        };
        assert_eq!(tokio::join!(duration(&census, 1), late), (PATIENCE, PATIENCE / 2 + PROBE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_resource_recovers_at_a_long_probe() {
        let census = answering(200, PROBE * 2);
        census.broken.send_replace(BTreeMap::from([(served(0).resource, Instant::now() + PATIENCE)]));
        assert_eq!(duration(&census, 1).await, PROBE);
        sleep(PATIENCE).await;
        assert_eq!(duration(&census, 1).await, PROBE * 2);
        assert!(census.broken.borrow().is_empty());
    }

    #[test]
    fn a_namespace_pauses_only_while_its_burst_is_spent() {
        let (mut pace, mut now) = (Pace::default(), Instant::now());
        for _ in 0..BURST {
            assert_eq!(pace.charge("d", now), Duration::ZERO);
        }
        for _ in 0..3 {
            assert_eq!(pace.charge("d", now), PERIOD);
            now += PERIOD;
        }
        assert_eq!(pace.charge("other", now), Duration::ZERO);
        assert_eq!(pace.charge("d", now + PERIOD * BURST), Duration::ZERO);
        assert_eq!(pace.0.len(), 1);
    }
}
