//! VolumeAttachments: a volume is attached where pods need it, to one node if it is exclusive, and while it is in use.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, PersistentVolume, PersistentVolumeAccessMode as Mode, PersistentVolumeClaim, Pod,
};
use isopod_api::view::storage::VolumeAttachment;
use isopod_rules::node::is_ready;
use isopod_rules::pod::is_terminal;
use isopod_rules::volumes::claim_name;

use super::knowledge::{Changes, Disruptions};
use super::predicates::{has_kubelet, is_active};
use super::volumes::{claim_names, is_of_driver};
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, ContainerChange, Occurrence, World, describe, node_name};

const CONTROLLER: &str = "attachdetach-controller";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

#[derive(Default)]
pub(super) struct Attachments {
    disruptions: Disruptions,
    created: Changes,
    /// By name, when a node became or stopped being healthy.
    health: Changes,
    /// The mounted volumes of each pod that has started a container. They outlast a forced deletion of the pod.
    mounted: BTreeMap<String, Vec<String>>,
}

impl Check for Attachments {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.disruptions.observe(occurrence, world);
        match occurrence {
            Occurrence::Container(ContainerChange { container, exit_code: None }) => {
                // After a restore, a Node may lack the volumes that its kubelet has reported as in use.
                let pod = world
                    .objects
                    .by_uid(&container.pod_uid)
                    .map(Pod::of)
                    .filter(|_| world.restored.is_none());
                if let Some(pod) = pod {
                    let used = volumes_of(pod, world).filter(|volume| is_mounted(volume, pod));
                    let names = || used.map(|volume| volume.name().to_owned()).collect();
                    self.mounted.entry(container.pod_uid.clone()).or_insert_with(names);
                }
            }
            Occurrence::Restored(_) => self.mounted.clear(),
            Occurrence::Write(write) => {
                if let Some((old, new)) = write.of::<Node>() {
                    let has_changed = old.is_some_and(is_healthy) != new.is_some_and(is_healthy);
                    self.health.note(write.object().metadata().name(), has_changed, world);
                }
                match write.of::<VolumeAttachment>().filter(|_| write.is_by(CONTROLLER)) {
                    Some((None, Some(new))) => return self.attaches(new, world),
                    Some((Some(old), _)) if write.starts_deletion() => return self.detaches(old, world),
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        let objects = &world.objects;
        for attachment in objects.all::<VolumeAttachment>() {
            let near = objects.all::<Pod>().filter(|pod| pod.spec().node_name() == node_of(attachment));
            let mut claims = near.filter(|pod| !is_terminal(pod)).flat_map(|pod| claims_of(pod, world));
            let is_needed = claims.any(|claim| claim.spec().volume_name() == volume_of(attachment));
            require(is_needed, "unneeded-volume-is-detached", || summary(attachment))?;
        }
        let attached =
            || objects.all::<VolumeAttachment>().filter(|attachment| attachment.status().attached());
        for node in objects.all::<Node>().filter(|node| has_kubelet(node.name(), world)) {
            let listed = node.status().volumes_attached();
            let count = attached().filter(|attachment| node_of(attachment) == node.name()).count();
            require(listed.len() == count, "node-lists-attached-volumes", || {
                format!("{} has {count} attachments and lists {listed:?}", node.name())
            })?;
            for pod in
                objects.all::<Pod>().filter(|pod| is_active(pod) && pod.spec().node_name() == node.name())
            {
                for volume in volumes_of(pod, world).filter(|volume| is_attachable(volume)) {
                    let mut places = attached().filter(|attachment| volume_of(attachment) == volume.name());
                    let is_served = places.any(|place| node_of(place) == node.name() || is_exclusive(volume));
                    require(is_served, "needed-volume-is-attached", || {
                        format!("{} needs {} on {}", describe(pod.json()), volume.name(), node.name())
                    })?;
                }
            }
        }
        Ok(())
    }
}

impl Attachments {
    fn is_disrupted(&self, world: &World) -> bool {
        self.disruptions.hit(Component::ControllerManager, world.horizon(), world)
    }

    fn attaches(&mut self, new: &VolumeAttachment, world: &World) -> Verdict {
        self.created.note(new.uid(), true, world);
        if !world.objects.get("", volume_of(new)).is_some_and(is_exclusive) {
            return Ok(());
        }
        let rival = world.objects.all::<VolumeAttachment>().find(|other| {
            volume_of(other) == volume_of(new)
                && node_of(other) != node_of(new)
                && (other.status().attached() || !other.metadata().is_deleting())
                && (self.created.is_known(other.uid(), world) || !self.is_disrupted(world))
        });
        require(rival.is_none(), "exclusive-volume-on-one-node", || {
            format!("{}, and to {}", summary(new), node_of(rival.unwrap_or_default()))
        })
    }

    /// A delayed deletion can arrive after the volume was offered to the node again.
    fn detaches(&self, old: &VolumeAttachment, world: &World) -> Verdict {
        let node = node_of(old);
        let is_safe =
            world.objects.get("", node).is_some_and(is_healthy) && self.health.is_known(node, world);
        let user =
            world.containers.iter().filter(|container| node_name(container.node) == node).find(|container| {
                self.mounted
                    .get(&container.pod_uid)
                    .is_some_and(|names| names.iter().any(|name| name == volume_of(old)))
            });
        require(
            user.is_none() || !is_safe || self.is_disrupted(world),
            "used-volume-stays-attached",
            || format!("{} is being detached from {user:?}", volume_of(old)),
        )?;
        // A kubelet mounts what its Node lists.
        let volume = world.objects.get::<PersistentVolume>("", volume_of(old)).unwrap_or_default();
        let suffix = format!("^{}", volume.spec().csi().volume_handle());
        let listed = world.objects.get::<Node>("", node).unwrap_or_default().status().volumes_attached();
        let is_listed = listed.iter().any(|entry| entry.name().ends_with(&suffix));
        require(!is_listed || !is_safe || self.is_disrupted(world), "listed-volume-stays-attached", || {
            summary(old)
        })
    }
}

fn node_of(attachment: &VolumeAttachment) -> &str {
    attachment.spec().node_name()
}

fn volume_of(attachment: &VolumeAttachment) -> &str {
    attachment.spec().source().persistent_volume_name().unwrap_or_default()
}

fn summary(attachment: &VolumeAttachment) -> String {
    format!("{} is attached to {}", volume_of(attachment), node_of(attachment))
}

fn claims_of<'w>(pod: &'w Pod, world: &'w World) -> impl Iterator<Item = &'w PersistentVolumeClaim> {
    claim_names(pod).filter_map(|name| world.objects.get(pod.namespace(), &name))
}

/// The volumes that are bound to a pod's claims. The claim of an ephemeral volume may be that of an earlier pod.
fn volumes_of<'w>(pod: &'w Pod, world: &'w World) -> impl Iterator<Item = &'w PersistentVolume> {
    let is_named = |claim: &PersistentVolumeClaim| {
        pod.spec()
            .volumes()
            .iter()
            .any(|volume| volume.persistent_volume_claim().claim_name() == claim.name())
    };
    let own = claims_of(pod, world)
        .filter(move |claim| is_named(claim) || claim.controller_uid() == Some(pod.uid()));
    own.filter(|claim| !claim.metadata().is_deleting()).filter_map(|claim| {
        let volume = world.objects.get::<PersistentVolume>("", claim.spec().volume_name());
        volume.filter(|volume| volume.spec().claim_ref().uid() == claim.uid())
    })
}

/// A kubelet neither mounts nor reports a volume that no container uses.
fn is_mounted(volume: &PersistentVolume, pod: &Pod) -> bool {
    let (spec, claim) = (pod.spec(), volume.spec().claim_ref().name());
    let is_used = |name: &str| {
        let mut containers = spec.containers().iter().chain(spec.init_containers().iter());
        containers.any(|container| container.volume_mounts().iter().any(|mount| mount.name() == name))
    };
    spec.volumes()
        .iter()
        .any(|own| claim_name(pod.name(), own).as_deref() == Some(claim) && is_used(own.name()))
}

fn is_attachable(volume: &PersistentVolume) -> bool {
    is_of_driver(volume) && !volume.metadata().is_deleting()
}

fn is_exclusive(volume: &PersistentVolume) -> bool {
    volume
        .spec()
        .access_modes()
        .iter()
        .all(|mode| mode == Mode::ReadWriteOnce || mode == Mode::ReadWriteOncePod)
}

/// Whether no volume may be detached from the node by force.
fn is_healthy(node: &Node) -> bool {
    is_ready(node) && node.spec().taints().iter().all(|taint| taint.key() != OUT_OF_SERVICE)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{claim, named, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn an_exclusive_volume_stays_with_its_running_pod() {
        let mut scene = Scene::new(Attachments::default());
        let to = |node: &str| {
            named(&format!("to-{node}"))
                .spec(json!({"nodeName": node, "source": {"persistentVolumeName": "v"}}))
        };
        scene.put("Node", named("n0").ready(true));
        scene.put(
            "PersistentVolume",
            named("v").spec(json!({"accessModes": ["ReadWriteOnce"], "claimRef": {"name": "c", "uid": "c"}})),
        );
        scene.put("PersistentVolumeClaim", claim("c").spec(json!({"volumeName": "v"})));
        assert_eq!(scene.write(controller(CONTROLLER), "VolumeAttachment", to("n0")), "");
        assert_eq!(scene.settled(), "unneeded-volume-is-detached");
        scene.put(
            "Pod",
            pod("a").on("n0").spec(json!({
                "containers": [{"name": "c", "volumeMounts": [{"name": "files"}]}],
                "volumes": [{"name": "files", "persistentVolumeClaim": {"claimName": "c"}}],
            })),
        );
        scene.start("a");
        scene.wait();
        assert_eq!(
            scene.write(controller(CONTROLLER), "VolumeAttachment", to("n1")),
            "exclusive-volume-on-one-node"
        );
        assert_eq!(
            scene.remove(controller(CONTROLLER), "VolumeAttachment", "to-n0"),
            "used-volume-stays-attached"
        );
    }

    #[test]
    fn a_volume_is_mounted_only_if_a_container_uses_it() {
        let volume = json!({"spec": {"claimRef": {"name": "c"}}});
        for (mount, expected) in [("files", true), ("other", false)] {
            let user = json!({"spec": {
                "containers": [{"volumeMounts": [{"name": mount}]}],
                "volumes": [{"name": "files", "persistentVolumeClaim": {"claimName": "c"}}],
            }});
            assert_eq!(is_mounted(PersistentVolume::of(&volume), Pod::of(&user)), expected);
        }
    }

    #[test]
    fn a_volume_leaves_the_status_of_its_node_before_it_is_detached() {
        for (name, expected) in
            [("kubernetes.io/csi/d^other", ""), ("kubernetes.io/csi/d^h", "listed-volume-stays-attached")]
        {
            let mut scene = Scene::new(Attachments::default());
            scene.put("Node", named("n0").ready(true).status(json!({"volumesAttached": [{"name": name}]})));
            scene.put("PersistentVolume", named("v").spec(json!({"csi": {"volumeHandle": "h"}})));
            let spec = json!({"nodeName": "n0", "source": {"persistentVolumeName": "v"}});
            scene.put("VolumeAttachment", named("a").spec(spec));
            scene.wait();
            assert_eq!(scene.remove(controller(CONTROLLER), "VolumeAttachment", "a"), expected);
        }
    }
}
