//! The loop that scans the directory, applies what has changed, prunes, and reports the outcome.
//!
//! An object may depend on another in ways that its kind does not show, and a new CRD is not served at once. Failed
//! objects are therefore retried, and reported only after a pass that applied nothing else.

use std::collections::{BTreeSet, HashMap};
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::{Node, ObjectReference};
use isopod_backoff::Backoff;
use isopod_client::{Client, EventRecorder, EventType};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::cluster::{self, Cluster, Ownership};
use crate::directory::{self, DIRECTORY, File, FileVersion};
use crate::inventory::{FileState, Inventory};
use crate::manifest::{DEFAULT_NAMESPACE, ObjectId};
use crate::plan::{self, Definition, Faults};
use crate::watch::DirectoryWatch;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How long the directory must stay unchanged before objects are deleted, since a file that is being replaced is
/// missing for a moment.
const PRUNE_DELAY: Duration = Duration::from_secs(1);
/// Keeps the error of a file to a few lines.
const ERROR_CHARS_MAX: usize = 600;
/// A manifest may label them, but the cluster needs them.
const SYSTEM_NAMESPACES: [&str; 4] = [DEFAULT_NAMESPACE, "kube-node-lease", "kube-public", "kube-system"];

/// The server whose add-ons are applied.
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory that has the add-on directory and the inventory.
    pub data_dir: PathBuf,
    /// The server's name, which is part of its field manager. Events are about the Node of this name.
    pub node_name: String,
}

/// Applies the add-ons until `stop`. No failure ends it.
pub fn run(config: Config, client: Client, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        stop.run_until_cancelled(Controller::new(config, client).run()).await;
    })
}

/// When the next pass is due.
enum Next {
    /// The directory has changed already.
    Now,
    /// A request has failed.
    AfterBackoff,
    OnChange,
}

struct Controller {
    config: Config,
    client: Client,
    events: EventRecorder,
    watch: DirectoryWatch,
    backoff: Backoff,
    inventory: Inventory,
    /// The inventory on disk.
    saved: Inventory,
    /// The objects that this process has applied from the current version of each file.
    applied: HashMap<String, (FileVersion, BTreeSet<ObjectId>)>,
}

impl Controller {
    fn new(config: Config, client: Client) -> Self {
        let saved = Inventory::read(&config.data_dir).unwrap_or_else(|error| {
            warn!(%error, "failed to read the add-on inventory: objects from deleted add-on files are not pruned");
            Inventory::default()
        });
        // An empty directory prunes everything, so a lost one is not replaced.
        if saved.objects().next().is_none()
            && let Err(error) = DirBuilder::new().mode(0o700).create(config.data_dir.join(DIRECTORY))
            && error.kind() != ErrorKind::AlreadyExists
        {
            warn!(%error, "failed to create the add-on directory");
        }
        Self {
            events: EventRecorder::new(client.clone(), "addons", &config.node_name),
            watch: DirectoryWatch::new(&config.data_dir),
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            inventory: Inventory { error: None, ..saved.clone() },
            saved,
            applied: HashMap::new(),
            config,
            client,
        }
    }

    async fn run(mut self) {
        loop {
            let next = match self.scan().await {
                Ok(files) => self.pass(&files).await,
                Err(error) => self.fail_directory(&error),
            };
            self.save();
            match next {
                Next::Now => {}
                Next::OnChange => self.watch.changed().await,
                Next::AfterBackoff => {
                    if timeout(self.backoff.next_delay(), self.watch.changed()).await.is_err() {
                        continue;
                    }
                }
            }
            self.backoff.reset();
            self.watch.settled().await;
        }
    }

    async fn scan(&self) -> io::Result<Vec<File>> {
        let (path, watch) = (self.config.data_dir.join(DIRECTORY), self.watch.adder());
        tokio::task::spawn_blocking(move || directory::scan(&path, &watch)).await?
    }

    fn fail_directory(&mut self, error: &io::Error) -> Next {
        let is_missing = error.kind() == ErrorKind::NotFound;
        let message = format!("failed to read the directory, so nothing is applied or pruned: {error}");
        if is_missing && self.inventory.objects().next().is_none() {
            self.inventory = Inventory::default();
            return Next::OnChange;
        }
        if self.inventory.error.as_ref() != Some(&message) {
            self.report(EventType::Warning, "AddonFailed", "", &message);
            self.inventory.error = Some(message);
        }
        Next::AfterBackoff
    }

    fn save(&mut self) {
        if self.inventory != self.saved {
            match self.inventory.write(&self.config.data_dir) {
                Ok(()) => self.saved.clone_from(&self.inventory),
                Err(error) => warn!(%error, "failed to write the add-on inventory"),
            }
        }
    }

    async fn pass(&mut self, files: &[File]) -> Next {
        self.inventory.error = None;
        let (definitions, mut faults) = plan::definitions(files);
        plan::record(&mut self.inventory, files, &definitions);
        self.applied.retain(|name, (version, _)| {
            files.iter().any(|file| file.name == *name && file.version == *version)
        });
        for file in files {
            if !self.applied.contains_key(&file.name) {
                self.applied.insert(file.name.clone(), (file.version, BTreeSet::new()));
                self.inventory.files.entry(file.name.clone()).or_default().state = FileState::Pending;
            }
        }
        self.save();

        let mut cluster = Cluster::new(self.client.clone(), &self.config.node_name);
        let (has_progress, mut has_failure) = self.apply(&mut cluster, &definitions, &mut faults).await;
        if has_progress && has_failure {
            self.backoff.reset();
            return Next::AfterBackoff;
        }
        let stale = plan::stale(&self.inventory, files, &faults);
        if !stale.is_empty() && timeout(PRUNE_DELAY, self.watch.changed()).await.is_ok() {
            return Next::Now;
        }
        for (id, file) in stale {
            if let Err(error) = self.prune(&mut cluster, &id, &file, &definitions).await {
                faults.entry(file).or_default().push(format!("failed to prune {id}: {error}"));
                has_failure = true;
            }
        }
        self.conclude(files, &faults);
        if has_failure { Next::AfterBackoff } else { Next::OnChange }
    }

    /// Applies the objects that are not up to date. Returns whether any succeeded, and whether any failed.
    async fn apply(
        &mut self,
        cluster: &mut Cluster,
        definitions: &[Definition<'_>],
        faults: &mut Faults,
    ) -> (bool, bool) {
        let (mut has_progress, mut has_failure) = (false, false);
        for Definition { file, id, object } in definitions {
            let Some((_, applied)) = self.applied.get_mut(*file).filter(|(_, applied)| !applied.contains(id))
            else {
                continue;
            };
            match cluster.apply(id, object).await {
                Ok(()) => {
                    has_progress |= applied.insert(id.clone());
                    if let Some(key) = cluster::invalid_protection(object) {
                        let text =
                            format!("{id} can be pruned: annotation {key} must be \"false\" to keep it");
                        self.report(EventType::Warning, "InvalidAnnotation", file, &text);
                    }
                }
                Err(error) => {
                    faults.entry((*file).to_owned()).or_default().push(format!("{id}: {error}"));
                    has_failure = true;
                }
            }
        }
        (has_progress, has_failure)
    }

    /// Deletes an object that no file defines, unless something speaks for keeping it.
    async fn prune(
        &mut self,
        cluster: &mut Cluster,
        id: &ObjectId,
        file: &str,
        definitions: &[Definition<'_>],
    ) -> Result<(), cluster::Error> {
        let Some((resource, live)) = cluster.find(id).await? else {
            self.inventory.forget(id);
            return Ok(());
        };
        let differs_by_namespace = |other: &Definition<'_>| {
            (&other.id.group, &other.id.kind, &other.id.name) == (&id.group, &id.kind, &id.name)
        };
        let is_defined = !resource.is_namespaced && definitions.iter().any(differs_by_namespace);
        match cluster.ownership(&live) {
            _ if is_defined || id.is_namespace() && SYSTEM_NAMESPACES.contains(&id.name.as_str()) => {}
            Ownership::Foreign => {}
            Ownership::Shared => {
                cluster.release(&resource, id, &live).await?;
                self.report(
                    EventType::Normal,
                    "AddonReleased",
                    file,
                    &format!("left {id} to another server"),
                );
            }
            // It stays in the inventory, where it protects its own namespace and CRD.
            Ownership::Sole
                if cluster::is_protected(&live) || plan::contains_others(&self.inventory, id, &live) =>
            {
                return Ok(());
            }
            Ownership::Sole => {
                cluster.delete(&resource, id, &live).await?;
                self.report(EventType::Normal, "AddonPruned", file, &format!("deleted {id}"));
            }
        }
        self.inventory.forget(id);
        Ok(())
    }

    /// Records the state of each file, and reports those that have changed.
    fn conclude(&mut self, files: &[File], faults: &Faults) {
        let mut records = std::mem::take(&mut self.inventory.files);
        records.retain(|name, record| {
            let file = files.iter().find(|file| file.name == *name);
            let (exists, lookalike) = (file.is_some(), file.and_then(|file| file.lookalike.as_deref()));
            let state = match faults.get(name) {
                Some(errors) => FileState::Failed(summary(errors, lookalike)),
                None if file.is_some_and(|file| file.is_skipped) => FileState::Removed,
                None if exists => FileState::Applied,
                None if plan::is_unreadable(files, name) => FileState::Pending,
                None => FileState::Removed,
            };
            match &state {
                _ if state == record.state => {}
                FileState::Failed(error) => self.report(EventType::Warning, "AddonFailed", name, error),
                FileState::Applied => self.report(EventType::Normal, "AddonApplied", name, "applied"),
                FileState::Pending | FileState::Removed => {}
            }
            record.state = state;
            exists || !record.objects.is_empty()
        });
        self.inventory.files = records;
    }

    fn report(&self, type_: EventType, reason: &str, file: &str, text: &str) {
        let message = format!("{DIRECTORY}/{file}: {text}");
        match type_ {
            EventType::Normal => info!("{message}"),
            EventType::Warning => warn!("{message}"),
        }
        // As in the kubelet's events, the name stands in for the UID, so that `kubectl describe node` shows them.
        let name = &self.config.node_name;
        let node = ObjectReference::default()
            .with(ObjectReference::KIND, Node::KIND_NAME)
            .with(ObjectReference::UID, name)
            .with(ObjectReference::NAME, name);
        self.events.event(node, type_, reason, message);
    }
}

/// One line for the errors of a file.
fn summary(errors: &[String], lookalike: Option<&str>) -> String {
    let first = errors.first().into_iter().flat_map(|error| error.chars()).take(ERROR_CHARS_MAX);
    let first: String = first.map(|c| if c.is_control() { ' ' } else { c }).collect();
    let more = (errors.len() > 1).then(|| format!(" (and {} more)", errors.len() - 1));
    let cause = lookalike.map(|lookalike| format!(" ({lookalike})"));
    [Some(first), more, cause].into_iter().flatten().collect()
}
