//! Runs the attach/detach controller for CSI volumes. Keys are node names, including those of deleted nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::storage::{CSIDriver, VolumeAttachment};
use isopod_client::{Change, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::attach_detach::{
    AttachmentHistory, View, Volume, attached, needs_volumes, reconcile,
};
use isopod_controller_manager_core::plan::Write;
use isopod_controller_manager_core::pods;
use isopod_controller_manager_core::storage_protection::claims_of;
use isopod_rules::node::condition_status;
use isopod_rules::volumes::ephemeral_claim_name;
use parking_lot::Mutex;

use super::{BY_NODE, storage_protection};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Progress, Running};

/// Index of the pods with a volume that may need attaching, by their node.
const WITH_VOLUMES: &str = "nodeOfVolumes";
/// Index of attachments by the volume they attach.
const BY_VOLUME: &str = "persistentVolumeName";
/// Index of PVs by driver and volume handle, which several PVs may share.
const BY_HANDLE: &str = "volumeHandle";

fn node_key(name: &str) -> ObjectKey {
    ObjectKey::new("", name)
}

fn volume_name(attachment: &VolumeAttachment) -> &str {
    attachment.spec().source().persistent_volume_name().unwrap_or_default()
}

/// The caches of volumes and of the pods that use them.
#[derive(Clone)]
struct VolumeCaches {
    pods: Store<Pod>,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    drivers: Store<CSIDriver>,
    attachments: Store<VolumeAttachment>,
}

impl VolumeCaches {
    /// Pods that need a volume, on whatever node.
    fn users(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let Some(held) = volume.spec().claim_ref().if_set() else { return vec![] };
        self.users_of_claim(held.namespace(), held.name())
    }

    fn users_of_claim(&self, namespace: &str, name: &str) -> Vec<Arc<Pod>> {
        let mut users = self.pods.by_index(storage_protection::BY_CLAIM, &format!("{namespace}/{name}"));
        users.retain(|pod| needs_volumes(pod));
        users
    }

    /// Enqueues the nodes whose pods need a volume.
    fn wake(&self, queue: &WorkQueue<ObjectKey>, users: &[Arc<Pod>]) {
        users.iter().for_each(|pod| queue.add(node_key(pods::node(pod))));
    }

    /// The volume of a claim that a pod mounts, if it has one that a driver attaches.
    fn attachable(&self, pod: &Pod, name: &str) -> Option<Volume> {
        let claim = self.claims.get(&ObjectKey::new(pod.namespace(), name))?;
        let mut volumes = pod.spec().volumes().iter();
        let ephemeral =
            volumes.any(|v| v.ephemeral().is_set() && name == ephemeral_claim_name(pod.name(), v.name()));
        if ephemeral && !claim.controlled_by(pod.uid()) {
            return None;
        }
        let volume = self.volumes.get(&node_key(claim.spec().volume_name()))?;
        if volume.spec().claim_ref().uid() != claim.uid() {
            return None;
        }
        Volume::of(&volume).filter(|volume| self.is_attached(volume))
    }

    /// Whether the volume's driver requires attaching. A driver without a CSIDriver object does.
    fn is_attached(&self, volume: &Volume) -> bool {
        let driver = self.drivers.get(&node_key(&volume.driver));
        driver.is_none_or(|driver| driver.spec().attach_required() != Some(false))
    }

    fn wanted(&self, node: &str) -> Vec<(Volume, Vec<Arc<Pod>>)> {
        let mut wanted: BTreeMap<Volume, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in self.pods.by_index(WITH_VOLUMES, node).into_iter().filter(|pod| needs_volumes(pod)) {
            let own = Volume::of_pod(&pod).into_iter().filter(|volume| self.is_attached(volume));
            for volume in claims_of(&pod).iter().filter_map(|claim| self.attachable(&pod, claim)).chain(own) {
                wanted.entry(volume).or_default().push(pod.clone());
            }
        }
        wanted.into_iter().collect()
    }

    fn attachments(&self, name: &str, node: Option<&Node>) -> Vec<(Volume, Arc<VolumeAttachment>)> {
        let there = self.attachments.by_index(BY_NODE, name).into_iter();
        there
            .filter_map(|attachment| {
                let volume = self.volumes.get(&node_key(volume_name(&attachment)));
                Some((attached(&attachment, volume.as_deref(), node)?, attachment))
            })
            .collect()
    }

    /// The pods that need a volume on other nodes, if it is attached to one.
    fn elsewhere(&self, volume: &Volume, node: &str) -> Option<Vec<Arc<Pod>>> {
        let volumes = self.volumes.by_index(BY_HANDLE, &volume.in_status());
        // Attachments of inline volumes name no PV.
        let names = volumes.iter().map(|volume| volume.name()).chain([""]);
        let mut there: Vec<_> = names.flat_map(|name| self.attachments.by_index(BY_VOLUME, name)).collect();
        there.retain(|attachment| {
            attachment.spec().node_name() != node
                && volume.attachment(attachment.spec().node_name()) == attachment.name()
        });
        if there.is_empty() {
            return None;
        }
        let mut users: Vec<_> = volumes.iter().flat_map(|volume| self.users(volume)).collect();
        users.retain(|pod| there.iter().any(|attachment| attachment.spec().node_name() == pods::node(pod)));
        Some(users)
    }
}

/// The node fields that affect its volumes.
fn facts(node: &Node) -> impl PartialEq + '_ {
    let (status, ready) = (node.status(), condition_status(node, "Ready"));
    (status.volumes_attached(), status.volumes_in_use(), ready, node.spec().taints(), node.annotations())
}

/// The node of a pod that has a volume that may need attaching.
fn node_of_volumes(pod: &Pod) -> Option<&str> {
    let has_volumes = || !claims_of(pod).is_empty() || !Volume::of_pod(pod).is_empty();
    Some(pods::node(pod)).filter(|node| !node.is_empty() && has_volumes())
}

fn follow_pods(control: &mut ControlLoop, context: &Context) {
    control.on(&context.informers.get::<Pod>(), |queue, change| {
        let place = |pod: &Pod| needs_volumes(pod).then(|| pods::node(pod).to_owned());
        let before = match change {
            // A list may show another pod under the same name, with other volumes or on another node.
            Change::Updated { old, new } if old.uid() != new.uid() => node_of_volumes(old),
            Change::Updated { old, new } if place(old) == place(new) => return,
            _ => None,
        };
        for node in before.into_iter().chain(node_of_volumes(change.object())) {
            queue.add(node_key(node));
        }
    });
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let informers = &context.informers;
    let (pods, nodes) = (informers.get::<Pod>(), informers.get::<Node>());
    let (claims, volumes) = (informers.get::<PersistentVolumeClaim>(), informers.get::<PersistentVolume>());
    let (drivers, attachments) = (informers.get::<CSIDriver>(), informers.get::<VolumeAttachment>());
    pods.add_index(WITH_VOLUMES, |pod| node_of_volumes(pod).map(str::to_owned).into_iter().collect());
    storage_protection::index_pods_by_claim(&pods);
    attachments.add_index(BY_NODE, |attachment| vec![attachment.spec().node_name().to_owned()]);
    attachments.add_index(BY_VOLUME, |attachment| vec![volume_name(attachment).to_owned()]);
    volumes.add_index(BY_HANDLE, |volume| Volume::of(volume).iter().map(Volume::in_status).collect());
    let known = VolumeCaches {
        pods: pods.store(),
        claims: claims.store(),
        volumes: volumes.store(),
        drivers: drivers.store(),
        attachments: attachments.store(),
    };
    let memory: Arc<Mutex<AttachmentHistory>> = Arc::default();

    let mut control = ControlLoop::new(context, "attachdetach", "attachdetach-controller");
    follow_pods(&mut control, context);
    let last = memory.clone();
    control.on(&nodes, move |queue, change| match change {
        Change::Deleted(node) => {
            last.lock().node_deleted(node);
            queue.add(change.key());
        }
        Change::Updated { old, new } if facts(old) == facts(new) => {}
        _ => queue.add(change.key()),
    });
    let (of, seen) = (known.clone(), memory.clone());
    control.on(&attachments, move |queue, change| {
        let attachment = change.object();
        seen.lock().settled(attachment.name());
        queue.add(node_key(attachment.spec().node_name()));
        if matches!(change, Change::Deleted(_))
            && let Some(volume) = of.volumes.get(&node_key(volume_name(attachment)))
            && let Some(volume) = Volume::of(&volume)
        {
            for volume in of.volumes.by_index(BY_HANDLE, &volume.in_status()) {
                of.wake(queue, &of.users(&volume));
            }
        }
    });
    let of = known.clone();
    control.on(&claims, move |queue, change| {
        if let Change::Updated { old, new } = change
            && old.uid() == new.uid()
            && old.spec().volume_name() == new.spec().volume_name()
        {
            return;
        }
        let claim = change.object();
        of.wake(queue, &of.users_of_claim(claim.namespace(), claim.name()));
    });
    let of = known.clone();
    control.on(&volumes, move |queue, change| {
        // A pod may be on its node before the PV that its PVC names is bound.
        let is_same = matches!(change, Change::Updated { old, new }
            if old.spec().claim_ref().uid() == new.spec().claim_ref().uid());
        if !is_same {
            of.wake(queue, &of.users(change.object()));
        }
    });
    let all = nodes.store();
    control.on(&drivers, move |queue, change| {
        // `attachRequired` is immutable, so updates do not matter.
        if !matches!(change, Change::Updated { .. }) {
            all.keys().into_iter().for_each(|key| queue.add(key));
        }
    });
    let shared_memory = memory.clone();
    control.on_write(move |write, progress| {
        if let Write::Create { target, .. } = write
            && progress != Progress::Planned
        {
            shared_memory.lock().settled(&target.name);
        }
    });
    let (nodes, clock) = (nodes.store(), context.clock.clone());
    let force_detach = context.config.force_detach_on_timeout;
    Some(control.run(move |key, _| {
        let node = nodes.get(key);
        let view = View {
            name: key.name(),
            node: node.as_deref(),
            wanted: known.wanted(key.name()),
            attachments: known.attachments(key.name(), node.as_deref()),
            elsewhere: &|volume| known.elsewhere(volume, key.name()),
            force_detach,
        };
        reconcile(&view, &mut memory.lock(), clock.now())
    }))
}
