//! A component writes an object, and sends requests about it, only as often as pods change or a back-off allows.
//!
//! This catches flapping statuses, fights over an object, and hot retries, also of requests that change nothing. The
//! creation and removal of a pod and the start and exit of a container pay for the work that follows. Other rules bound
//! those four, so no loop pays for itself.

use super::budget::Budgets;
use crate::checks::{Check, Verdict, Violation};
use crate::world::{Component, Occurrence, Request, Sender, World, Write, describe};

/// The writes or requests, per sender and object, that one change of a pod pays for.
const PER_POD_CHANGE: f64 = 6.0;

/// The bursts in an empty cluster, and what each pod and each owner of pods adds. The creations of all owners share one
/// budget, which must hold all their back-offs.
const WRITES_BURST: f64 = 40.0;
const REQUESTS_BURST: f64 = 100.0;
const BURST_PER_POD: f64 = 6.0;
const BURST_PER_OWNER: f64 = 20.0;

const WRITES_PER_SECOND: f64 = 0.2;
/// For requests that try to change one object.
const RETRIES_PER_SECOND: f64 = 0.5;
/// For reads and creations, which serve many objects.
const REQUESTS_PER_SECOND: f64 = 2.0;
/// For Events, Leases and discovery, and during faults, when components poll for the end of the outage.
const POLLS_PER_SECOND: f64 = 10.0;

#[derive(Default)]
pub(super) struct Traffic(Budgets);

impl Traffic {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if write.kind == "Pod" && (write.old.is_none() || write.new.is_none()) {
            self.0.grant(PER_POD_CHANGE);
            return Ok(());
        }
        // By name, so that deleting and creating an object again and again counts.
        let meta = write.object().metadata();
        let is_generated = write.old.is_none() && !meta.generate_name().is_empty();
        let name = if is_generated { meta.generate_name() } else { meta.name() };
        let key = (write.sender().map(identity), write.kind, meta.namespace(), name);
        let spent = self.0.charge(key, WRITES_PER_SECOND, world.now);
        if is_within(spent, WRITES_BURST, world) {
            return Ok(());
        }
        let role = write.sender().map_or("apiserver", role);
        Err(Violation {
            rule: format!("{role}-{}-write-flood", write.resource),
            detail: format!("{role} wrote {} {spent:.0} times without a cause", describe(write.object())),
        })
    }

    fn request(&mut self, request: &Request, status: u16, world: &World) -> Verdict {
        let Request { sender, verb, resource, subresource, namespace, name, .. } = request;
        let per_second = if !world.faults.is_empty() || matches!(resource.as_str(), "" | "events" | "leases")
        {
            POLLS_PER_SECOND
        } else if verb.is_write() && !name.is_empty() {
            RETRIES_PER_SECOND
        } else {
            REQUESTS_PER_SECOND
        };
        let spent =
            self.0.charge((identity(sender), *verb as u8, resource, namespace, name), per_second, world.now);
        // One discovery reads every API group.
        let burst = if resource.is_empty() { 20.0 * REQUESTS_BURST } else { REQUESTS_BURST };
        if is_within(spent, burst, world) {
            return Ok(());
        }
        Err(Violation {
            rule: format!("{}-{resource}-request-flood", role(sender)),
            detail: format!(
                "{sender} sent {spent:.0} requests without a back-off: {verb:?} {resource}/{subresource} {namespace}/{name}, last answered with {status}"
            ),
        })
    }
}

impl Check for Traffic {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        match occurrence {
            _ if self.0.renew(occurrence) => Ok(()),
            Occurrence::Write(write) if !write.is_routine() => self.write(write, world),
            // The other two senders are parts of the simulation.
            Occurrence::Response { request, status }
                if !matches!(request.sender.component, Component::User | Component::StorageDriver) =>
            {
                self.request(request, *status, world)
            }
            Occurrence::Container(_) => {
                self.0.grant(PER_POD_CHANGE);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn is_within(spent: f64, burst: f64, world: &World) -> bool {
    let sum = |kind, each: f64| world.objects.of_kind(kind).map(|_| each).sum::<f64>();
    let owners = ["ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job"];
    spent <= burst
        || spent
            <= burst
                + sum("Pod", BURST_PER_POD)
                + owners.map(|kind| sum(kind, BURST_PER_OWNER)).iter().sum::<f64>()
}

/// The controller, or the kind of process. It is the same in all runs that show one bug.
fn role(sender: &Sender) -> &str {
    sender.controller.as_deref().unwrap_or(match sender.component {
        Component::ApiServer(_) => "apiserver",
        Component::ControllerManager(_) => "controller-manager",
        Component::Scheduler(_) => "scheduler",
        Component::Kubelet(_) => "kubelet",
        Component::StorageDriver => "storage-driver",
        Component::User => "user",
    })
}

fn identity(sender: &Sender) -> (&str, u8) {
    let number = match sender.component {
        Component::ApiServer(number)
        | Component::ControllerManager(number)
        | Component::Scheduler(number)
        | Component::Kubelet(number) => number,
        Component::StorageDriver | Component::User => 0,
    };
    (role(sender), number)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::checks::scene::{Scene, creation, object, request};

    fn broken_rule(turn: &[Occurrence], pause_millis: fn(u32) -> u64) -> Option<String> {
        let mut scene = Scene::<Traffic>::with([]);
        let broken = (0..300).find_map(|number| {
            turn.iter().find_map(|occurrence| scene.after(pause_millis(number), occurrence).err())
        });
        broken.map(|violation| violation.rule)
    }

    #[test]
    fn a_refused_request_needs_a_back_off() {
        let refusal = [Occurrence::Response { request: request("pods"), status: 403 }];
        assert_eq!(broken_rule(&refusal, |_| 5).as_deref(), Some("some-controller-pods-request-flood"));
        assert_eq!(broken_rule(&refusal, |turn| 5 << turn.min(16)), None);
    }

    #[test]
    fn writes_need_changes_of_pods() {
        let turn = ["Endpoints", "Pod"].map(|kind| creation(kind, object(kind, kind, &json!({}))));
        assert_eq!(broken_rule(&turn[..1], |_| 100).as_deref(), Some("some-controller-things-write-flood"));
        assert_eq!(broken_rule(&turn, |_| 100), None);
    }
}
