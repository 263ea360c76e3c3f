//! What becomes of a pod on a node, judged from its programs and from the objects that it needs.

use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    ConfigMap, Container, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, Probe, RestartPolicy,
    Secret, TaintEffect, Volume,
};
use isopod_rules::node_affinity::Term;
use isopod_rules::{pod, taints, volumes};

use crate::nodes::{CLASS_IMMEDIATE, CLASS_ZONAL};
use crate::program::{MISSING_IMAGE, Program};
use crate::world::World;

/// The prefixes of the sysctls that a kubelet allows by default.
const SAFE_SYSCTLS: [&str; 7] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_",
    "net.ipv4.tcp_syncookies",
];

/// The course of a pod that nothing disturbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Course {
    /// It runs and is ready.
    Serves,
    /// It runs, and a readiness probe always fails.
    NeverReady,
    /// It runs, and then succeeds or fails.
    Finishes,
    /// An init container never exits.
    Initializes,
    /// Containers exit or are killed, and may start again for ever.
    Crashes,
    /// An image cannot be pulled.
    LacksImage,
    /// The kubelet rejects it.
    Rejected,
}

pub(super) fn course(spec: &PodSpec) -> Course {
    let is_safe = |name: &str| SAFE_SYSCTLS.iter().any(|safe| name.starts_with(safe));
    if !spec.security_context().sysctls().iter().all(|sysctl| is_safe(sysctl.name()))
        || spec.os().name() == "windows"
    {
        return Course::Rejected;
    }
    if containers(spec).any(lacks_image) {
        return Course::LacksImage;
    }
    if containers(spec).any(may_be_killed)
        || pod::sidecars(spec).any(|sidecar| Program::of(sidecar).run_for.is_some())
    {
        return Course::Crashes;
    }
    for container in spec.init_containers().iter().filter(|container| !pod::is_sidecar(container)) {
        match Program::of(container) {
            Program { run_for: None, .. } => return Course::Initializes,
            Program { exit_code: 0, .. } => {}
            _ => return Course::Crashes,
        }
    }
    let exits = |container: &Container| Program::of(container).run_for.is_some();
    let ends = |container: &Container| {
        exits(container) && stays_down(spec, container, Program::of(container).exit_code.into())
    };
    if spec.containers().iter().all(ends) {
        Course::Finishes
    } else if spec.containers().iter().any(exits) {
        Course::Crashes
    } else if pod::long_running(spec).any(|c| c.readiness_probe().is_set() && Program::of(c).is_never_ready) {
        Course::NeverReady
    } else {
        Course::Serves
    }
}

pub(super) fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers().iter().chain(spec.containers())
}

pub(super) fn lacks_image(container: &Container) -> bool {
    container.image().contains(MISSING_IMAGE)
}

/// Whether a regular container is certainly not restarted after this exit.
pub(super) fn stays_down(spec: &PodSpec, container: &Container, exit_code: i64) -> bool {
    let policy = spec.restart_policy();
    container.restart_policy().is_none()
        && (policy == RestartPolicy::Never || policy == RestartPolicy::OnFailure && exit_code == 0)
}

/// Whether a probe or a hook can fail often enough for the kubelet to kill the container.
fn may_be_killed(container: &Container) -> bool {
    let program = Program::of(container);
    let fails_for = if program.is_never_ready { Duration::MAX } else { program.ready_after };
    let gives_up = |probe: &Probe| {
        let seconds =
            probe.initial_delay_seconds() + (probe.failure_threshold() - 2) * probe.period_seconds();
        fails_for > Duration::from_secs(seconds.try_into().unwrap_or(0))
    };
    container.startup_probe().if_set().or(container.liveness_probe().if_set()).is_some_and(gives_up)
        || container.lifecycle().post_start().is_set() && !fails_for.is_zero()
}

/// An upper bound for the seconds from a pod's binding until it is ready.
pub(super) fn startup_seconds(spec: &PodSpec) -> i64 {
    let probing =
        |probe: &Probe| probe.initial_delay_seconds() + probe.period_seconds() * probe.success_threshold();
    let init =
        spec.init_containers().iter().filter_map(|container| Program::of(container).run_for).map(seconds);
    let probes = containers(spec).map(|container| {
        seconds(Program::of(container).ready_after)
            + probing(container.startup_probe())
            + probing(container.readiness_probe())
    });
    10 + init.chain(probes).sum::<i64>()
}

/// Whole seconds, rounded up.
pub(super) fn seconds(duration: Duration) -> i64 {
    i64::from(u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)) + 1
}

/// Whether the pods of a template may fail as soon as they exist, so that their owner backs off. A pod that names its
/// node passes no scheduler, and the kubelet rejects it if it does not fit.
pub(super) fn may_be_rejected(template: &PodSpec) -> bool {
    course(template) == Course::Rejected || !template.node_name().is_empty()
}

/// Whether a pod can be scheduled to a node whose taint evicts it after its `tolerationSeconds`, as can its successor.
pub(in crate::checks) fn is_evicted_in_time(spec: &PodSpec, world: &World) -> bool {
    let all = world.objects.all::<Node>().flat_map(|node| node.spec().taints());
    all.filter(|taint| taint.effect() == TaintEffect::NoExecute).any(|taint| {
        spec.tolerations()
            .iter()
            .any(|own| own.toleration_seconds().is_some() && taints::tolerates(own, taint))
    })
}

/// Whether the kubelet certainly has all that it needs to start the pod's containers.
pub(super) fn has_inputs(pod: &Pod, node: &Node, world: &World) -> bool {
    let spec = pod.spec();
    let is_plain = |container: &Container| {
        container.env_from().is_empty()
            && container
                .env()
                .iter()
                .all(|variable| variable.value_from().if_set().is_none_or(|from| from.field_ref().is_set()))
            && container.image_pull_policy().text() != "Never"
            && container.security_context().run_as_non_root() != Some(true)
    };
    containers(spec).all(is_plain)
        && spec.security_context().run_as_non_root() != Some(true)
        && spec.resource_claims().is_empty()
        && spec.volumes().iter().all(|volume| can_mount(pod, volume, node, world))
}

fn can_mount(pod: &Pod, volume: &Volume, node: &Node, world: &World) -> bool {
    let Some(name) = volumes::claim_name(pod.name(), volume) else {
        return volume.empty_dir().is_set()
            || volume.downward_api().is_set()
            || world.objects.get::<ConfigMap>(pod.namespace(), volume.config_map().name()).is_some()
            || world.objects.get::<Secret>(pod.namespace(), volume.secret().secret_name()).is_some();
    };
    let Some(claim) = usable_claim(pod, volume, world) else { return false };
    let is_served = |volume: &PersistentVolume| {
        volume.spec().csi().is_set()
            && [CLASS_IMMEDIATE, CLASS_ZONAL].contains(&volume.spec().storage_class_name())
    };
    // A volume may be attached to one node at a time.
    let is_contested = other_users(pod, &name, world)
        .any(|other| other.spec().node_name() != node.name() || is_exclusive(claim));
    reachable_volume(claim, node, world).is_some_and(is_served) && !is_contested
}

/// The claim of a pod's volume, unless it is missing, is being deleted or belongs to another pod.
pub(super) fn usable_claim<'w>(
    pod: &Pod,
    volume: &Volume,
    world: &'w World,
) -> Option<&'w PersistentVolumeClaim> {
    let claim: &PersistentVolumeClaim =
        world.objects.get(pod.namespace(), &volumes::claim_name(pod.name(), volume)?)?;
    let is_foreign = volume.ephemeral().is_set() && claim.controller_uid() != Some(pod.uid());
    (!claim.metadata().is_deleting() && !is_foreign).then_some(claim)
}

/// The volume that a claim is bound to, if the node can use it.
pub(super) fn reachable_volume<'w>(
    claim: &PersistentVolumeClaim,
    node: &Node,
    world: &'w World,
) -> Option<&'w PersistentVolume> {
    let volume: &PersistentVolume = world.objects.get("", claim.spec().volume_name())?;
    let is_near = volume.spec().node_affinity().required().if_set().is_none_or(|required| {
        required
            .node_selector_terms()
            .iter()
            .any(|term| Term::new(term).matches(node.name(), node.metadata().labels()))
    });
    let is_bound = claim.status().phase().text() == "Bound" && volumes::is_reserved_for(volume, claim);
    (is_near && is_bound && !volume.metadata().is_deleting()).then_some(volume)
}

pub(super) fn is_exclusive(claim: &PersistentVolumeClaim) -> bool {
    claim.spec().access_modes().values().iter().any(|mode| mode == "ReadWriteOncePod")
}

/// The other pods on nodes that use a claim of the pod.
pub(super) fn other_users<'w>(
    pod: &'w Pod,
    claim: &'w str,
    world: &'w World,
) -> impl Iterator<Item = &'w Pod> {
    world.objects.all::<Pod>().filter(move |other| {
        let uses = |volume| volumes::claim_name(other.name(), volume).is_some_and(|name| name == claim);
        other.namespace() == pod.namespace()
            && other.uid() != pod.uid()
            && occupies_node(other)
            && other.spec().volumes().iter().any(uses)
    })
}

pub(super) fn occupies_node(pod: &Pod) -> bool {
    !pod.spec().node_name().is_empty() && !pod::is_terminal(pod)
}
