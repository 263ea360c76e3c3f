//! Moves volumes to another node or path, as `isopod volume move` asks in an annotation.
//!
//! Invariants:
//! - Each [`Phase`] is recorded before its work begins, so the next controller manager ends or undoes the move.
//! - While two nodes have a whole copy, pods can get at most one of them: the one that the node affinity names.
//! - A copy is removed only after the other node has confirmed that it has one. The record alone does not suffice,
//!   since a restored snapshot brings back old records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join;
use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::DirectoryState;
use isopod_api::view::core::{Node, PersistentVolume, Pod};
use isopod_backoff::Exponential;
use isopod_client::api_error::{has_code, is_conflict};
use isopod_client::{Api, Change, Clock, ObjectKey, Store};
use isopod_controller_manager_core::meta::reference;
use isopod_controller_manager_core::plan::{Event, Plan};
use isopod_local_volume::messages::{StateOptions, Writers};
use isopod_local_volume::moves::{Paths, Phase, capacity_bytes, is_fenced, set_fence};
use isopod_local_volume::{Client, Move};
use isopod_rules::local_volumes::{ClassPath, VolumeRoot, is_built_in, is_on};
use isopod_rules::node::rejects_writes;
use isopod_rules::pod::is_terminal;
use isopod_rules::volumes::claim_name;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};

use super::ACCOUNT;
use super::transfer::{Directory, Failure, Transfer, while_ready};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, SyncResult, Unobserved};

const RETRY: Exponential = Exponential::new(Duration::from_millis(250), Duration::from_secs(10));
/// Passes while the pods run. Each shortens the last one, unless the same files keep changing.
const LIVE_PASSES_MAX: usize = 4;
/// After a pass as short as this, another gains nothing.
const SHORT_PASS: Duration = Duration::from_millis(500);
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
const POD_POLL: Duration = Duration::from_millis(20);
/// How long a pod may outlast its grace period.
const STOP_MARGIN_SECONDS: u64 = 60;

pub(super) fn register(context: &Context) -> Running {
    let mut control = ControlLoop::new(context, "local_volume_moves", ACCOUNT);
    // Two moves may name the same volume.
    control.workers(1);
    control.retry(RETRY);
    let nodes = context.informers.get::<Node>();
    control.needs(&nodes);
    control.on(&context.informers.get::<PersistentVolume>(), |queue, change| {
        let (volume, is_added) = (change.object(), matches!(change, Change::Added(_)));
        let is_new = |found: Move| found.phase == Phase::Requested || is_added;
        if Move::active(volume).is_some_and(is_new) || is_added && is_fenced(volume) {
            queue.add(change.key());
        }
        // Whoever removes the record leaves fences behind.
        let ended = match change {
            Change::Updated { old, new } if Move::of(new).is_none() => Move::active(old),
            Change::Deleted(old) => Move::active(old),
            _ => None,
        };
        for name in
            ended.iter().flat_map(|found| found.with.iter().map(String::as_str).chain([volume.name()]))
        {
            queue.add(ObjectKey::new("", name));
        }
    });
    let (nodes, clock) = (nodes.store(), context.clock.clone());
    control.run_async(move |key, executor| {
        let (nodes, clock) = (nodes.clone(), clock.clone());
        async move {
            let volumes = Api::all(executor.client().clone());
            let mover = Mover { name: key.name(), executor: &executor, volumes, nodes, clock };
            mover.run().await.map_or_else(SyncResult::failed, |()| SyncResult::default())
        }
        .boxed()
    })
}

struct Mover<'a> {
    /// The volume that has the record.
    name: &'a str,
    executor: &'a Executor,
    volumes: Api<PersistentVolume>,
    nodes: Store<Node>,
    clock: Arc<dyn Clock>,
}

/// A transfer, and the hashes of the files on both sides.
struct Verified {
    transfer: Transfer,
    hashes: (Bytes, Bytes),
}

impl Verified {
    /// Whether both sides are equal.
    async fn compare(&mut self) -> Result<bool, Failure> {
        let Transfer { from, to, .. } = &self.transfer;
        let (old, new) = std::mem::take(&mut self.hashes);
        let (old, new) = try_join(from.node.digest(&from.name, old), to.node.digest(&to.name, new)).await?;
        self.hashes = (old.1, new.1);
        Ok(old.0 == new.0)
    }
}

impl Mover<'_> {
    async fn run(&self) -> Result<(), Failure> {
        loop {
            let Some(volume) = self.volumes.get_opt(self.name).await? else { return Ok(()) };
            let Some(found) = Move::active(&volume) else { return self.lift_stray_fence(&volume).await };
            let nodes = [found.from.as_str(), found.to.as_str()];
            match found.phase {
                Phase::Requested => {
                    let refusal = while_ready(&self.nodes, &nodes, self.check(&found)).await.err();
                    let next = if refusal.is_some() { Phase::Failed } else { Phase::Copying };
                    self.advance(&[Phase::Requested], next, |record, _| {
                        record.error = refusal.as_ref().map(Failure::to_string);
                    })
                    .await?;
                }
                Phase::Copying => {
                    if let Err(failure) = while_ready(&self.nodes, &nodes, self.copy_and_switch(&found)).await
                    {
                        self.give_up(&failure.0).await?;
                    }
                }
                // What the last pass has to send is no longer known, and the pods should not wait for all of it.
                Phase::Switching => self.give_up("the controller manager was restarted").await?,
                Phase::Switched | Phase::Undoing => self.end(&volume, &found).await?,
                Phase::Done | Phase::Failed => return Ok(()),
            }
        }
    }

    async fn lift_stray_fence(&self, volume: &PersistentVolume) -> Result<(), Failure> {
        if is_fenced(volume) {
            let all = self.volumes.list(&ListParams::default()).await?;
            if !all
                .items
                .iter()
                .filter_map(Move::active)
                .any(|found| found.with.iter().any(|name| name == self.name))
            {
                self.edit(self.name, &|volume| set_fence(volume, false)).await?;
            }
        }
        Ok(())
    }

    fn names<'a>(&'a self, found: &'a Move) -> impl Iterator<Item = &'a str> {
        std::iter::once(self.name).chain(found.with.iter().map(String::as_str))
    }

    /// The old and the new place of one of the volumes.
    fn places(&self, found: &Move, name: &str) -> [Client; 2] {
        let (Paths { from, to }, api) = (found.paths_of(name), self.executor.client());
        [Client::new(api, &found.from, from), Client::new(api, &found.to, to)]
    }

    /// Whether a volume's object names this place. That of a deleted node counts as `if_gone`.
    fn is_at(&self, volume: &PersistentVolume, place: &Client, if_gone: bool) -> bool {
        // A node may not have the label of a shared path at the moment.
        let is_shared = place.path().is_some_and(|path| path.is_shared);
        ClassPath::of_volume(volume).as_ref() == place.path()
            && (is_shared || self.nodes.find("", place.node()).map_or(if_gone, |node| is_on(volume, &node)))
    }

    fn root(&self, node: &str) -> Result<VolumeRoot, Failure> {
        let root = self.nodes.find("", node).and_then(|node| VolumeRoot::of(&node));
        root.ok_or_else(|| Failure(format!("node {node} keeps no volumes")))
    }

    async fn check(&self, found: &Move) -> Result<(), Failure> {
        self.root(&found.to)?;
        for name in self.names(found) {
            let volume = self.volumes.get(name).await?;
            let [from, to] = self.places(found, name);
            let is_there = self.is_at(&volume, &from, false);
            let is_unused = DirectoryState::of(&volume) == Some(DirectoryState::Pending);
            let why = if !is_built_in(&volume) || !is_there || !is_unused && !from.has(name).await? {
                format!("node {} does not have volume {name}", found.from)
            } else if to.has(name).await? {
                format!(
                    "node {} already has {}/{name}: move that directory away",
                    found.to,
                    self.root(&found.to)?.parent(to.path())
                )
            } else if name != self.name
                && Move::active(&volume).is_some_and(|own| own.phase != Phase::Requested)
            {
                format!("another move of volume {name} is still in progress")
            } else {
                continue;
            };
            return Err(Failure(why));
        }
        Ok(())
    }

    async fn copy_and_switch(&self, found: &Move) -> Result<(), Failure> {
        let (sent_bytes, mut copies) = (Arc::new(AtomicU64::new(0)), Vec::new());
        // A volume that no pod has mounted has nothing to copy.
        let mut unused = Vec::new();
        for name in self.names(found) {
            let volume = self.volumes.get(name).await?;
            let [from, to] = self.places(found, name).map(|node| Directory { node, name: name.to_owned() });
            if DirectoryState::of(&volume) == Some(DirectoryState::Pending) && !from.node.has(name).await? {
                unused.push(from);
                continue;
            }
            let transfer = Transfer::new(from, to, capacity_bytes(&volume), sent_bytes.clone());
            copies.push(Verified { transfer, hashes: Default::default() });
        }
        tokio::select! {
            copied = copy_live(&mut copies, &sent_bytes) => copied?,
            failure = self.report(&sent_bytes) => return Err(failure),
        }
        let now = self.clock.now();
        self.advance(&[Phase::Copying], Phase::Switching, |record, volume| {
            record.stopped = Some(now);
            set_fence(volume, true);
        })
        .await?;
        for name in &found.with {
            self.edit(name, &|volume| set_fence(volume, true)).await?;
        }
        let pods = self.delete_pods(found, false).await?;
        self.await_end(&pods).await?;
        for Directory { node, name } in unused {
            if node.has(&name).await? {
                return Err(Failure(format!("a pod has begun to use volume {name}: try again")));
            }
        }
        for copy in &mut copies {
            let writers = Writers::Ending { seconds_max: STOP_MARGIN_SECONDS };
            if !copy.transfer.pass(writers, true).await? || !copy.compare().await? {
                return Err(Failure(format!(
                    "the copy of volume {} differs from the original",
                    copy.transfer.from.name
                )));
            }
        }
        let (root, copied_bytes) = (self.root(&found.to)?, sent_bytes.load(Ordering::Relaxed));
        self.advance(&[Phase::Switching], Phase::Switched, |record, volume| {
            record.copied_bytes = copied_bytes;
            switch(volume, found, &root);
        })
        .await
    }

    /// Records the progress until that fails.
    async fn report(&self, sent_bytes: &AtomicU64) -> Failure {
        loop {
            tokio::time::sleep(PROGRESS_PERIOD).await;
            let bytes = sent_bytes.load(Ordering::Relaxed);
            let recorded =
                self.advance(&[Phase::Copying], Phase::Copying, |record, _| record.copied_bytes = bytes);
            if let Err(failure) = recorded.await {
                return failure;
            }
        }
    }

    /// Fails if the switch was recorded after all, and the move then goes on from there.
    async fn give_up(&self, why: &str) -> Result<(), Failure> {
        self.advance(&[Phase::Copying, Phase::Switching], Phase::Undoing, |record, volume| {
            record.error = Some(why.to_owned());
            set_fence(volume, false);
        })
        .await
    }

    /// Gives the volumes back to their pods, and removes the copies that are not in use.
    async fn end(&self, volume: &PersistentVolume, found: &Move) -> Result<(), Failure> {
        let is_switched = found.phase == Phase::Switched;
        let (kept, other) = if is_switched { (&found.to, &found.from) } else { (&found.from, &found.to) };
        let root = if is_switched { self.root(kept).ok() } else { None };
        for name in &found.with {
            let [from, _] = self.places(found, name);
            self.edit(name, &|volume| match root.as_ref().filter(|_| self.is_at(volume, &from, true)) {
                Some(root) => switch(volume, found, root),
                None => set_fence(volume, false),
            })
            .await?;
        }
        if is_switched {
            // The scheduler may have placed one before it saw the fence.
            self.delete_pods(found, true).await?;
        }
        if let [Some(_), Some(other_node)] = [kept, other].map(|node| self.nodes.find("", node)) {
            let remove = async {
                for name in self.names(found) {
                    let [from, to] = self.places(found, name);
                    let (kept, other) = if is_switched { (to, from) } else { (from, to) };
                    let is_used =
                        self.volumes.get_opt(name).await?.is_some_and(|now| self.is_at(&now, &other, true));
                    // If a pod has had the new copy, this record is from before a restore, and that copy is the newer.
                    let is_newer =
                        !is_switched && other.state(name, &StateOptions::default()).await?.was_mounted;
                    if !is_used && !is_newer && kept.has(name).await? {
                        other.remove(name).await?;
                    }
                }
                Ok(())
            };
            let removed = while_ready(&self.nodes, &[kept, other], remove).await;
            // A copy on a read-only disk stays, and a later move to that node sets it aside.
            if !rejects_writes(&other_node) {
                removed?;
            }
        }
        self.advance(&[found.phase], if is_switched { Phase::Done } else { Phase::Failed }, |_, _| {})
            .await?;
        let mut plan = Plan::nothing();
        plan.note(match &found.error {
            None => {
                let path = found
                    .paths
                    .contains_key(self.name)
                    .then(|| format!(", in {}", volume.spec().local().path()));
                let text = format!("Moved from node {other} to {kept}{}", path.unwrap_or_default());
                Event::normal(reference(volume), "VolumeMoved", text)
            }
            Some(why) => Event::warning(reference(volume), "VolumeMoveFailed", why),
        });
        self.executor.run(plan, &Unobserved).await;
        Ok(())
    }

    /// Deletes the pods of the volumes that have a node, and returns them. With `only_stranded`, those stay whose node
    /// has the volume now.
    async fn delete_pods(&self, found: &Move, only_stranded: bool) -> Result<Vec<Pod>, Failure> {
        let mut deleted: Vec<Pod> = Vec::new();
        for name in self.names(found) {
            let Some(volume) = self.volumes.get_opt(name).await? else { continue };
            let (namespace, claim) =
                (volume.spec().claim_ref().namespace(), volume.spec().claim_ref().name());
            if namespace.is_empty() || claim.is_empty() {
                continue;
            }
            let pods = Api::<Pod>::namespaced(self.executor.client().clone(), namespace);
            let was_shared = found.paths_of(name).from.is_some_and(|path| path.is_shared);
            let placed = if was_shared {
                "spec.nodeName!=".to_owned()
            } else {
                format!("spec.nodeName={}", found.from)
            };
            let is_shared = found.paths_of(name).to.is_some_and(|path| path.is_shared);
            for pod in pods.list(&ListParams::default().fields(&placed)).await? {
                let node = pod.spec().node_name();
                let has_volume =
                    || self.nodes.find("", node).is_some_and(|node| is_shared && is_on(&volume, &node));
                if only_stranded && (node == found.to || has_volume()) {
                    continue;
                }
                let mut volumes = pod.spec().volumes().iter();
                let uses = volumes.any(|volume| claim_name(pod.name(), volume).as_deref() == Some(claim));
                let has_ended = is_terminal(&pod) && !pod.metadata().is_deleting();
                if !uses || has_ended || deleted.iter().any(|other| other.uid() == pod.uid()) {
                    continue;
                }
                delete(&pods, &pod, None).await?;
                deleted.push(pod);
            }
        }
        Ok(deleted)
    }

    /// Waits until none of the pods can start a container. One that has not mounted the volume yet may be about to.
    async fn await_end(&self, pods: &[Pod]) -> Result<(), Failure> {
        let begun = Instant::now();
        for pod in pods {
            let grace = pod.spec().termination_grace_period_seconds().unwrap_or(0);
            let api = Api::<Pod>::namespaced(self.executor.client().clone(), pod.namespace());
            while let Some(now) = api.get_opt(pod.name()).await?.filter(|now| now.uid() == pod.uid()) {
                // Its kubelet kills the containers, but cannot remove their files, and so never finishes the deletion. The
                // last pass still waits for the unmount of a volume that can be written.
                let is_stuck =
                    self.nodes.find("", pod.spec().node_name()).is_some_and(|node| rejects_writes(&node));
                if is_stuck
                    && (is_terminal(&now)
                        || begun.elapsed().as_secs() > grace.unsigned_abs().saturating_add(2))
                {
                    delete(&api, pod, Some(0)).await?;
                    break;
                }
                if is_terminal(&now) {
                    break;
                }
                if begun.elapsed().as_secs() > grace.unsigned_abs().saturating_add(STOP_MARGIN_SECONDS) {
                    return Err(Failure(format!("pod {} does not stop", pod.name())));
                }
                tokio::time::sleep(POD_POLL.max(begun.elapsed() / 50)).await;
            }
        }
        Ok(())
    }

    /// Changes the record and its volume in one write. Fails unless the move is in one of the phases `from`.
    async fn advance(
        &self,
        from: &[Phase],
        to: Phase,
        change: impl Fn(&mut Move, &mut PersistentVolume) + Sync,
    ) -> Result<(), Failure> {
        let advance = |volume: &mut PersistentVolume| {
            if let Some(mut record) = Move::of(volume).filter(|record| from.contains(&record.phase)) {
                record.phase = to;
                change(&mut record, volume);
                record.record(volume);
            }
        };
        match self.edit(self.name, &advance).await?.as_ref().and_then(Move::of) {
            Some(record) if record.phase == to => Ok(()),
            _ => Err(Failure("the move's annotation was changed".to_owned())),
        }
    }

    /// Changes the annotations, the path or the node affinity of a volume, unless it is gone. Returns the result.
    async fn edit(
        &self,
        name: &str,
        change: &(dyn Fn(&mut PersistentVolume) + Sync),
    ) -> Result<Option<PersistentVolume>, Failure> {
        loop {
            let Some(old) = self.volumes.get_opt(name).await? else { return Ok(None) };
            let mut new = old.clone();
            change(&mut new);
            if new == old {
                return Ok(Some(new));
            }
            let keys = old.annotations().iter().chain(new.annotations().iter()).map(|(key, _)| key);
            let annotations: BTreeMap<&str, Option<&str>> =
                keys.map(|key| (key, new.annotations().get(key))).collect();
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": new.resource_version(), "annotations": annotations},
                "spec": {"local": new.spec().local(), "nodeAffinity": new.spec().node_affinity()},
            }));
            match self.volumes.patch(name, &PatchParams::default(), &patch).await {
                Err(error) if is_conflict(&error) => {}
                patched => return Ok(Some(patched?)),
            }
        }
    }
}

/// Points a volume at its new place, on the node of `root`.
fn switch(volume: &mut PersistentVolume, found: &Move, root: &VolumeRoot) {
    ClassPath::record(found.paths_of(volume.name()).to.as_ref(), volume);
    root.assign(volume);
}

/// Deletes a pod, unless it is gone or replaced.
async fn delete(api: &Api<Pod>, pod: &Pod, grace_period_seconds: Option<u32>) -> Result<(), Failure> {
    let preconditions = Some(Preconditions { uid: Some(pod.uid().to_owned()), resource_version: None });
    match api
        .delete(pod.name(), &DeleteParams { preconditions, grace_period_seconds, ..DeleteParams::default() })
        .await
    {
        Err(error) if !has_code(&error, 404) && !is_conflict(&error) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Copies and hashes while the pods run, so that little of either is left for when they do not.
async fn copy_live(copies: &mut [Verified], sent_bytes: &AtomicU64) -> Result<(), Failure> {
    let mut last_bytes = u64::MAX;
    for _ in 0..LIVE_PASSES_MAX {
        let (begun, before) = (Instant::now(), sent_bytes.load(Ordering::Relaxed));
        for copy in &mut *copies {
            copy.transfer.pass(Writers::Running, false).await?;
            copy.compare().await?;
        }
        let bytes = sent_bytes.load(Ordering::Relaxed) - before;
        if begun.elapsed() < SHORT_PASS || bytes > last_bytes / 2 {
            break;
        }
        last_bytes = bytes;
    }
    Ok(())
}
