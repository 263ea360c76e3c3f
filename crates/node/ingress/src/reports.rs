//! What a server reports on the objects that it serves: their statuses, and events for their warnings.

use crate::lasting::Lasting;
use crate::publish::settled;
use crate::sources::Sources;
use futures::StreamExt;
use isopod_api::view::networking::Ingress;
use isopod_api::view::{AnyObject, View};
use isopod_client::Client;
use isopod_client::{Api, Clock, EventRecorder, EventType, ObjectKey, SystemClock};
use isopod_ingress_core::{CERTIFICATE_MISSING, Kind, Socket, Status, Warning, obstacles};
use kube::api::PostParams;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of concurrent status updates.
const WRITES_MAX: usize = 16;
/// The least time between two looks for obstacles, each of which reads all objects.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a warning is about a Secret, which may be applied right after its Ingress.
fn is_obstacle(warning: &Warning) -> bool {
    warning.reason == CERTIFICATE_MISSING
}

/// Writes statuses and events.
pub(crate) struct Reports {
    client: Client,
    events: EventRecorder,
    /// Current warnings that have already been reported, by Ingress.
    reported: HashMap<ObjectKey, HashSet<Warning>>,
    obstacles: Lasting<(Kind, Warning)>,
    next_look: Instant,
}

impl Reports {
    pub(crate) fn new(client: Client, node: &str) -> Self {
        let events = EventRecorder::new(client.clone(), "isopod-ingress", node);
        Self {
            client,
            events: events.of(isopod_metrics::Target::Ingress),
            reported: HashMap::new(),
            obstacles: Lasting::new(),
            next_look: Instant::now(),
        }
    }

    /// Emits an Event for each warning of an Ingress that has not been reported yet.
    pub(crate) fn warn(&mut self, key: &ObjectKey, warnings: Vec<Warning>) {
        let reported = self.reported.remove(key).unwrap_or_default();
        let warnings: HashSet<_> = warnings.into_iter().collect();
        for warning in warnings.difference(&reported).filter(|warning| !is_obstacle(warning)) {
            self.record(Kind::Ingress, warning);
        }
        if !warnings.is_empty() {
            self.reported.insert(key.clone(), warnings);
        }
    }

    fn record(&self, kind: Kind, warning: &Warning) {
        self.events.event(warning.object(kind), EventType::Warning, warning.reason, warning.text.clone());
    }

    /// Emits an Event for each obstacle that has lasted. Returns when to look again if nothing changes.
    pub(crate) fn look_for_obstacles(
        &mut self,
        sources: &Sources,
        sockets: impl Iterator<Item = Socket>,
    ) -> Option<Duration> {
        let now = Instant::now();
        if !sources.have_synced() {
            return None;
        }
        if now < self.next_look {
            return Some(self.next_look - now);
        }
        self.next_look = now + LOOK_INTERVAL;
        let taken =
            sockets.filter_map(|socket| Some((socket, sources.port_holder(socket, SystemClock.now())?)));
        let mut found = obstacles(&sources.objects().world(BTreeMap::new()), sources, &taken.collect());
        let warnings = self.reported.values().flatten().filter(|warning| is_obstacle(warning));
        found.extend(warnings.map(|warning| (Kind::Ingress, warning.clone())));
        for (kind, warning) in self.obstacles.update(found, now) {
            self.record(kind, &warning);
        }
        self.obstacles.next().map(|at| at - now)
    }

    /// Like [`warn`](Self::warn), with the warnings of all Ingresses.
    pub(crate) fn warn_all(&mut self, warnings: Vec<Warning>) {
        let mut all: HashMap<ObjectKey, Vec<Warning>> = HashMap::new();
        for warning in warnings {
            all.entry(ObjectKey::new(&warning.namespace, &warning.name)).or_default().push(warning);
        }
        self.reported.retain(|key, _| all.contains_key(key));
        for (key, warnings) in all {
            self.warn(&key, warnings);
        }
    }

    /// Writes statuses. A rejected update does not block the others.
    pub(crate) async fn write_all(
        &self,
        statuses: Vec<Status>,
        sources: &Sources,
    ) -> Result<(), kube::Error> {
        let writes: Vec<_> = statuses.into_iter().map(|status| self.write(status, sources)).collect();
        let written: Vec<_> = futures::stream::iter(writes).buffer_unordered(WRITES_MAX).collect().await;
        written.into_iter().collect()
    }

    async fn write(&self, status: Status, sources: &Sources) -> Result<(), kube::Error> {
        let written = match status.kind {
            Kind::Ingress => self.write_ingress(status, sources).await,
            _ => self.write_custom(status, sources).await,
        };
        // A conflict means that the object changed, which triggers another sync.
        settled(written)
    }

    async fn write_ingress(&self, status: Status, sources: &Sources) -> Result<(), kube::Error> {
        let Some(ingress) = sources.ingresses.store().find(&status.namespace, &status.name) else {
            return Ok(());
        };
        let ingress = Ingress::clone(&ingress).with(Ingress::STATUS, status.status);
        let api = Api::namespaced(self.client.clone(), &status.namespace);
        api.replace_status(&status.name, &PostParams::default(), &ingress).await.map(drop)
    }

    async fn write_custom(&self, status: Status, sources: &Sources) -> Result<(), kube::Error> {
        let Some((resource, objects)) = sources.kind(status.kind) else { return Ok(()) };
        let Some(object) = objects.store().find(&status.namespace, &status.name) else { return Ok(()) };
        let mut object = AnyObject::clone(&object);
        object.json_mut()["status"] = status.status;
        let api: Api<AnyObject> = match status.namespace.as_str() {
            "" => Api::all_with(self.client.clone(), resource),
            namespace => Api::namespaced_with(self.client.clone(), namespace, resource),
        };
        api.replace_status(&status.name, &PostParams::default(), &object).await.map(drop)
    }
}
