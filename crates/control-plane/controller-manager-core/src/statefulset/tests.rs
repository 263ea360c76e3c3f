//! StatefulSet tests against a simulated cluster in which pods become ready one pass after creation.

mod edge_cases;

use expect_test::{Expect, expect};
use isopod_api::view::View as _;
use isopod_api::view::core::{Container, PodStatus};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

use super::*;
use crate::plan::Write;

struct World {
    set: StatefulSet,
    pods: BTreeMap<String, Pod>,
    claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    revisions: Vec<Arc<ControllerRevision>>,
    max_unavailable: bool,
    log: String,
}

fn world(extra: Value) -> World {
    let spec = json!({"replicas": 3, "serviceName": "db", "selector": {"matchLabels": {"a": "b"}},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}}});
    let set = isopod_fixtures::namespaced("db").uid("u").metadata(json!({"generation": 1}));
    let value = set.spec(spec).spec(extra).json();
    World {
        set: StatefulSet::from_json(value),
        pods: BTreeMap::new(),
        claims: BTreeMap::new(),
        revisions: vec![],
        max_unavailable: false,
        log: String::new(),
    }
}

impl World {
    fn settle(&mut self) {
        for _ in 0..40 {
            let view = View {
                pods: self.pods.values().cloned().map(Arc::new).collect(),
                claims: self.claims.clone(),
                revisions: self.revisions.clone(),
                settled: true,
                max_unavailable: self.max_unavailable,
                ..View::default()
            };
            let plan = reconcile(&Arc::new(self.set.clone()), view, "2026-01-01T01:00:00Z".parse().unwrap());
            let idle = plan.is_idle();
            for action in plan.actions() {
                self.write(&action.write);
            }
            let mut moved = false;
            for pod in self.pods.values_mut() {
                let status = json!({"phase": "Running", "conditions": [
                    {"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
                let new = PodStatus::from_json(status);
                moved |= *pod.status() != new;
                pod.set(Pod::STATUS, new);
            }
            if idle && !moved {
                return;
            }
        }
        panic!("never settles: {}", self.log);
    }

    fn write(&mut self, write: &Write) {
        let plural = write.target().resource.plural.clone();
        match write {
            Write::Create { body, target } if plural == "pods" => {
                let mut pod = Pod::from_json(body.value());
                let image = pod.spec().containers().as_slice()[0].image().to_owned();
                self.log += &format!("create {} {image}\n", target.name);
                pod.metadata_mut().set(ObjectMeta::UID, format!("uid-{}", target.name));
                pod.set(Pod::STATUS, json!({"phase": "Pending"}));
                self.pods.insert(target.name.clone(), pod);
            }
            Write::Create { body, target } if plural == "persistentvolumeclaims" => {
                self.log += &format!("claim {}\n", target.name);
                self.claims
                    .insert(target.name.clone(), Arc::new(PersistentVolumeClaim::from_json(body.value())));
            }
            Write::Update { body, target, .. } if plural == "persistentvolumeclaims" => {
                let owners = &body.value()["metadata"]["ownerReferences"];
                self.log += &format!("claim {} owned by {}\n", target.name, owners[0]["name"]);
                self.claims
                    .insert(target.name.clone(), Arc::new(PersistentVolumeClaim::from_json(body.value())));
            }
            Write::Create { body, .. } => {
                self.revisions.push(Arc::new(ControllerRevision::from_json(body.value())));
            }
            Write::Update { body, .. } => {
                let s = &body.value()["status"];
                let same = s["currentRevision"] == s["updateRevision"];
                self.log += &format!(
                    "status replicas={} ready={} current={} updated={} {}\n",
                    s["replicas"],
                    s["readyReplicas"],
                    s["currentReplicas"],
                    s["updatedReplicas"],
                    if same { "done" } else { "rolling" }
                );
                self.set = StatefulSet::from_json(body.value());
            }
            Write::Delete { target, .. } => {
                self.log += &format!("delete {}\n", target.name);
                self.pods.remove(&target.name);
            }
            other => panic!("{other:?}"),
        }
    }

    fn update(&mut self, image: &str) {
        let spec = self.set.spec_mut();
        spec.template_mut().spec_mut().containers_mut()[0].set(Container::IMAGE, image);
    }

    fn check(&mut self, want: Expect) {
        self.settle();
        want.assert_eq(&std::mem::take(&mut self.log));
    }
}

#[test]
fn pods_are_created_in_order_and_updated_and_removed_in_reverse() {
    let mut w = world(json!({}));
    w.check(expect![[r#"
        create db-0 v1
        status replicas=0 ready=null current=null updated=null done
        create db-1 v1
        status replicas=1 ready=1 current=1 updated=1 done
        create db-2 v1
        status replicas=2 ready=2 current=2 updated=2 done
        status replicas=3 ready=3 current=3 updated=3 done
    "#]]);
    w.update("v2");
    w.check(expect![[r#"
        delete db-2
        status replicas=3 ready=3 current=2 updated=null rolling
        create db-2 v2
        status replicas=2 ready=2 current=2 updated=null rolling
        delete db-1
        status replicas=3 ready=3 current=1 updated=1 rolling
        create db-1 v2
        status replicas=2 ready=2 current=1 updated=1 rolling
        delete db-0
        status replicas=3 ready=3 current=null updated=2 rolling
        create db-0 v2
        status replicas=2 ready=2 current=null updated=2 rolling
        status replicas=3 ready=3 current=3 updated=3 done
    "#]]);
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 1);
    w.check(expect![[r#"
        delete db-2
        delete db-1
        status replicas=2 ready=2 current=2 updated=2 done
        status replicas=1 ready=1 current=1 updated=1 done
    "#]]);
}

#[test]
fn partition_keeps_lower_ordinals_and_parallel_creates_all_at_once() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}});
    let mut w = world(json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy}));
    w.check(expect![[r#"
        create db-0 v1
        create db-1 v1
        create db-2 v1
        status replicas=0 ready=null current=null updated=null done
        status replicas=3 ready=3 current=3 updated=3 done
    "#]]);
    w.update("v2");
    w.check(expect![[r#"
        delete db-2
        status replicas=3 ready=3 current=2 updated=null rolling
        create db-2 v2
        status replicas=2 ready=2 current=2 updated=null rolling
        status replicas=3 ready=3 current=2 updated=1 rolling
    "#]]);
    w.pods.remove("db-0");
    w.check(expect![[r#"
        create db-0 v1
        status replicas=2 ready=2 current=1 updated=1 rolling
        status replicas=3 ready=3 current=2 updated=1 rolling
    "#]]);
}

/// The strategy's counts refer to slots; the start ordinal changes only names.
#[test]
fn a_partition_counts_from_the_first_ordinal() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    let mut w = world(json!({"replicas": 2, "ordinals": {"start": 5}, "updateStrategy": strategy}));
    w.check(expect![[r#"
        create db-5 v1
        status replicas=0 ready=null current=null updated=null done
        create db-6 v1
        status replicas=1 ready=1 current=1 updated=1 done
        status replicas=2 ready=2 current=2 updated=2 done
    "#]]);
    w.update("v2");
    w.check(expect![[r#"
        delete db-6
        status replicas=2 ready=2 current=1 updated=null rolling
        create db-6 v2
        status replicas=1 ready=1 current=1 updated=null rolling
        status replicas=2 ready=2 current=1 updated=1 rolling
    "#]]);
    w.pods.remove("db-5");
    w.check(expect![[r#"
        create db-5 v1
        status replicas=1 ready=1 current=null updated=1 rolling
        status replicas=2 ready=2 current=1 updated=1 rolling
    "#]]);
}

#[test]
fn max_unavailable_applies_only_when_enabled() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 2}});
    let mut w = world(json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy}));
    w.settle();
    w.log.clear();
    w.update("v2");
    w.check(expect![[r#"
        delete db-2
        status replicas=3 ready=3 current=2 updated=null rolling
        create db-2 v2
        status replicas=2 ready=2 current=2 updated=null rolling
        delete db-1
        status replicas=3 ready=3 current=1 updated=1 rolling
        create db-1 v2
        status replicas=2 ready=2 current=1 updated=1 rolling
        delete db-0
        status replicas=3 ready=3 current=null updated=2 rolling
        create db-0 v2
        status replicas=2 ready=2 current=null updated=2 rolling
        status replicas=3 ready=3 current=3 updated=3 done
    "#]]);
    w.max_unavailable = true;
    w.update("v3");
    w.check(expect![[r#"
        delete db-2
        delete db-1
        status replicas=3 ready=3 current=1 updated=null rolling
        create db-1 v3
        create db-2 v3
        status replicas=1 ready=1 current=1 updated=null rolling
        delete db-0
        status replicas=3 ready=3 current=null updated=2 rolling
        create db-0 v3
        status replicas=2 ready=2 current=null updated=2 rolling
        status replicas=3 ready=3 current=3 updated=3 done
    "#]]);
}

#[test]
fn pvcs_are_created_and_follow_the_retention_policy_on_scale_down() {
    let template = json!([{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]);
    let mut w = world(json!({"replicas": 2, "volumeClaimTemplates": template,
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Delete"}}));
    w.check(expect![[r#"
        claim data-db-0
        create db-0 v1
        status replicas=0 ready=null current=null updated=null done
        claim data-db-1
        create db-1 v1
        status replicas=1 ready=1 current=1 updated=1 done
        status replicas=2 ready=2 current=2 updated=2 done
    "#]]);
    let volumes = w.pods["db-1"].spec().volumes();
    assert_eq!(volumes.first().unwrap().persistent_volume_claim().claim_name(), "data-db-1");
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 1);
    w.check(expect![[r#"
        claim data-db-1 owned by "db-1"
        delete db-1
        status replicas=1 ready=1 current=1 updated=1 done
    "#]]);
}

#[test]
fn an_ordinal_in_back_off_is_neither_deleted_nor_created() {
    let mut w = world(json!({"replicas": 1}));
    w.settle();
    let mut failed = w.pods["db-0"].clone();
    failed.status_mut().set(PodStatus::PHASE, PodPhase::Failed);
    for pods in [vec![Arc::new(failed)], vec![]] {
        for (name, is_written) in [("db-0", false), ("db-1", true)] {
            let held = HeldPods::from([(name.to_owned(), BTreeSet::new())]);
            let (pods, revisions) = (pods.clone(), w.revisions.clone());
            let view = View { pods, revisions, held, settled: true, ..View::default() };
            let plan = reconcile(&Arc::new(w.set.clone()), view, Timestamp::UNIX_EPOCH);
            assert_eq!(plan.actions().any(|action| action.write.target().name == "db-0"), is_written);
        }
    }
}

#[test]
fn an_adopted_revision_with_the_same_template_restarts_nothing() {
    let mut w = world(json!({}));
    w.settle();
    let mut twin = w.revisions[0].as_ref().clone();
    twin.metadata_mut().set(ObjectMeta::NAME, "db-twin");
    w.revisions.push(Arc::new(twin));
    w.log.clear();
    w.check(expect![""]);
}

#[test]
fn a_pvc_with_another_controller_is_left_alone() {
    let w = world(json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}));
    let owner = json!({"apiVersion": "a/v1", "kind": "Backup", "name": "b", "uid": "b", "controller": true});
    let claim = PersistentVolumeClaim::from_json(json!({"metadata": {"ownerReferences": [owner]}}));
    assert_eq!(storage::owned_claim(&w.set, &Pod::default(), false, &claim), None);
}
