//! What the rules for a pod and for a container look at.

use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::core::ContainerPort;
use isopod_api::view::core::{Container, ContainerStatus, Event, Pod};
use isopod_api::{Value, json};

use super::scope::{Scope, owner_of, subject_of};
use crate::{Cause, Fix, Resource, Step, Subject, Verdict};

/// A pod that stands for those of its workload that are in the same state.
pub(super) struct Case<'a, 'f> {
    pub(super) scope: &'a Scope<'f>,
    pub(super) pod: &'a Pod,
    pub(super) owner: Subject,
}

/// A container with its status.
pub(super) struct Member<'a> {
    pub(super) spec: &'a Container,
    pub(super) status: &'a ContainerStatus,
    pub(super) is_init: bool,
}

impl Member<'_> {
    pub(super) fn is_sidecar(&self) -> bool {
        self.is_init && self.spec.restart_policy() == Some("Always")
    }
}

impl std::fmt::Display for Member<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_sidecar() {
            "sidecar "
        } else if self.is_init {
            "init "
        } else {
            ""
        };
        write!(f, "{kind}container {}", self.spec.name())
    }
}

/// The containers that have a status, in the order in which they start.
pub(super) fn members(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    let (spec, status) = (pod.spec(), pod.status());
    [
        (spec.init_containers(), status.init_container_statuses(), true),
        (spec.containers(), status.container_statuses(), false),
    ]
    .into_iter()
    .flat_map(|(specs, statuses, is_init)| {
        specs.iter().filter_map(move |spec| {
            Some(Member { spec, status: statuses.iter().find(|one| one.name() == spec.name())?, is_init })
        })
    })
}

pub(super) fn host_ports(pod: &Pod) -> Vec<i64> {
    let ports = pod.spec().containers().iter().flat_map(|one| one.ports().iter());
    ports.filter_map(|port| port.field(ContainerPort::HOST_PORT).get()).collect()
}

impl<'f> Case<'_, 'f> {
    pub(super) fn namespace(&self) -> &str {
        self.pod.metadata().namespace()
    }

    /// Where the user edits the pod's spec.
    pub(super) fn source(&self) -> &'static str {
        if Resource::PODS.has(&self.owner) { "the pod" } else { "the pod template" }
    }

    pub(super) fn problem(&self, cause: Cause, message: impl Into<String>, hint: impl Into<String>) -> Step {
        Step::problem(cause, self.owner.clone(), message).with_hint(hint)
    }

    pub(super) fn warning(&self, cause: Cause, message: impl Into<String>, hint: impl Into<String>) -> Step {
        Step { verdict: Verdict::Warning, ..self.problem(cause, message, hint) }
    }

    pub(super) fn waiting(&self, cause: Cause, message: impl Into<String>) -> Step {
        Step::waiting(cause, self.owner.clone(), message)
    }

    pub(super) fn event(&self, test: impl Fn(&Event) -> bool) -> Option<&'f Event> {
        self.scope.event(self.pod.json(), test)
    }

    /// The pod, if its log and sockets are to be read.
    pub(super) fn inspected(&self) -> Option<Subject> {
        self.scope
            .may_inspect(&self.owner, self.pod.metadata().name())
            .then(|| subject_of(&Resource::PODS, self.pod.json()))
    }

    /// The end of a log, empty if it cannot be read.
    pub(super) fn log(&self, member: &Member, is_previous: bool) -> &'f [String] {
        self.inspected()
            .and_then(|pod| self.scope.facts.log(&pod, member.spec.name(), is_previous).ok())
            .unwrap_or_default()
    }

    /// Replaces a step's hint with a patch of some fields of a container, if that rolls out and the template has the mistake.
    pub(super) fn patching(&self, mut step: Step, container: &Container, mut patch: Value) -> Step {
        let facts = self.scope.facts;
        if !Resource::DEPLOYMENTS.has(&self.owner) {
            return step;
        }
        let Ok(Some(owner)) =
            facts.get::<Deployment>(&Resource::DEPLOYMENTS, self.namespace(), &self.owner.name)
        else {
            return step;
        };
        let has_mistake = |one: &Container| {
            one.name() == container.name()
                && patch.as_object().is_some_and(|fields| {
                    fields.iter().all(|(field, _)| {
                        let template = &one.json()[&**field];
                        template.is_object() && is_within(template, &container.json()[&**field])
                    })
                })
        };
        if owner.spec().paused()
            || owner_of(owner.json()).is_some()
            || !owner.spec().template().spec().containers().iter().any(has_mistake)
        {
            return step;
        }
        patch["name"] = json!(container.name());
        let patch = json!({"spec": {"template": {"spec": {"containers": [patch]}}}});
        step.hint = None;
        step.with_fix([Fix::kubectl(
            self.namespace(),
            ["patch", "deployment", &self.owner.name, "-p", &patch.to_string()],
        )])
    }
}

/// Whether a pod has all that its template has; admission adds defaults.
fn is_within(template: &Value, pod: &Value) -> bool {
    match template.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| is_within(value, &pod[&**name])),
        None => template == pod,
    }
}
