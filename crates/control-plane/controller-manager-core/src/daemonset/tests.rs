//! DaemonSet tests against a simulated cluster in which pods run as soon as they are created.

mod edge_cases;

use expect_test::{Expect, expect};
use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::{Container, PodSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

use super::*;
use crate::meta::set_label;
use crate::plan::Write;

struct World {
    set: DaemonSet,
    nodes: Vec<Arc<NodeSummary>>,
    pods: Vec<Arc<Pod>>,
    revisions: Vec<Arc<ControllerRevision>>,
    pods_created: usize,
    log: String,
}

fn node(name: &str, extra: Value) -> Arc<NodeSummary> {
    Arc::new(NodeSummary::of(&isopod_fixtures::named(name).patch(json!({"spec": extra})).build()))
}

fn world(strategy: Value) -> World {
    World {
        set: DaemonSet::from_json(json!({
            "metadata": {"name": "ds", "namespace": "d", "uid": "u", "generation": 1},
            "spec": {"selector": {"matchLabels": {"a": "b"}}, "updateStrategy": strategy,
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}}},
        })),
        nodes: vec![
            node("n1", json!({})),
            node("n2", json!({})),
            node("tainted", json!({"taints": [{"key": "x", "effect": "NoSchedule"}]})),
            node(
                "down",
                json!({"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]}),
            ),
        ],
        pods: vec![],
        revisions: vec![],
        pods_created: 0,
        log: String::new(),
    }
}

impl World {
    fn settle(&mut self) {
        for _ in 0..30 {
            let view = View {
                nodes: self.nodes.clone(),
                pods: self.pods.clone(),
                revisions: self.revisions.clone(),
                settled: true,
                held: HeldPods::new(),
            };
            let now = "2026-01-01T01:00:00Z".parse().unwrap();
            let plan = reconcile(&Arc::new(self.set.clone()), view, now);
            if plan.is_idle() {
                return;
            }
            for action in plan.actions() {
                self.write(&action.write);
            }
        }
        panic!("never settles: {}", self.log);
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Create { body, target } if target.resource.plural == "pods" => {
                let mut pod = Pod::from_json(body.value());
                let on = target_node(&pod).unwrap().to_owned();
                let name = format!("ds-{}", self.pods_created);
                self.pods_created += 1;
                let image = pod.spec().containers().as_slice()[0].image().to_owned();
                self.log += &format!("create {name} {image} on {on}\n");
                pod.metadata_mut().set(ObjectMeta::NAME, &name);
                pod.metadata_mut().set(ObjectMeta::UID, name);
                pod.spec_mut().set(PodSpec::NODE_NAME, on);
                pod.set(
                    Pod::STATUS,
                    json!({"phase": "Running", "conditions": [
                    {"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}),
                );
                self.pods.push(Arc::new(pod));
            }
            Write::Create { body, .. } => {
                self.revisions.push(Arc::new(ControllerRevision::from_json(body.value())));
            }
            Write::Update { body, target, .. } if target.resource.plural == "controllerrevisions" => {
                let new = ControllerRevision::from_json(body.value());
                self.revisions.retain(|old| old.name() != new.name());
                self.revisions.push(Arc::new(new));
            }
            Write::Update { body, .. } => {
                let s = &body.value()["status"];
                self.log += &format!(
                    "status desired={} current={} ready={} available={} updated={} mis={}\n",
                    s["desiredNumberScheduled"],
                    s["currentNumberScheduled"],
                    s["numberReady"],
                    s["numberAvailable"],
                    s["updatedNumberScheduled"],
                    s["numberMisscheduled"]
                );
                self.set = DaemonSet::from_json(body.value());
            }
            Write::Delete { target, .. } => {
                self.log += &format!("delete {}\n", target.name.replace(|c: char| !c.is_ascii(), ""));
                self.pods.retain(|pod| pod.name() != target.name);
                self.revisions.retain(|revision| revision.name() != target.name);
            }
            Write::Patch { body, target, .. } => {
                let hash = body.value()["metadata"]["labels"][REVISION_HASH].as_str().unwrap().to_owned();
                self.log += &format!("label {} {hash}\n", target.name);
                let pod = self.pods.iter_mut().find(|pod| pod.name() == target.name).unwrap();
                set_label(Arc::make_mut(pod).metadata_mut(), REVISION_HASH, hash);
            }
            other => panic!("{other:?}"),
        }
    }

    fn update(&mut self, image: &str) {
        let spec = self.set.spec_mut();
        spec.template_mut().spec_mut().containers_mut()[0].set(Container::IMAGE, image);
        let next = self.set.generation() + 1;
        self.set.metadata_mut().set(ObjectMeta::GENERATION, next);
    }

    fn check(&mut self, want: Expect) {
        self.settle();
        want.assert_eq(&std::mem::take(&mut self.log));
    }
}

#[test]
fn each_node_gets_one_pod_and_updates_roll_node_by_node() {
    let mut w = world(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}}));
    w.check(expect![[r#"
        create ds-0 v1 on n1
        create ds-1 v1 on n2
        create ds-2 v1 on down
        status desired=3 current=0 ready=0 available=null updated=null mis=0
        status desired=3 current=3 ready=3 available=3 updated=3 mis=0
    "#]]);
    w.update("v2");
    w.check(expect![[r#"
        delete ds-2
        status desired=3 current=3 ready=3 available=3 updated=null mis=0
        create ds-3 v2 on down
        status desired=3 current=2 ready=2 available=2 updated=null mis=0
        delete ds-0
        status desired=3 current=3 ready=3 available=3 updated=1 mis=0
        create ds-4 v2 on n1
        status desired=3 current=2 ready=2 available=2 updated=1 mis=0
        delete ds-1
        status desired=3 current=3 ready=3 available=3 updated=2 mis=0
        create ds-5 v2 on n2
        status desired=3 current=2 ready=2 available=2 updated=2 mis=0
        status desired=3 current=3 ready=3 available=3 updated=3 mis=0
    "#]]);
    assert_eq!(w.revisions.len(), 2);
    w.nodes.remove(0);
    w.check(expect![[r#"
        status desired=2 current=2 ready=2 available=2 updated=2 mis=0
    "#]]);
}

#[test]
fn surging_keeps_the_old_pod_until_the_new_one_is_available() {
    let mut w =
        world(json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}));
    w.settle();
    w.log.clear();
    w.update("v2");
    w.check(expect![[r#"
        create ds-3 v2 on down
        status desired=3 current=3 ready=3 available=3 updated=null mis=0
        delete ds-2
        create ds-4 v2 on n1
        status desired=3 current=3 ready=3 available=3 updated=1 mis=0
        delete ds-0
        create ds-5 v2 on n2
        status desired=3 current=3 ready=3 available=3 updated=2 mis=0
        delete ds-1
        status desired=3 current=3 ready=3 available=3 updated=3 mis=0
    "#]]);
}

#[test]
fn a_revision_with_the_same_template_takes_the_pods_over_without_restarting_them() {
    let mut w = world(json!({"type": "RollingUpdate"}));
    w.settle();
    w.log.clear();
    let mut twin = w.revisions[0].as_ref().clone();
    twin.metadata_mut().set(ObjectMeta::NAME, "ds-twin");
    twin.set(ControllerRevision::REVISION, twin.revision() + 1);
    set_label(twin.metadata_mut(), REVISION_HASH, "twin");
    w.revisions.push(Arc::new(twin));
    w.check(expect![[r#"
        label ds-2 twin
        label ds-0 twin
        label ds-1 twin
    "#]]);
    w.revisions.remove(0);
    w.check(expect![[""]]);
    assert_eq!(w.revisions.len(), 1);
}

#[test]
fn revisions_are_adopted_and_released_by_the_selector() {
    let mut w = world(json!({"type": "OnDelete"}));
    w.settle();
    w.update("v2");
    w.settle();
    let patched = |change: &dyn Fn(&mut ControllerRevision)| {
        let mut all = w.revisions.clone();
        all.iter_mut().for_each(|revision| change(Arc::make_mut(revision)));
        let claim = revisions::claim(&w.set, w.set.spec(), &all);
        (claim.owned.iter().map(|revision| revision.revision()).collect::<Vec<_>>(), claim.actions.len())
    };
    assert_eq!(patched(&|_| {}), (vec![1, 2], 0));
    assert_eq!(
        patched(&|revision| {
            revision.metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
        }),
        (vec![1, 2], 2)
    );
    assert_eq!(
        patched(&|revision| {
            revision.metadata_mut().remove(ObjectMeta::LABELS);
        }),
        (vec![2], 1)
    );
    let foreign = |revision: &mut ControllerRevision| {
        revision.metadata_mut().remove(ObjectMeta::LABELS);
        revision.metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
    };
    assert_eq!(patched(&foreign), (vec![], 0));
}
