//! The lifecycle of a pod: its phases, and which of its containers may start when.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Container, ContainerStatus, Pod, PodPhase};
use isopod_rules::pod::{is_sidecar, is_terminal, phase};
use jiff::Timestamp;

use super::rules::Rules;
use super::sight::{Objection, demand, insist};
use super::terms::{after, node_of};
use crate::checks::{Verdict, Violation};
use crate::script::{Effect, Fault};
use crate::world::{Component, ContainerChange, RunningContainer, Verb, World, Write, node_name};

/// By the UIDs of pods.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// The containers that have started, each with its exit code unless it runs.
    runs: BTreeMap<String, BTreeMap<String, Option<i32>>>,
    /// By container, the changes of its image that have not restarted it yet. Each may, whatever the restart policy.
    new_images: BTreeMap<(String, String), usize>,
    /// The pods that their kubelet has reported as terminal, or removed.
    ended: BTreeSet<String>,
    /// The pods that may start from the beginning: they have lost their sandbox, or were restored.
    reset: BTreeSet<String>,
    /// The pods of the last restored snapshot, which may be behind their nodes in any way.
    restored: BTreeSet<String>,
    /// The pods that a user has reported as terminal. A status that their kubelet has already sent may undo that.
    ended_by_user: BTreeSet<String>,
    /// Until when a kubelet's status patch may be overtaken by a later one. It has no resource version.
    reordered_until: Option<Timestamp>,
}

/// For how many seconds a fault holds up the requests of kubelets.
fn delay_of_kubelets(fault: &Fault) -> Option<i64> {
    match fault {
        Fault::Requests {
            of: Component::Kubelet(_) | Component::ApiServer(_),
            effect: Effect::DelayRequest(span),
            ..
        } => i64::try_from(span.0.as_secs() + 1).ok(),
        _ => None,
    }
}

impl Rules for Lifecycle {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let Some((Some(old), new)) = write.of::<Pod>() else { return Ok(()) };
        let is_by_user = write.sender().is_some_and(|sender| sender.component == Component::User);
        if is_by_user && new.is_some_and(|new| phase(old).text() != phase(new).text()) {
            self.ended_by_user.insert(old.uid().to_owned());
        }
        if self.ended_by_user.contains(old.uid()) {
            return Ok(());
        }
        if let Some(new) = new {
            self.progress(write, old, new, world)?;
            for (was, is) in old.spec().containers().iter().zip(new.spec().containers()) {
                if was.image() != is.image() {
                    *self.new_images.entry((new.uid().to_owned(), is.name().to_owned())).or_default() += 1;
                }
            }
        }
        let Some(request) = &write.request else { return Ok(()) };
        let Component::Kubelet(node) = request.sender.component else { return Ok(()) };
        let ends = request.verb == Verb::Delete || (!is_terminal(old) && new.is_some_and(is_terminal));
        if !ends || self.is_reordered(world) {
            return Ok(());
        }
        self.ended.insert(old.uid().to_owned());
        let running = world.containers.iter().find(|it| it.node == node && it.pod_uid == old.uid());
        insist(write, running.is_none(), "pod-ends-while-running", || {
            let reason = new.unwrap_or(old).status().reason();
            format!("{:?} still runs, and the reason is {reason:?}", running.map(|it| &it.name))
        })
    }

    fn container(&mut self, change: &ContainerChange, world: &World) -> Verdict {
        let own = &change.container;
        let judged = if change.exit_code.is_none() { self.start(own, world) } else { Ok(()) };
        self.runs.entry(own.pod_uid.clone()).or_default().insert(own.name.clone(), change.exit_code);
        judged.map_err(|(rule, why)| Violation {
            rule: rule.to_owned(),
            detail: format!("n{} started {} of Pod {}/{}: {why}", own.node, own.name, own.namespace, own.pod),
        })
    }

    fn fault_began(&mut self, fault: &Fault, world: &World) {
        if let Fault::PowerOff { node, .. } = fault {
            let name = node_name(*node);
            let pods = world.objects.all::<Pod>().filter(|pod| node_of(pod) == name);
            self.reset.extend(pods.map(|pod| pod.uid().to_owned()));
        }
    }

    fn fault_ended(&mut self, fault: &Fault, world: &World) {
        let until = delay_of_kubelets(fault).map(|seconds| after(world.now, seconds));
        self.reordered_until = self.reordered_until.max(until);
    }

    fn restored(&mut self, objects: &[Value]) {
        let restored: BTreeSet<_> = objects.iter().map(|object| object.metadata().uid().to_owned()).collect();
        *self = Self {
            reset: restored.clone(),
            restored,
            reordered_until: self.reordered_until,
            ..Self::default()
        };
    }
}

impl Lifecycle {
    fn is_reordered(&self, world: &World) -> bool {
        self.reordered_until >= Some(world.now)
            || world.faults.iter().any(|it| delay_of_kubelets(it).is_some())
    }

    fn may_start_over(&self, pod: &Pod) -> bool {
        let mut containers = pod.spec().init_containers().iter().chain(pod.spec().containers());
        self.reset.contains(pod.uid())
            || containers.any(|it| it.restart_policy_rules().iter().any(|rule| rule.action() != "Restart"))
    }

    fn progress(&self, write: &Write, old: &Pod, new: &Pod, world: &World) -> Verdict {
        insist(write, node_of(old).is_empty() || node_of(old) == node_of(new), "pod-changes-node", || {
            format!("from {} to {:?}", node_of(old), node_of(new))
        })?;
        let phases = || format!("from {} to {}", phase(old).text(), phase(new).text());
        let is_final = !is_terminal(old) || phase(old).text() == phase(new).text();
        insist(write, is_final, "pod-leaves-terminal-phase", phases)?;
        if self.may_start_over(new) || self.is_reordered(world) {
            return Ok(());
        }
        let goes_back = phase(old) == PodPhase::Running && phase(new) == PodPhase::Pending;
        insist(write, !goes_back, "pod-phase-goes-back", phases)?;
        for was in statuses(old) {
            let is =
                statuses(new).find(|is| is.name() == was.name()).map_or(0, ContainerStatus::restart_count);
            insist(write, was.restart_count() <= is, "pod-restart-count-falls", || {
                format!("{} from {} to {is}", was.name(), was.restart_count())
            })?;
        }
        Ok(())
    }

    fn start(&mut self, own: &RunningContainer, world: &World) -> Result<(), Objection> {
        let is_twin =
            |it: &&RunningContainer| (it.node, &it.pod_uid, &it.name) == (own.node, &own.pod_uid, &own.name);
        demand(world.containers.iter().filter(is_twin).count() <= 1, "container-runs-twice", || {
            "it runs".into()
        })?;
        demand(!self.ended.contains(&own.pod_uid), "container-starts-after-end", || {
            "the pod has ended".into()
        })?;
        // A kubelet may not know yet that a pod is gone.
        let Some(pod) = world.objects.by_uid(&own.pod_uid).map(Value::view::<Pod>) else { return Ok(()) };
        if self.restored.contains(pod.uid()) {
            return Ok(());
        }
        demand(node_of(pod) == node_name(own.node), "container-on-wrong-node", || {
            format!("the pod is bound to {:?}", node_of(pod))
        })?;
        let (init, main) = (pod.spec().init_containers(), pod.spec().containers());
        let Some(container) = init.iter().chain(main).find(|it| it.name() == own.name) else { return Ok(()) };
        let is_init = init.iter().any(|it| it.name() == own.name);
        let last_run = |name: &str| self.runs.get(pod.uid()).and_then(|runs| runs.get(name)).copied();
        if self.may_start_over(pod) {
            // After a reboot, the status is all that is left of a container's end.
            let reported = pod.status().container_statuses().iter().find(|it| it.name() == own.name);
            let has_succeeded = reported.is_some_and(|it| it.state().terminated().reason() == "Completed");
            let has_rules = init.iter().chain(main).any(|it| !it.restart_policy_rules().is_empty());
            let is_done = has_succeeded && !has_rules && !restarts(pod, container, false, 0);
            return demand(!is_done, "container-restarts-against-policy", || "it has succeeded".into());
        }
        if let Some(Some(code)) = last_run(&own.name) {
            // A container that is stopped for a failed probe or a new image has failed, whatever its exit code.
            let has_probe = container.liveness_probe().is_set() || container.startup_probe().is_set();
            let code =
                if code == 0 && !is_init && (has_probe || pod.meta().generation() > 1) { 1 } else { code };
            let mut is_replaced = || {
                let changes = self.new_images.get_mut(&(own.pod_uid.clone(), own.name.clone()));
                changes.filter(|left| **left > 0).map(|left| *left -= 1).is_some()
            };
            demand(
                restarts(pod, container, is_init, code) || is_replaced(),
                "container-restarts-against-policy",
                || format!("it has exited with {code}"),
            )?;
        }
        for earlier in init.iter().take_while(|it| it.name() != own.name) {
            let run = last_run(earlier.name());
            let is_done = if is_sidecar(earlier) { run.is_some() } else { run == Some(Some(0)) };
            demand(is_done, "container-init-order", || format!("it must wait for {}", earlier.name()))?;
        }
        Ok(())
    }
}

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status().init_container_statuses().iter().chain(pod.status().container_statuses())
}

/// Whether a container may start again after this exit.
fn restarts(pod: &Pod, container: &Container, is_init: bool, code: i32) -> bool {
    let by_rule = container.restart_policy_rules().iter().any(|rule| {
        let codes = rule.exit_codes();
        codes.values().iter().any(|listed| listed == i64::from(code)) == (codes.operator() == "In")
    });
    by_rule
        || match container.restart_policy().unwrap_or(pod.spec().restart_policy().text()) {
            "Never" => false,
            "OnFailure" => code != 0,
            _ => code != 0 || !is_init || is_sidecar(container),
        }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, pod};
    use super::*;
    use crate::script::Span;

    fn trial() -> (Trial, Value) {
        let spec = json!({"restartPolicy": "OnFailure", "initContainers": [{"name": "init"}], "containers": [{"name": "main"}]});
        let pod = pod("p", json!({"spec": spec}));
        let mut trial = Trial::of::<Lifecycle>(&[&pod]);
        trial.by_component(Component::Kubelet(0));
        (trial, pod)
    }

    #[test]
    fn containers_follow_the_order_and_the_restart_policy() {
        let (mut trial, pod) = trial();
        assert_eq!(trial.container(&pod, "main", None), "container-init-order");
        for (code, expected) in [(1, "ok"), (0, "container-restarts-against-policy")] {
            trial.container(&pod, "init", Some(code));
            assert_eq!(trial.container(&pod, "init", None), expected);
        }
        trial.container(&pod, "init", Some(0));
        trial.begin(Fault::PowerOff { node: 0, lasts: Span::seconds(1) });
        assert_eq!(trial.container(&pod, "init", None), "ok");
    }

    #[test]
    fn phases_only_advance() {
        let (mut trial, pod) = trial();
        trial.container(&pod, "init", None);
        let verdicts =
            ["Pending", "Failed", "Succeeded"].map(|it| trial.patch(&pod, json!({"status": {"phase": it}})));
        assert_eq!(verdicts, ["pod-phase-goes-back", "pod-ends-while-running", "pod-leaves-terminal-phase"]);
        assert_eq!(trial.container(&pod, "main", None), "container-starts-after-end");
    }
}
