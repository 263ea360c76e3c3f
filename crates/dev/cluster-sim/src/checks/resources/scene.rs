//! Hand-made occurrences for the tests of the checks.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_fixtures::Builder;

use crate::checks::{Check, Verdict};
use crate::script::{Fault, Setup};
use crate::world::{
    Component, ContainerChange, Occurrence, Request, RunningContainer, Sender, Verb, World, Write,
};

/// A check with its world. Methods return the name of the broken rule, or an empty string.
pub(super) struct Scene<C> {
    check: C,
    world: World,
}

/// The controller with this service account.
pub(super) fn controller(account: &str) -> Sender {
    Sender { component: Component::ControllerManager(0), controller: Some(account.into()) }
}

fn rule(verdict: Verdict) -> String {
    verdict.err().map(|violation| violation.rule).unwrap_or_default()
}

impl<C: Check> Scene<C> {
    pub(super) fn new(check: C) -> Self {
        Self { check, world: World::new(Setup::default()) }
    }

    /// Lets the horizon pass everything so far.
    pub(super) fn wait(&mut self) {
        self.world.now += Duration::from_secs(10);
    }

    /// A user's write, which breaks no rule.
    #[track_caller]
    pub(super) fn put(&mut self, kind: &'static str, object: Builder) {
        assert_eq!(self.write(Component::User, kind, object), "");
    }

    /// Creates or replaces an object. Its UID is its name.
    pub(super) fn write(&mut self, by: impl Into<Sender>, kind: &'static str, object: Builder) -> String {
        let mut new = object.patch(json!({"kind": kind})).json();
        new["metadata"]["uid"] = new["metadata"]["name"].clone();
        let old = self.world.objects.by_uid(new.metadata().uid()).cloned();
        self.change(by.into(), kind, old, Some(new))
    }

    pub(super) fn remove(&mut self, by: impl Into<Sender>, kind: &'static str, name: &str) -> String {
        let old = self.world.objects.by_uid(name).cloned();
        self.change(by.into(), kind, old, None)
    }

    /// Starts the container `c` of a pod on `n0`.
    pub(super) fn start(&mut self, pod: &str) -> String {
        let [namespace, pod, pod_uid, name, id] = ["d", pod, pod, "c", pod].map(str::to_owned);
        let container = RunningContainer { node: 0, namespace, pod, pod_uid, name, id };
        self.record(&Occurrence::Container(ContainerChange { container, exit_code: None }))
    }

    pub(super) fn begin(&mut self, fault: Fault) {
        self.record(&Occurrence::FaultBegan(fault));
    }

    pub(super) fn settled(&self) -> String {
        rule(self.check.settled(&self.world))
    }

    fn change(
        &mut self,
        sender: Sender,
        kind: &'static str,
        old: Option<Value>,
        new: Option<Value>,
    ) -> String {
        let [resource, subresource, namespace, name] = Default::default();
        let request =
            Some(Arc::new(Request { sender, verb: Verb::Update, resource, subresource, namespace, name }));
        self.record(&Occurrence::Write(Write { revision: 0, request, kind, resource: "", old, new }))
    }

    fn record(&mut self, occurrence: &Occurrence) -> String {
        self.world.apply(self.world.now, occurrence);
        rule(self.check.observe(occurrence, &self.world))
    }
}
