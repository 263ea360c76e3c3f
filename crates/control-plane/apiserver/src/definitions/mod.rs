//! The CustomResourceDefinition (CRD) controller: accepts names, sets conditions, serves kinds and cleans up.
//!
//! A kind is served before its CRD becomes `Established`, so a client that waits for the condition can create objects
//! immediately. All API servers on a store do this work; the first one writes the status.
//!
//! Upstream serves a kind as soon as its names are accepted. Here it is served from the moment at which discovery lists
//! it.

mod cleanup;
mod kind;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use isopod_api::Value;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::apiextensions::{
    CustomResourceDefinition, CustomResourceDefinitionSpec, CustomResourceDefinitionStatus,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_apiextensions::definition::is_condition_true;
use isopod_apiextensions::names::{NamesInUse, settle};
use isopod_apiserver_core::kinds::apiextensions::ca_bundle_fault;
use isopod_client::clock::Clock;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cache::{Filter, Snapshot};
use crate::context::timestamp;
use crate::objects::Objects;
use crate::registry::writer::Writer;
use crate::registry::{Registry, Resource};
use crate::request_info::RequestInfo;

/// The group and plural of CRDs.
const DEFINITIONS: (&str, &str) = ("apiextensions.k8s.io", "customresourcedefinitions");

/// The CRD controller.
pub(crate) struct Definitions {
    registry: Arc<Registry>,
    objects: Arc<Writer>,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
    known: HashMap<String, TrackedDefinition>,
    /// The CRDs whose status could not be written, and when to try again. No event will bring them back.
    unwritten: Option<(Instant, BTreeSet<String>)>,
}

/// The controller's state for one CRD.
#[derive(Default)]
struct TrackedDefinition {
    /// The name, group and accepted names, for detecting conflicts with other CRDs.
    names: CustomResourceDefinition,
    /// What its kind was compiled from; `None` while it is not served.
    served: Option<kind::SpecFingerprint>,
    /// The UID of the CRD whose objects are being deleted. Dropping the guard cancels that.
    cleanup: Option<(String, DropGuard)>,
}

impl Definitions {
    /// Serves all existing CRDs, and starts watching them.
    pub(crate) async fn start(
        registry: &Arc<Registry>,
        objects: &Arc<Writer>,
        clock: &Arc<dyn Clock>,
        shutdown: &CancellationToken,
    ) -> Result<(), Status> {
        let mut definitions = Definitions {
            registry: Arc::clone(registry),
            objects: Arc::clone(objects),
            clock: Arc::clone(clock),
            shutdown: shutdown.clone(),
            known: HashMap::new(),
            unwritten: None,
        };
        let seen = definitions.take_all().await?;
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = definitions.follow(seen) => {}
            }
        });
        Ok(())
    }

    /// Processes every CRD and returns the revision of the list.
    async fn take_all(&mut self) -> Result<i64, Status> {
        let stored = self.registry.stored(DEFINITIONS.0, DEFINITIONS.1)?;
        // A CRD that cannot be decoded is not served, so that its objects are never pruned by a partial schema.
        let Snapshot { objects, revision, .. } = self.registry.cached(&stored).await?;
        let gone = self.known.keys().filter(|name| objects.get(name).is_none());
        for name in gone.cloned().collect::<Vec<_>>() {
            self.forget(&name);
        }
        // Parsed twice, since a parsed CRD takes several times the size of its JSON.
        for entry in objects.with_prefix("") {
            self.remember(entry.object().view());
        }
        for entry in objects.with_prefix("") {
            self.take(View::from_json(entry.object())).await;
        }
        Ok(revision)
    }

    async fn follow(mut self, mut seen: i64) {
        loop {
            if let Ok(stored) = self.registry.stored(DEFINITIONS.0, DEFINITIONS.1)
                && let Ok(mut watch) = stored.cache.watch(Filter::namespace(""), seen)
            {
                for (_, event) in std::mem::take(&mut watch.backlog) {
                    self.event(&event).await;
                }
                loop {
                    let next = match &self.unwritten {
                        Some((at, _)) => tokio::time::timeout_at(*at, watch.events.recv()).await,
                        None => Ok(watch.events.recv().await),
                    };
                    match next {
                        Ok(Some((_, event))) => self.event(&event).await,
                        Ok(None) => break,
                        Err(_) => self.retry_unwritten().await,
                    }
                }
            }
            // The cache was reset and may have missed changes.
            let mut backoff = isopod_backoff::Backoff::up_to(RETRY);
            seen = loop {
                match self.take_all().await {
                    Ok(revision) => break revision,
                    Err(error) => {
                        tracing::warn!(%error, "failed to list CustomResourceDefinitions")
                    }
                }
                tokio::time::sleep(backoff.next_delay()).await;
            };
        }
    }

    async fn event(&mut self, event: &crate::cache::Event) {
        match &event.now {
            Some(entry) => {
                let before = self.known.get(event.key()).map(|known| known.names.clone());
                self.take(View::from_json(entry.object())).await;
                // It may have given up a name that another CRD waits for.
                if let Some(before) = before
                    && self.known.get(event.key()).is_some_and(|known| known.names != before)
                {
                    self.reconsider(before.spec().group()).await;
                }
            }
            None => {
                let group = self.forget(event.key());
                // Its names are free again, which may unblock other CRDs.
                self.reconsider(&group).await;
            }
        }
    }

    async fn retry_unwritten(&mut self) {
        for name in self.unwritten.take().map(|(_, names)| names).unwrap_or_default() {
            match self.objects.get(DEFINITIONS.0, DEFINITIONS.1, "", &name).await {
                Ok(Some(definition)) => self.take(View::from_json(definition)).await,
                Ok(None) => {}
                Err(_) => self.retry_later(name),
            }
        }
    }

    fn retry_later(&mut self, name: String) {
        self.unwritten.get_or_insert_with(|| (Instant::now() + RETRY, BTreeSet::new())).1.insert(name);
    }

    /// Records the accepted names of a CRD.
    fn remember(&mut self, definition: &CustomResourceDefinition) {
        let mut names = CustomResourceDefinition::default();
        names.metadata_mut().copy_from(ObjectMeta::NAME, definition.metadata());
        names.spec_mut().copy_from(CustomResourceDefinitionSpec::GROUP, definition.spec());
        names.status_mut().copy_from(CustomResourceDefinitionStatus::ACCEPTED_NAMES, definition.status());
        self.known.entry(definition.metadata().name().to_owned()).or_default().names = names;
    }

    /// Stops serving a deleted CRD and returns its group.
    fn forget(&mut self, name: &str) -> String {
        let (plural, group) = name.split_once('.').unwrap_or((name, ""));
        if self.known.remove(name).is_some_and(|known| known.served.is_some()) {
            self.registry.replace(group, plural, Vec::new());
        }
        group.to_owned()
    }

    /// Reprocesses the CRDs of a group whose names were not accepted.
    async fn reconsider(&mut self, group: &str) {
        let of_group = self.known.values().filter(|known| known.names.spec().group() == group);
        let names: Vec<String> = of_group.map(|known| known.names.metadata().name().to_owned()).collect();
        for name in names {
            let found = self.objects.get(DEFINITIONS.0, DEFINITIONS.1, "", &name).await;
            if let Ok(Some(definition)) = found
                && !is_condition_true(&definition, "NamesAccepted")
            {
                self.take(View::from_json(definition)).await;
            }
        }
    }

    /// Reconciles a CRD's status and served resources.
    async fn take(&mut self, definition: CustomResourceDefinition) {
        let name = definition.metadata().name().to_owned();
        let now = timestamp(self.clock.now());
        let group = definition.spec().group();
        let taken = NamesInUse::by(self.known.values().map(|known| known.names.json()), group, &name);
        let settled = settle(definition.json(), &taken, ca_bundle_fault(&definition).is_some(), &now);
        let current = settled.as_ref().map_or(&definition, Value::view);
        self.remember(current);
        let uid = definition.metadata().uid();
        if let Some(known) = self.known.get_mut(&name) {
            // A new list shows no deletion if the CRD was created again.
            known.cleanup.take_if(|(of, _)| of != uid);
        }
        if is_condition_true(current.json(), "Established")
            && !kind::overlaps_built_in(&self.registry, current)
        {
            self.serve(&name, current);
        }
        if let Some(settled) = settled {
            self.write_status(&name, definition.metadata().resource_version(), settled).await;
        }
        if cleanup::is_due(definition.metadata())
            && let Some(known) = self.known.get_mut(&name)
            && known.cleanup.is_none()
        {
            let stop = self.shutdown.child_token();
            known.cleanup = Some((uid.to_owned(), stop.clone().drop_guard()));
            let work = cleanup::run(
                Arc::clone(&self.registry),
                Arc::clone(&self.objects),
                Arc::clone(&self.clock),
                definition,
            );
            tokio::spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = work => {}
                }
            });
        }
    }

    /// Serves a CRD, unless it is already served in this form.
    fn serve(&mut self, name: &str, definition: &CustomResourceDefinition) {
        let basis = kind::SpecFingerprint::of(definition);
        let Some(known) = self.known.get_mut(name).filter(|known| known.served.as_ref() != Some(&basis))
        else {
            return;
        };
        let (plural, group) = name.split_once('.').unwrap_or((name, ""));
        let objects = Arc::clone(&self.objects) as Arc<dyn Objects>;
        let is_same = known.served.as_ref().is_some_and(|served| served.is_same_kind(&basis));
        let resources = kind::resources(&self.registry, &objects, definition, is_same);
        self.registry.replace(group, plural, resources);
        known.served = Some(basis);
    }

    async fn write_status(&mut self, name: &str, revision: &str, settled: Value) {
        let mut settled = Some(settled);
        let mut change = |current: Value| {
            // After a concurrent change, its watch event triggers another reconciliation.
            let is_same = current.metadata().resource_version() == revision;
            Ok(settled.take().filter(|_| is_same))
        };
        let written = self.objects.update(DEFINITIONS.0, DEFINITIONS.1, "", name, &mut change).await;
        if let Err(error) = written
            && error.code != 404
        {
            tracing::warn!(%error, name, "failed to update CustomResourceDefinition status");
            self.retry_later(name.to_owned());
        }
    }
}

/// Waits for a resource that is not served yet although its CRD is `Established`. Another API server may have set the
/// condition, and a client that waited for it may immediately call this one.
pub(crate) async fn awaited(registry: &Registry, info: &RequestInfo) -> Option<Arc<Resource>> {
    let stored = registry.stored(DEFINITIONS.0, DEFINITIONS.1).ok()?;
    let definition = stored.cache.get(&format!("{}.{}", info.resource, info.group))?.object();
    let mut versions = CustomResourceDefinition::of(&definition).spec().versions().iter();
    if !is_condition_true(&definition, "Established")
        || kind::overlaps_built_in(registry, definition.view())
        || !versions.any(|version| version.name() == info.version && version.served())
    {
        return None;
    }
    let served = async {
        loop {
            let mut changed = std::pin::pin!(registry.changed.notified());
            changed.as_mut().enable();
            if let Some(resource) = registry.resource(&info.group, &info.version, &info.resource) {
                return resource;
            }
            changed.await;
        }
    };
    tokio::time::timeout(SERVED_AFTER_MAX, served).await.ok()
}

/// Far longer than it takes to serve a CRD that is in the cache.
const SERVED_AFTER_MAX: std::time::Duration = std::time::Duration::from_secs(2);
/// The delay before listing CRDs or writing a status again after a failure.
const RETRY: std::time::Duration = std::time::Duration::from_secs(1);
