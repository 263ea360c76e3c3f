//! The harness for the tests of all checks: a world, a check, and hand-made occurrences.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_fixtures::{Builder, merged};
use jiff::Timestamp;

use crate::checks::{Check, Verdict};
use crate::script::{Fault, Setup};
use crate::world::{
    Component, ContainerChange, Occurrence, Request, RunningContainer, Sender, Verb, World, Write,
};

/// A check with its world. A step that returns a string returns the name of the broken rule, or nothing.
pub(super) struct Scene<C: ?Sized> {
    pub(super) world: World,
    /// How long before a change its request was sent.
    pub(super) request_time: Duration,
    pub(super) check: C,
}

/// The controller with this service account.
pub(super) fn controller(account: &str) -> Sender {
    Sender { component: Component::ControllerManager(0), controller: Some(account.into()) }
}

/// An object in the namespace `d`, whose UID is its name.
pub(super) fn object(kind: &str, name: &str, rest: &Value) -> Value {
    let namespace = if kind == "Node" { "" } else { "d" };
    merged(json!({"kind": kind, "metadata": {"name": name, "namespace": namespace, "uid": name}}), rest)
}

/// An object with the label `app=a` and a controller.
pub(super) fn owned(kind: &str, name: &str, owner: &str, rest: &Value) -> Value {
    let metadata = json!({"labels": {"app": "a"}, "ownerReferences": [{"uid": owner, "controller": true}]});
    merged(object(kind, name, &json!({"metadata": metadata})), rest)
}

/// A controller's request to create something.
pub(super) fn request(resource: &str) -> Arc<Request> {
    let (resource, namespace) = (resource.to_owned(), "d".to_owned());
    Arc::new(Request {
        sender: controller("some-controller"),
        sent: Timestamp::MIN,
        verb: Verb::Create,
        resource,
        subresource: String::new(),
        namespace,
        name: String::new(),
    })
}

/// A controller's creation of an object.
pub(super) fn creation(kind: &'static str, object: Value) -> Occurrence {
    Occurrence::Write(Write {
        revision: 1,
        request: Some(request("things")),
        kind,
        resource: "things",
        old: None,
        new: Some(object),
    })
}

fn rule(verdict: Verdict) -> String {
    verdict.err().map(|violation| violation.rule).unwrap_or_default()
}

impl<C: Check> Scene<C> {
    pub(super) fn new(check: C) -> Self {
        Self { check, world: World::new(Setup::default()), request_time: Duration::ZERO }
    }

    /// A cluster with objects that the check has not seen written.
    pub(super) fn with(objects: impl IntoIterator<Item = Value>) -> Self
    where
        C: Default,
    {
        let mut scene = Self::new(C::default());
        objects.into_iter().for_each(|object| scene.world.objects.insert(object));
        scene
    }
}

impl<C: Check + ?Sized> Scene<C> {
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
        self.change(by.into(), "", kind, old, Some(new))
    }

    pub(super) fn remove(&mut self, by: impl Into<Sender>, kind: &'static str, name: &str) -> String {
        let old = self.world.objects.by_uid(name).cloned();
        self.change(by.into(), "", kind, old, None)
    }

    /// Starts the container `c` of a pod on `n0`.
    pub(super) fn start(&mut self, pod: &str) -> String {
        self.container(&object("Pod", pod, &json!({})), "c", None)
    }

    /// Starts or ends a container on `n0`.
    pub(super) fn container(&mut self, pod: &Value, name: &str, exit_code: Option<i32>) -> String {
        let meta = pod.metadata();
        let [namespace, pod, pod_uid, name, id] =
            [meta.namespace(), meta.name(), meta.uid(), name, meta.uid()].map(str::to_owned);
        let container = RunningContainer { node: 0, namespace, pod, pod_uid, name, id };
        self.record(&Occurrence::Container(ContainerChange { container, exit_code }))
    }

    pub(super) fn begin(&mut self, fault: Fault) {
        self.record(&Occurrence::FaultBegan(fault));
    }

    pub(super) fn settled(&self) -> String {
        rule(self.check.settled(&self.world))
    }

    /// A write, with the request that causes it.
    pub(super) fn change(
        &mut self,
        sender: Sender,
        subresource: &str,
        kind: &'static str,
        old: Option<Value>,
        new: Option<Value>,
    ) -> String {
        let verb = match (&old, &new) {
            (None, _) => Verb::Create,
            (_, None) => Verb::Delete,
            _ => Verb::Update,
        };
        let meta = new.as_ref().or(old.as_ref()).unwrap().metadata();
        let [resource, subresource, namespace, name] =
            ["", subresource, meta.namespace(), meta.name()].map(str::to_owned);
        let sent = self.world.now - self.request_time;
        let request = Some(Arc::new(Request { sender, sent, verb, resource, subresource, namespace, name }));
        self.record(&Occurrence::Write(Write { revision: 0, request, kind, resource: "", old, new }))
    }

    pub(super) fn record(&mut self, occurrence: &Occurrence) -> String {
        rule(self.after(0, occurrence))
    }

    /// Lets some time pass, and then something occur.
    pub(super) fn after(&mut self, millis: u64, occurrence: &Occurrence) -> Verdict {
        self.world.apply(self.world.now + Duration::from_millis(millis), occurrence);
        self.check.observe(occurrence, &self.world)
    }
}
