//! At most one pod runs for an ordinal of a StatefulSet, on all nodes together.
//!
//! The guarantee rests on the pod's name, which stays taken until its kubelet confirms that nothing runs. It is void
//! for a pod whose name was freed without that: by a user, a grace period of zero, the pod garbage collector, whose
//! own rule limits it to vanished and out-of-service nodes, or a restore.

use std::collections::BTreeSet;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_rules::pod::is_terminal;

use super::rules::Rules;
use crate::checks::{Verdict, require};
use crate::world::{Component, ContainerChange, World, Write};

/// Sets of UIDs.
#[derive(Default)]
pub(super) struct Identity {
    /// The pods for which the guarantee is void.
    forced: BTreeSet<String>,
    /// The other pods of StatefulSets that have given up their name.
    retired: BTreeSet<String>,
}

impl Rules for Identity {
    fn write(&mut self, write: &Write, _world: &World) -> Verdict {
        let Some((Some(old), new)) = write.of::<Pod>() else { return Ok(()) };
        let pod = Pod::of(write.object());
        let is_released =
            |pod: &Pod| is_terminal(pod) || pod.meta().deletion_grace_period_seconds() == Some(0);
        let may_force = write.is_by("pod-garbage-collector")
            || write.sender().is_some_and(|sender| sender.component == Component::User)
            || pod.spec().termination_grace_period_seconds() == Some(0);
        if may_force && !is_released(old) && new.is_none_or(is_released) {
            self.forced.insert(pod.uid().to_owned());
        }
        let is_member = pod.meta().controller().is_some_and(|owner| owner.kind() == "StatefulSet");
        if new.is_none() && !self.forced.remove(pod.uid()) && is_member {
            self.retired.insert(pod.uid().to_owned());
        }
        Ok(())
    }

    fn container(&mut self, change: &ContainerChange, world: &World) -> Verdict {
        let own = &change.container;
        let rivals = world.containers.iter().filter(|other| {
            change.exit_code.is_none()
                && (&other.namespace, &other.pod) == (&own.namespace, &own.pod)
                && other.pod_uid != own.pod_uid
        });
        for rival in rivals {
            let is_guaranteed =
                |uid: &String| self.retired.contains(uid) || world.objects.by_uid(uid).is_some();
            let pair = [&own.pod_uid, &rival.pod_uid];
            let is_excused =
                !pair.into_iter().all(is_guaranteed) || !pair.iter().any(|uid| self.retired.contains(*uid));
            require(is_excused, "statefulset-one-pod-per-ordinal", || {
                format!(
                    "{}/{} starts on n{} while it runs on n{}",
                    own.namespace, own.pod, own.node, rival.node
                )
            })?;
        }
        Ok(())
    }

    fn restored(&mut self, objects: &[Value]) {
        self.retired.clear();
        self.forced = objects.iter().map(|object| object.metadata().uid().to_owned()).collect();
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;

    #[test]
    fn only_a_force_deletion_excuses_two_pods() {
        let set = workload("StatefulSet", "a", json!({}));
        let [first, second] =
            ["1", "2"].map(|uid| owned(&set, pod("a-0", json!({"metadata": {"uid": uid}}))));
        for (sender, expected) in
            [(Component::User, "ok"), (Component::Kubelet(0), "statefulset-one-pod-per-ordinal")]
        {
            let mut trial = Trial::of::<Identity>(&[&first]);
            trial.container(&first, "main", None);
            trial.by_component(sender).remove(&first);
            trial.put(&second);
            assert_eq!(trial.container(&second, "main", None), expected);
        }
    }
}
