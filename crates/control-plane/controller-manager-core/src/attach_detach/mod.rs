//! The attach/detach controller: attaches volumes to the nodes whose pods need them and detaches them from the rest.
//!
//! The controller creates VolumeAttachment objects, which the CSI driver's external attacher acts on. Attached volumes
//! are listed in the node's `status.volumesAttached`; the kubelet mounts only those. A volume in `status.volumesInUse`
//! is not detached unless the node is marked out of service, or is not ready and has kept the volume for [`PATIENCE`].
//! Matches upstream's pkg/controller/volume/attachdetach.
//!
//! All decisions derive from API objects. Only timers and the events already emitted are kept between passes, so a
//! restart loses no volume but restarts the force-detach timeout.
//!
//! In-tree volume types are handled by the CSI drivers they were migrated to. For an inline volume, which has no
//! PersistentVolume (PV), the VolumeAttachment carries the equivalent PV spec.
//!
//! Unlike upstream, a ReadWriteOnce volume whose attachment to one node is failing is not attached to another, since
//! the first attachment may still succeed. A VolumeAttachment whose PV was deleted is removed once its node stops using
//! the volume, even after a restart of the controller; it would otherwise stay forever.

mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View as _;
use isopod_api::view::core::{AttachedVolume, Node, Pod};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::storage::{VolumeAttachment, VolumeAttachmentSpec};
use isopod_rules::node::is_ready;
use jiff::Timestamp;

use crate::meta::{reference, until};
use crate::node_lifecycle::taints;
use crate::plan::{Action, Continuation, Event, Outcome, PatchKind, Plan, Step, Tail, Target, Tolerate};

pub use volume::{Volume, attached, needs_volumes};

/// How long an unready node may keep a volume that none of its pods needs, before it is force-detached.
pub const PATIENCE: Duration = Duration::from_secs(6 * 60);
/// How long a driver may take to attach before the pods get a warning event.
const ATTACHING_MAX: Duration = Duration::from_secs(2 * 60);
/// How long a new attachment may be missing from the cache before it is created again.
const UNSEEN_MAX: Duration = Duration::from_secs(60);
/// The node annotation by which the kubelet leaves attaching to this controller.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const FAILED: &str = "FailedAttachVolume";

/// The state of one existing or desired attachment.
#[derive(Clone, Debug, Default)]
struct AttachmentState {
    /// When attaching started.
    attaching: Option<Timestamp>,
    /// When the last pod stopped needing it.
    unneeded: Option<Timestamp>,
    /// Whether the pods got an event saying that the volume is attached to another node.
    blocked: bool,
    /// The last failure reported to the pods.
    last_failure: String,
}

/// State kept between passes.
#[derive(Debug, Default)]
pub struct AttachmentHistory {
    /// By node, then by attachment.
    nodes: BTreeMap<String, BTreeMap<String, AttachmentState>>,
    /// Attachments that were created but not yet observed, with their volume and creation time.
    created: BTreeMap<String, (String, Timestamp)>,
    /// The last `status.volumesInUse` of deleted Nodes that may still have attachments.
    last_in_use: BTreeMap<String, Vec<String>>,
}

impl AttachmentHistory {
    /// Call when the named VolumeAttachment was observed, or could not be created.
    pub fn settled(&mut self, attachment: &str) {
        self.created.remove(attachment);
    }

    /// Call with the last state of a deleted Node, before reconciling it.
    pub fn node_deleted(&mut self, node: &Node) {
        self.last_in_use.insert(node.name().to_owned(), in_use(node));
    }
}

/// A node with its volumes.
pub struct View<'a> {
    /// Its name.
    pub name: &'a str,
    /// The Node, if there is one.
    pub node: Option<&'a Node>,
    /// Volumes that its pods need, with those pods.
    pub wanted: Vec<(Volume, Vec<Arc<Pod>>)>,
    /// Its VolumeAttachments, with their volumes.
    pub attachments: Vec<(Volume, Arc<VolumeAttachment>)>,
    /// Whether a volume is attached to another node, and which pods need it there.
    pub elsewhere: &'a dyn Fn(&Volume) -> Option<Vec<Arc<Pod>>>,
    /// Whether to force-detach after [`PATIENCE`] (`--disable-force-detach-on-timeout`).
    pub force_detach: bool,
}

/// The changes for one node.
#[derive(Default)]
struct Changes {
    plan: Plan,
    seen: BTreeMap<String, AttachmentState>,
    create: Vec<Action>,
    delete: Vec<Action>,
    /// Volumes that pods may mount, by their names in the status, with the events for those that are new.
    usable: BTreeMap<String, Vec<Event>>,
    /// A volume is being detached on the strength of the kubelet's last report.
    checked: bool,
}

fn in_use(node: &Node) -> Vec<String> {
    node.status().volumes_in_use().to_strings()
}

fn warn_pods(plan: &mut Plan, pods: &[Arc<Pod>], text: &str) {
    pods.iter().for_each(|pod| plan.note(Event::warning(reference(pod.as_ref()), FAILED, text)));
}

/// Reconciles the volumes of one node.
pub fn reconcile(view: &View<'_>, memory: &mut AttachmentHistory, now: Timestamp) -> Plan {
    let before = memory.nodes.remove(view.name).unwrap_or_default();
    if view.node.is_some() || view.attachments.is_empty() {
        memory.last_in_use.remove(view.name);
    }
    if view.node.is_some_and(|node| !node.annotations().contains_key(MANAGED)) {
        return Plan::nothing();
    }
    let mut changes = Changes::default();
    for (volume, pods) in view.wanted.iter().filter(|_| view.node.is_some()) {
        let name = volume.attachment(view.name);
        let seen = before.get(&name).cloned().unwrap_or_default();
        match view.attachments.iter().find(|(_, there)| there.name() == name) {
            Some((_, there)) => changes.follow(volume, pods, there, seen, now),
            None => changes.attach(view, volume, pods, seen, memory, now),
        }
    }
    let in_use = view.node.map(in_use).or_else(|| memory.last_in_use.get(view.name).cloned());
    // By the names of attachments, since the handle of a volume whose PV is gone may be unknown.
    let used = in_use.iter().flatten().filter_map(|name| Volume::from_status(name));
    let used: BTreeSet<String> = used.map(|volume| volume.attachment(view.name)).collect();
    for (volume, there) in &view.attachments {
        if !changes.seen.contains_key(there.name()) {
            let seen = before.get(there.name()).cloned().unwrap_or_default();
            // If the Node was deleted before this process started, its mounts are unknown.
            let mounted = in_use.is_none() || used.contains(there.name());
            changes.detach(view, volume, there, mounted, seen, now);
        }
    }
    let Changes { mut plan, seen, create, delete, usable, checked } = changes;
    if !seen.is_empty() {
        memory.nodes.insert(view.name.to_owned(), seen);
    }
    let mut after = Plan::nothing();
    after.steps.extend(view.node.and_then(|node| report(node, usable, checked)).map(Step::One));
    if !delete.is_empty() {
        after.steps.push(Step::All(delete));
    }
    if create.is_empty() {
        plan.steps.extend(after.steps);
    } else {
        // A failed attach must not block detaching.
        plan.steps.push(Step::All(create));
        plan.then = (!after.is_idle()).then(|| Box::new(|_: &Outcome| after) as Continuation);
    }
    plan
}

impl Changes {
    /// A volume that is needed and has its attachment.
    fn follow(
        &mut self,
        volume: &Volume,
        pods: &[Arc<Pod>],
        there: &VolumeAttachment,
        mut seen: AttachmentState,
        now: Timestamp,
    ) {
        seen.unneeded = None;
        // An attachment that is being deleted is unusable, and is recreated once it is gone.
        let status = if there.deleting() { Default::default() } else { there.status() };
        let failed = |why: &str| format!("AttachVolume.Attach failed for volume {:?} : {why}", volume.name);
        if status.attached() {
            let text = format!("AttachVolume.Attach succeeded for volume {:?} ", volume.name);
            let event =
                |pod: &Arc<Pod>| Event::normal(reference(pod.as_ref()), "SuccessfulAttachVolume", &text);
            self.usable.insert(volume.in_status(), pods.iter().map(event).collect());
            seen = AttachmentState::default();
        } else if let Some(error) = status.attach_error().if_set() {
            let text = failed(error.message());
            let failure = format!("{text} {}", error.time());
            if seen.last_failure != failure {
                warn_pods(&mut self.plan, pods, &text);
                seen.last_failure = failure;
            }
        } else {
            let mut since = seen.attaching.unwrap_or(now);
            if until(now, since) >= ATTACHING_MAX {
                let (driver, handle) = (&volume.driver, &volume.handle);
                let why = match there.deleting() {
                    true => "volume attachment is being deleted".to_owned(),
                    false => format!(
                        "timed out waiting for external-attacher of {driver} CSI driver to attach volume {handle}"
                    ),
                };
                warn_pods(&mut self.plan, pods, &failed(&why));
                since = now;
            }
            seen.attaching = Some(since);
            self.plan.requeue(ATTACHING_MAX.saturating_sub(until(now, since)));
        }
        self.seen.insert(there.name().to_owned(), seen);
    }

    /// A volume that is needed and has no attachment.
    fn attach(
        &mut self,
        view: &View<'_>,
        volume: &Volume,
        pods: &[Arc<Pod>],
        mut seen: AttachmentState,
        memory: &mut AttachmentHistory,
        now: Timestamp,
    ) {
        let name = volume.attachment(view.name);
        let key = volume.in_status();
        memory.created.retain(|_, (_, at)| until(now, *at) < UNSEEN_MAX);
        if memory.created.contains_key(&name) {
            self.plan.requeue(UNSEEN_MAX);
            self.seen.insert(name, seen);
            return;
        }
        if volume.exclusive {
            let under_way = memory.created.values().any(|(of, _)| *of == key);
            let others = (view.elsewhere)(volume);
            if under_way || others.is_some() {
                // Warn only once, even if the pods on the other node change.
                if !std::mem::replace(&mut seen.blocked, true) {
                    for pod in pods {
                        let text = taken(volume, pod.namespace(), others.as_deref().unwrap_or_default());
                        self.plan.note(Event::warning(reference(pod.as_ref()), FAILED, text));
                    }
                }
                self.plan.requeue(UNSEEN_MAX);
                self.seen.insert(name, seen);
                return;
            }
        }
        let attachment = VolumeAttachment::named("", &name).with(
            VolumeAttachment::SPEC,
            VolumeAttachmentSpec::default()
                .with(VolumeAttachmentSpec::ATTACHER, &volume.driver)
                .with(VolumeAttachmentSpec::NODE_NAME, view.name)
                .with(VolumeAttachmentSpec::SOURCE, volume.source()),
        );
        let mut create =
            Action::create(&attachment).tolerating(Tolerate { already_exists: true, ..Tolerate::default() });
        let text = format!("AttachVolume.Attach failed for volume {:?} : ", volume.name);
        for pod in pods {
            let event = Event::warning(reference(pod.as_ref()), FAILED, &text).tail(Tail::Error);
            create = create.err_event(event);
        }
        self.create.push(create);
        memory.created.insert(name.clone(), (key, now));
        self.seen.insert(name, AttachmentState { attaching: Some(now), ..AttachmentState::default() });
    }

    /// An attachment that no pod of the node needs.
    fn detach(
        &mut self,
        view: &View<'_>,
        volume: &Volume,
        there: &VolumeAttachment,
        mounted: bool,
        mut seen: AttachmentState,
        now: Timestamp,
    ) {
        if there.deleting() {
            return;
        }
        let since = *seen.unneeded.get_or_insert(now);
        let key = volume.in_status();
        let ready = view.node.is_some_and(is_ready);
        let left = PATIENCE.saturating_sub(until(now, since));
        let lost = !ready && left.is_zero() && view.force_detach;
        let out = view.node.is_some_and(|node| taints::of(node).iter().any(|t| t.key() == OUT_OF_SERVICE));
        if mounted && !lost && !out {
            if !ready && !left.is_zero() {
                self.plan.requeue(left);
            }
            if there.status().attached() {
                self.usable.insert(key, Vec::new());
            }
            self.seen.insert(there.name().to_owned(), seen);
            return;
        }
        self.checked |= !lost && !out;
        self.delete.push(Action::delete(there));
    }
}

/// The Multi-Attach error of an exclusive volume that is attached to another node. It names only pods of the namespace
/// in which it is reported.
fn taken(volume: &Volume, namespace: &str, pods: &[Arc<Pod>]) -> String {
    let local = pods.iter().filter(|pod| pod.namespace() == namespace);
    let names: Vec<&str> = local.map(|pod| pod.name()).collect();
    let used = "Volume is already used by";
    let why = match (names.join(", ").as_str(), pods.len() - names.len()) {
        ("", 0) => {
            "Volume is already exclusively attached to one node and can't be attached to another".to_owned()
        }
        ("", others) => format!("{used} {others} pod(s) in different namespaces"),
        (names, 0) => format!("{used} pod(s) {names}"),
        (names, others) => format!("{used} pod(s) {names} and {others} pod(s) in different namespaces"),
    };
    format!("Multi-Attach error for volume {:?} {why}", volume.name)
}

/// Updates the node's `status.volumesAttached`, if it changed.
///
/// A volume is removed from the list before it is detached. The kubelet first reports a volume as in use, and then
/// checks the list. With `checked`, the write is therefore conditional on the node's resource version, even if it
/// changes nothing, since the cached node may be stale.
fn report(node: &Node, mut usable: BTreeMap<String, Vec<Event>>, checked: bool) -> Option<Action> {
    let had = node.status().volumes_attached().as_slice();
    let mut list: Vec<AttachedVolume> =
        had.iter().filter(|entry| usable.remove(entry.name()).is_some()).cloned().collect();
    list.extend(usable.keys().map(|name| {
        AttachedVolume::default().with(AttachedVolume::NAME, name).with(AttachedVolume::DEVICE_PATH, "")
    }));
    if list == had && !checked {
        return None;
    }
    let mut patch = json!({"status": {"volumesAttached": list}});
    if checked {
        patch.metadata_mut().set(ObjectMeta::RESOURCE_VERSION, node.resource_version());
    }
    let action = Action::patch_status(Target::of(node), PatchKind::Merge, patch);
    Some(usable.into_values().flatten().fold(action, Action::ok_event))
}

#[cfg(test)]
mod tests;
