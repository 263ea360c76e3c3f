//! Workloads for a [`Scene`], and a shorthand for a series of writes by one sender.

use std::time::Duration;

use isopod_api::{Value, json};
use isopod_fixtures::merged;

use super::rules::{Checked, Rules};
use crate::checks::Check;
use crate::checks::scene::{self, Scene};
use crate::script::Fault;
use crate::world::{Component, Occurrence, Sender, kind_of};

/// An object with the label `app=a`, whose UID is its name.
pub(super) fn object(kind: &str, name: &str, patch: Value) -> Value {
    let namespace = if kind == "Node" { "" } else { "default" };
    let metadata = json!({"name": name, "namespace": namespace, "uid": name, "labels": {"app": "a"}});
    merged(json!({"kind": kind, "metadata": metadata}), &patch)
}

/// A workload that selects `app=a`.
pub(super) fn workload(kind: &str, name: &str, spec: Value) -> Value {
    object(kind, name, json!({"spec": merged(json!({"selector": {"matchLabels": {"app": "a"}}}), &spec)}))
}

pub(super) fn owned(owner: &Value, object: Value) -> Value {
    let meta = owner.metadata();
    let reference =
        json!({"kind": kind_of(owner), "name": meta.name(), "uid": meta.uid(), "controller": true});
    merged(object, &json!({"metadata": {"ownerReferences": [reference]}}))
}

/// A ready pod on `n0`.
pub(super) fn pod(name: &str, patch: Value) -> Value {
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    merged(object("Pod", name, json!({"spec": {"nodeName": "n0"}, "status": status})), &patch)
}

pub(super) struct Trial {
    scene: Box<Scene<dyn Check>>,
    sender: Sender,
    subresource: &'static str,
}

/// Each step returns the name of the rule that it breaks, or `ok`.
impl Trial {
    /// A cluster in which a user created these objects a minute ago.
    pub(super) fn of<R: Rules>(objects: &[&Value]) -> Self {
        let scene = Box::new(Scene::new(Checked(R::default())));
        let mut trial = Self { scene, sender: Component::User.into(), subresource: "" };
        for object in objects {
            assert_eq!(trial.put(object), "ok");
        }
        trial.wait(60);
        trial
    }

    pub(super) fn by(&mut self, controller: &str) -> &mut Self {
        self.sender = scene::controller(controller);
        self
    }

    pub(super) fn by_component(&mut self, component: Component) -> &mut Self {
        self.sender = component.into();
        self
    }

    pub(super) fn through(&mut self, subresource: &'static str) -> &mut Self {
        self.subresource = subresource;
        self
    }

    pub(super) fn with_request_time(&mut self, seconds: u64) -> &mut Self {
        self.scene.request_time = Duration::from_secs(seconds);
        self
    }

    pub(super) fn wait(&mut self, seconds: u64) -> &mut Self {
        self.scene.world.now += Duration::from_secs(seconds);
        self
    }

    pub(super) fn begin(&mut self, fault: Fault) -> &mut Self {
        self.scene.begin(fault);
        self
    }

    pub(super) fn end(&mut self, fault: Fault) -> &mut Self {
        self.scene.record(&Occurrence::FaultEnded(fault));
        self
    }

    pub(super) fn put(&mut self, object: &Value) -> String {
        self.write(object, Some(object.clone()))
    }

    pub(super) fn patch(&mut self, object: &Value, patch: Value) -> String {
        let current = self.scene.world.objects.by_uid(object.metadata().uid()).unwrap();
        self.put(&merged(current.clone(), &patch))
    }

    pub(super) fn remove(&mut self, object: &Value) -> String {
        self.write(object, None)
    }

    /// Starts or ends a container on `n0`.
    pub(super) fn container(&mut self, pod: &Value, name: &str, exit_code: Option<i32>) -> String {
        or_ok(self.scene.container(pod, name, exit_code))
    }

    fn write(&mut self, object: &Value, new: Option<Value>) -> String {
        let old = self.scene.world.objects.by_uid(object.metadata().uid()).cloned();
        let kind = kind_of(object).to_owned().leak();
        or_ok(self.scene.change(self.sender.clone(), self.subresource, kind, old, new))
    }
}

fn or_ok(rule: String) -> String {
    if rule.is_empty() { "ok".into() } else { rule }
}
