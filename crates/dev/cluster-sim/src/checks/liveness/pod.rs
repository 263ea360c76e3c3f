//! A pod is scheduled if it fits, runs if it can, ends when it should, and reports what its containers do.

use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, ContainerStatus, Node, Pod, PodPhase, RestartPolicy, TaintEffect};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_rules::pod::{condition, is_ready, is_terminal, long_running, phase, sidecars};
use isopod_rules::{taints, volumes};

use super::outlook::{self, Course};
use super::placement;
use super::report::{Report, Urgency, after};
use crate::checks::{Verdict, require};
use crate::program::Program;
use crate::world::{World, node_name};

/// The kubelet's longest back-off before it restarts a container.
const RESTART_SECONDS_MAX: i64 = 300;

/// How long a pod stays marked for a disruption that does not happen.
const DISRUPTION_SECONDS: i64 = 120;

pub(super) fn judge(pod: &Pod, world: &World, report: &mut Report<'_>) {
    judge_disruption(pod, report);
    if let Some(deadline) = pod.metadata().deletion_timestamp().get() {
        // A finalizer keeps the object, but not its containers.
        if pod.metadata().finalizers().is_empty() || outlook::occupies_node(pod) {
            report.due_at(after(deadline, 5), "terminates", "is still terminating");
        }
    } else if is_terminal(pod) {
        let runs = world.containers.iter().any(|container| container.pod_uid == pod.uid());
        report.require(!runs, "terminal-stops", "is terminal, but a container runs");
    } else if pod.spec().node_name().is_empty() {
        judge_unscheduled(pod, world, report);
    } else if let Some(node) = world.objects.get("", pod.spec().node_name()) {
        judge_scheduled(pod, node, world, report);
    } else {
        report.add(Urgency::Due, "collected-without-node", "is on a node that does not exist");
    }
}

/// A mark that stayed would let a Job's failure policy take a later failure for a disruption.
fn judge_disruption(pod: &Pod, report: &mut Report<'_>) {
    let mark = condition(pod, "DisruptionTarget").unwrap_or_default();
    let is_marked = mark.status() == "True" && mark.reason() != "TerminationByKubelet";
    if is_marked && !is_terminal(pod) && !pod.metadata().is_deleting() {
        let at = after(mark.last_transition_time().get().unwrap_or_default(), DISRUPTION_SECONDS);
        report.due_at(at, "status-DisruptionTarget", "is still marked for a disruption");
    }
}

/// The kubelet stops the containers of a pod that was force-deleted, or lost in a restore.
pub(super) fn none_outlives_its_object(world: &World) -> Verdict {
    let stray = world.containers.iter().find(|container| {
        // A kubelet whose Node is gone may be denied the pods.
        world.objects.by_uid(&container.pod_uid).is_none()
            && world.objects.find("Node", "", &node_name(container.node)).is_some()
    });
    require(stray.is_none(), "container-stops-without-pod", || format!("{stray:?} runs, but its pod is gone"))
}

fn judge_unscheduled(pod: &Pod, world: &World, report: &mut Report<'_>) {
    let spec = pod.spec();
    if !spec.scheduling_gates().is_empty() || !matches!(spec.scheduler_name(), "" | "default-scheduler") {
        return;
    }
    if let Some(node) = placement::free_node(pod, world) {
        report.add(Urgency::Due, "scheduled", format_args!("is pending, but fits on {}", node.name()));
    } else if let Some(node) = placement::node_to_preempt(pod, world) {
        report.add(
            Urgency::Due,
            "preempts",
            format_args!("is pending, but preemption makes room on {}", node.name()),
        );
    } else if !uses_claims(pod) {
        // With claims, the pod may have a node and wait for its volumes.
        let scheduled =
            condition(pod, "PodScheduled").filter(|condition| condition.reason() != "SchedulingGated");
        report.status("PodScheduled", scheduled.map(|condition| condition.status()), Some("False"));
    }
}

fn judge_scheduled(pod: &Pod, node: &Node, world: &World, report: &mut Report<'_>) {
    let (spec, course) = (pod.spec(), outlook::course(pod.spec()));
    let taint = taints::untolerated(
        node.spec().taints().as_slice(),
        spec.tolerations().as_slice(),
        &[TaintEffect::NoExecute],
    );
    report.require(
        taint.is_none(),
        "evicted-by-taint",
        "stays on a node whose NoExecute taint it does not tolerate",
    );
    if let Some((start, seconds)) = pod.status().start_time().get().zip(spec.active_deadline_seconds()) {
        let grace = spec.termination_grace_period_seconds().unwrap_or(0);
        report.due_at(after(after(start, seconds), grace), "deadline", "is active beyond its deadline");
    }
    if course == Course::Rejected {
        return report.require(
            phase(pod) == PodPhase::Running,
            "rejected",
            "is neither rejected nor running",
        );
    }
    let cannot_be_ready = course == Course::NeverReady || long_running(spec).any(outlook::lacks_image);
    report.require(!(cannot_be_ready && is_ready(pod)), "status-Ready", "is Ready, but cannot be");
    if !outlook::has_inputs(pod, node, world) {
        return;
    }
    for (container, status) in with_statuses(pod) {
        judge_container(pod, container, status, world, report);
    }
    let down = spec.containers().iter().filter(|container| has_ended(pod, container)).count();
    if down == spec.containers().len() {
        let urgency = if sidecars(spec).next().is_some() { stopping(pod) } else { Urgency::Due };
        report.add(urgency, "finishes", "is not terminal, but all its containers have ended");
    } else if down == 0 && matches!(course, Course::Serves | Course::NeverReady | Course::Finishes) {
        judge_start(pod, course, world, report);
    }
    if course == Course::Serves && is_ready(pod) {
        judge_resize(pod, node, world, report);
    }
}

/// Sidecars get the grace period after the other containers have ended.
fn stopping(pod: &Pod) -> Urgency {
    let grace = pod.spec().termination_grace_period_seconds().unwrap_or(0);
    Urgency::BackOff(Duration::from_secs(grace.unsigned_abs()))
}

fn uses_claims(pod: &Pod) -> bool {
    pod.spec().volumes().iter().any(|volume| volumes::claim_name(pod.name(), volume).is_some())
}

fn with_statuses(pod: &Pod) -> impl Iterator<Item = (&Container, &ContainerStatus)> {
    outlook::containers(pod.spec()).filter_map(|container| Some((container, status_of(pod, container)?)))
}

fn status_of<'p>(pod: &'p Pod, container: &Container) -> Option<&'p ContainerStatus> {
    let mut all = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    all.find(|status| status.name() == container.name())
}

fn has_ended(pod: &Pod, container: &Container) -> bool {
    let end = status_of(pod, container).and_then(|status| status.state().terminated().if_set());
    end.is_some_and(|end| outlook::stays_down(pod.spec(), container, end.exit_code()))
}

fn judge_container(
    pod: &Pod,
    container: &Container,
    status: &ContainerStatus,
    world: &World,
    report: &mut Report<'_>,
) {
    let (name, state) = (container.name(), status.state());
    let runs = world.containers.iter().any(|running| running.pod_uid == pod.uid() && running.name == name);
    report.status("running", (name, state.running().is_set()), (name, runs));
    if let Some((start, time)) = state.running().started_at().get().zip(Program::of(container).run_for)
        && pod.spec().restart_policy() != RestartPolicy::Always
    {
        report.due_at(
            after(start, outlook::seconds(time) + 5),
            "finishes",
            format_args!("{name} still runs"),
        );
    }
    let crashed = status.last_state().terminated().finished_at().get();
    if let Some(end) =
        crashed.filter(|_| state.waiting().reason() == "CrashLoopBackOff" && !outlook::lacks_image(container))
    {
        let is_in_back_off = world.now < after(end, RESTART_SECONDS_MAX + 10);
        report.require(
            is_in_back_off,
            "restarts",
            format_args!("{name} is not restarted after the longest back-off"),
        );
    }
}

fn judge_start(pod: &Pod, course: Course, world: &World, report: &mut Report<'_>) {
    let is_gated = pod.spec().readiness_gates().iter().any(|gate| {
        condition(pod, gate.condition_type()).is_none_or(|condition| condition.status() != "True")
    });
    let must_be_ready = course == Course::Serves && !is_gated;
    if phase(pod) == PodPhase::Running && (is_ready(pod) || !must_be_ready) {
        return;
    }
    let (rule, problem) = if phase(pod) == PodPhase::Running {
        ("ready", "can be ready, but is not")
    } else {
        ("runs", "can run, but does not")
    };
    let scheduled =
        condition(pod, "PodScheduled").and_then(|condition| condition.last_transition_time().get());
    let starts = with_statuses(pod).filter_map(|(_, status)| status.state().running().started_at().get());
    let start =
        starts.chain(scheduled).chain(pod.metadata().creation_timestamp().get()).max().unwrap_or_default();
    let due = after(start, outlook::startup_seconds(pod.spec()));
    // A killed container or a corrected image waits out its back-off, and a volume its detachment from another node.
    let is_delayed = with_statuses(pod).any(|(_, status)| {
        status.state().waiting().reason().ends_with("BackOff") || status.state().terminated().exit_code() != 0
    });
    if due <= world.now && (is_delayed || uses_claims(pod) && phase(pod) != PodPhase::Running) {
        report.add(Urgency::Eventual, rule, problem);
    } else {
        report.due_at(due, rule, problem);
    }
}

fn judge_resize(pod: &Pod, node: &Node, world: &World, report: &mut Report<'_>) {
    let observed = pod.status().observed_generation();
    if observed != 0 {
        report.status("observedGeneration", observed, pod.metadata().generation());
    }
    let differs = |wanted: &StringMap<QuantityString>, actual: &StringMap<QuantityString>| {
        let amounts = |name| wanted.entry(name).get().zip(actual.entry(name).get());
        ["cpu", "memory"].into_iter().filter_map(amounts).any(|(wanted, actual)| wanted != actual)
    };
    let is_unapplied = with_statuses(pod).filter(|(_, status)| status.state().running().is_set()).any(
        |(container, status)| {
            differs(container.resources().requests(), status.allocated_resources())
                || differs(container.resources().limits(), status.resources().limits())
        },
    );
    let has = |kind| condition(pod, kind).is_some_and(|condition| condition.status() == "True");
    if has("PodResizePending") {
        report.require(
            !placement::resize_fits(pod, node, world),
            "resized",
            "has a pending resize that fits",
        );
    } else {
        report.require(
            !is_unapplied && !has("PodResizeInProgress"),
            "resized",
            "has a resize that is neither applied nor pending",
        );
    }
}
