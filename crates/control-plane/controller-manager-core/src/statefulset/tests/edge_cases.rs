//! The retention policy, claims that are going away, events, and revisions from older versions.

use isopod_api::release::{Release, Selection};
use isopod_api::view::View as _;
use isopod_api::view::apps::PodManagementPolicyType;
use isopod_api::view::core::PodSpec;
use isopod_api::view::meta::ObjectMeta;

use super::*;
use crate::meta::{controller_ref, set_label};
use crate::plan::describe;

/// A settled set of three pods with one claim each.
fn with_claims(when_deleted: &str, when_scaled: &str) -> World {
    let mut w = world(json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}));
    w.set_policy(when_deleted, when_scaled);
    w.settle();
    w
}

impl World {
    fn set_policy(&mut self, when_deleted: &str, when_scaled: &str) {
        let policy = json!({"whenDeleted": when_deleted, "whenScaled": when_scaled});
        self.set.spec_mut().set(StatefulSetSpec::PERSISTENT_VOLUME_CLAIM_RETENTION_POLICY, policy);
    }

    fn claim(&mut self, name: &str) -> &mut PersistentVolumeClaim {
        Arc::make_mut(self.claims.get_mut(name).unwrap())
    }

    fn make_unready(&mut self, name: &str) {
        self.pods.get_mut(name).unwrap().status_mut().remove(PodStatus::CONDITIONS);
    }

    fn plan(&self) -> Plan {
        let pods = self.pods.values().cloned().map(Arc::new).collect();
        let (claims, revisions) = (self.claims.clone(), self.revisions.clone());
        let view = View {
            pods,
            claims,
            revisions,
            settled: true,
            max_unavailable: self.max_unavailable,
            ..View::default()
        };
        reconcile(&Arc::new(self.set.clone()), view, "2026-01-01T01:00:00Z".parse().unwrap())
    }

    /// The next pass, without its status update.
    fn next(&self) -> String {
        describe(&self.plan()).replace("update statefulsets/db/status\n", "")
    }
}

#[test]
fn pvcs_are_released_while_a_pod_is_unready() {
    let mut w = with_claims("Delete", "Retain");
    w.make_unready("db-1");
    w.set_policy("Retain", "Retain");
    expect![[r#"
        all: update persistentvolumeclaims/data-db-0
          ok: SuccessfulUpdate Update Pod db-0 in StatefulSet db successful
        all: update persistentvolumeclaims/data-db-1
          ok: SuccessfulUpdate Update Pod db-1 in StatefulSet db successful
        all: update persistentvolumeclaims/data-db-2
          ok: SuccessfulUpdate Update Pod db-2 in StatefulSet db successful
    "#]]
    .assert_eq(&w.next());
}

#[test]
fn pvcs_of_condemned_and_missing_pods_are_released_while_a_pod_is_unready() {
    let mut w = with_claims("Delete", "Delete");
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 1);
    let owner = controller_ref(&w.pods["db-1"]);
    w.claim("data-db-1").metadata_mut().set(ObjectMeta::OWNER_REFERENCES, [owner]);
    w.pods.remove("db-2");
    w.make_unready("db-0");
    assert_eq!(w.next(), "");
    w.set_policy("Retain", "Retain");
    w.plan().actions().for_each(|action| w.write(&action.write));
    assert!(w.claims.values().all(|claim| claim.owners().is_empty()), "{}", w.log);
}

#[test]
fn a_deleted_revision_returns_without_restarting_a_pod() {
    let mut w = world(json!({}));
    w.settle();
    w.revisions.clear();
    w.log.clear();
    w.check(expect![""]);
}

#[test]
fn a_deleted_revision_returns_although_another_has_the_same_template() {
    let mut w = world(json!({}));
    w.settle();
    Arc::make_mut(&mut w.revisions[0]).metadata_mut().set(ObjectMeta::NAME, "db-twin");
    w.log.clear();
    w.check(expect![""]);
    assert_eq!(w.revisions.len(), 2);
}

#[test]
fn a_deleted_revision_of_another_hash_keeps_its_name_unless_the_spec_has_changed() {
    for (generation, restarts) in [(1, false), (2, true)] {
        let mut w = world(json!({}));
        w.settle();
        w.revisions.clear();
        for pod in w.pods.values_mut() {
            set_label(pod.metadata_mut(), REVISION_HASH, "db-old");
        }
        w.set.status_mut().set(StatefulSetStatus::UPDATE_REVISION, "db-old");
        w.set.metadata_mut().set(ObjectMeta::GENERATION, generation);
        w.settle();
        assert_eq!(w.log.contains("delete"), restarts, "{}", w.log);
        assert_eq!(w.revisions[0].name() != "db-old", restarts);
    }
}

#[test]
fn an_update_completes_only_after_min_ready_seconds() {
    let mut w = world(json!({"replicas": 1}));
    w.settle();
    w.update("v2");
    // The revision is created, then the pod is deleted and created.
    for _ in 0..3 {
        w.plan().actions().for_each(|action| w.write(&action.write));
    }
    // The pod is ready for an hour.
    for (seconds, is_done) in [(3601, false), (3600, true)] {
        w.set.spec_mut().set(StatefulSetSpec::MIN_READY_SECONDS, seconds);
        w.settle();
        assert_eq!(w.set.status().current_revision() == w.set.status().update_revision(), is_done);
    }
}

#[test]
fn an_update_completes_without_replicas_only_if_it_has_no_partition() {
    for (partition, is_done) in [(0, true), (1, false)] {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
        let mut w = world(json!({"replicas": 2, "updateStrategy": strategy}));
        w.settle();
        w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 0_i64);
        w.update("v2");
        w.settle();
        assert_eq!(w.set.status().current_revision() == w.set.status().update_revision(), is_done);
    }
}

#[test]
fn pvcs_get_an_owner_only_up_to_an_unready_pod() {
    let mut w = with_claims("Retain", "Retain");
    w.make_unready("db-1");
    w.set_policy("Delete", "Retain");
    assert_eq!(w.next().matches("update persistentvolumeclaims/").count(), 1);
}

#[test]
fn pod_creation_waits_until_its_old_pvc_is_deleted() {
    let mut w = with_claims("Retain", "Delete");
    let old = w.pods.remove("db-2").unwrap();
    w.claim("data-db-2").metadata_mut().set(ObjectMeta::OWNER_REFERENCES, [controller_ref(&old)]);
    assert_eq!(w.next(), "");
    w.claim("data-db-2").metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
    w.claim("data-db-2").metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    let want =
        "event FailedCreate Create Pod db-2 in StatefulSet db failed error: pvc data-db-2 is being deleted\n";
    assert_eq!(w.next(), want);
    w.claims.remove("data-db-2");
    expect![[r#"
        all: create persistentvolumeclaims/data-db-2
          ok: SuccessfulCreate Create Claim data-db-2 Pod db-2 in StatefulSet db success
        all: create pods/db-2
          ok: SuccessfulCreate Create Pod db-2 in StatefulSet db successful
    "#]]
    .assert_eq(&w.next());
    assert!(uses_claim(&w.set, "data-db-2") && !uses_claim(&w.set, "data-db-x-2"));
}

#[test]
fn pvc_owned_by_another_pod_keeps_its_owner() {
    let mut w = with_claims("Retain", "Retain");
    let owner = controller_ref(&w.pods["db-1"]);
    w.claim("data-db-0").metadata_mut().set(ObjectMeta::OWNER_REFERENCES, [owner]);
    assert_eq!(w.next(), "");
    w.set_policy("Retain", "Delete");
    w.pods.remove("db-0");
    assert!(w.next().starts_with("event ConflictingController "));
}

#[test]
fn a_pod_without_its_label_or_its_volume_is_updated_even_if_unready() {
    let changes: [fn(&mut Pod); 2] = [
        |pod| drop(pod.metadata_mut().labels_mut().remove_key(pod::POD_NAME)),
        |pod| drop(pod.spec_mut().remove(PodSpec::VOLUMES)),
    ];
    for change in changes {
        let mut w = with_claims("Retain", "Retain");
        w.set.spec_mut().set(StatefulSetSpec::POD_MANAGEMENT_POLICY, PodManagementPolicyType::Parallel);
        assert_eq!(w.pods["db-1"].metadata().generate_name(), "db-");
        w.make_unready("db-1");
        change(w.pods.get_mut("db-1").unwrap());
        assert!(w.next().starts_with("all: update pods/db-1\n  ok: SuccessfulUpdate "));
    }
}

#[test]
fn parallel_policy_creates_pods_in_slow_start_batches() {
    let mut w = world(json!({"podManagementPolicy": "Parallel", "replicas": 0}));
    w.settle();
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 9);
    let size = |step: &Step| if let Step::All(all) = step { Some(all.len()) } else { None };
    assert_eq!(w.plan().steps.iter().filter_map(size).collect::<Vec<_>>(), [1, 2, 4, 2]);
}

#[test]
fn a_pod_name_that_is_taken_stops_the_pass_without_an_event() {
    let mut w = world(json!({"podManagementPolicy": "Parallel", "replicas": 0}));
    w.settle();
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 2);
    let plan = w.plan();
    let create = plan.actions().find(|action| action.write.target().name == "db-0").unwrap();
    let error = |code, reason: &str| crate::plan::ApiError {
        code,
        reason: reason.into(),
        message: String::new(),
        namespace_terminating: false,
    };
    let taken = error(409, "AlreadyExists");
    assert!(!create.tolerate.accepts(&taken) && create.events_of(&taken).is_empty());
    assert_eq!(create.events_of(&error(403, "Forbidden")).len(), 1);
}

#[test]
fn scaling_down_waits_for_a_lower_pod_to_be_available() {
    let mut w = world(json!({"minReadySeconds": 60}));
    w.settle();
    w.set.spec_mut().set(StatefulSetSpec::REPLICAS, 1);
    w.make_unready("db-2");
    assert!(w.next().starts_with("delete pods/db-2"));
    let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:59:30Z"}]);
    w.pods.get_mut("db-1").unwrap().status_mut().set(PodStatus::CONDITIONS, ready);
    assert_eq!(w.next(), "requeue 30s\n");
}

#[test]
fn a_percentage_of_unavailable_pods_rounds_down() {
    let mut w = world(json!({"updateStrategy": {"rollingUpdate": {"maxUnavailable": "50%"}}}));
    w.max_unavailable = true;
    w.settle();
    w.update("v2");
    w.plan().actions().for_each(|action| w.write(&action.write));
    assert_eq!(w.next().matches("delete pods/").count(), 1);
}

#[test]
fn new_defaults_in_the_template_restart_nothing() {
    let mut w = world(json!({}));
    w.settle();
    let mut set = w.set.json().clone();
    isopod_api::defaults::apply("apps", "v1", "StatefulSet", &mut set);
    w.set = StatefulSet::from_json(set);
    assert_eq!(w.next(), "");
}

#[test]
fn a_revision_that_is_being_deleted_is_not_deleted_again() {
    let mut w = world(json!({}));
    w.settle();
    assert_eq!(history::truncate(&w.revisions, |_| false, 0).len(), 1);
    Arc::make_mut(&mut w.revisions[0])
        .metadata_mut()
        .set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    assert!(history::truncate(&w.revisions, |_| false, 0).is_empty());
}

#[test]
fn a_revision_restores_the_template_and_nothing_else() {
    let mut w =
        world(json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 3}}}));
    w.settle();
    w.update("v2");
    w.settle();
    // Whoever may write ControllerRevisions chooses the data of the current one.
    let revision = Arc::make_mut(&mut w.revisions[0]);
    let mut data = revision.data().clone();
    let metadata = json!({"name": "forged", "namespace": "kube-system"});
    data["spec"]["serviceName"] = json!("forged");
    data["spec"]["volumeClaimTemplates"] = json!([{"metadata": metadata}]);
    data["spec"]["template"]["metadata"]["namespace"] = json!("kube-system");
    data["spec"]["template"]["spec"]["containers"][0]["image"] = json!("restored");
    data["metadata"] = metadata;
    revision.set(ControllerRevision::DATA, data);

    w.pods.remove("db-0");
    w.settle();
    let pod = w.pods["db-0"].json();
    assert_eq!(pod["spec"]["containers"][0]["image"], "restored");
    assert_eq!(pod["metadata"]["namespace"], "d");
    assert!(!pod.to_string().contains("forged"), "{pod}");
    assert!(w.claims.is_empty());
}

#[test]
fn parallel_updates_replace_unavailable_pods_first_and_charge_them_to_the_budget() {
    for (most, want) in [(1, &["db-0"][..]), (2, &["db-0", "db-2"][..])] {
        let strategy = json!({"rollingUpdate": {"maxUnavailable": most}});
        let mut w = world(json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy}));
        w.max_unavailable = true;
        w.settle();
        w.make_unready("db-0");
        w.update("v2");
        w.plan().actions().for_each(|action| w.write(&action.write));
        let next = w.next();
        let deleted: Vec<_> = next.lines().filter_map(|line| line.strip_prefix("delete pods/")).collect();
        assert_eq!(deleted, want);
    }
}

#[test]
fn a_parallel_update_deletes_a_failed_pod_once() {
    for max_unavailable in [false, true] {
        let mut w = world(json!({"podManagementPolicy": "Parallel"}));
        w.max_unavailable = max_unavailable;
        w.settle();
        w.update("v2");
        w.plan().actions().for_each(|action| w.write(&action.write));
        w.pods.get_mut("db-2").unwrap().status_mut().set(PodStatus::PHASE, PodPhase::Failed);
        assert_eq!(w.next().matches("delete pods/db-2").count(), 1);
    }
}

#[test]
fn event_messages_start_in_lower_case_only_in_v1_34() {
    isopod_testkit::own_process!();
    for (release, verb) in [(Release::V1_34, "create"), (Release::V1_35, "Create")] {
        Selection::of(release).apply();
        let mut w = with_claims("Retain", "Retain");
        w.pods.remove("db-2");
        w.claims.remove("data-db-2");
        let plan = w.plan();
        let events = plan.actions().flat_map(|action| action.on_ok.iter().chain(&action.on_err));
        let verbs: BTreeSet<_> = events.filter_map(|event| event.message.split(' ').next()).collect();
        assert_eq!(verbs, BTreeSet::from([verb]));
    }
}

#[test]
fn an_on_delete_update_completes_from_v1_37() {
    isopod_testkit::own_process!();
    for (release, completes) in [(Release::V1_36, false), (Release::V1_37, true)] {
        Selection::of(release).apply();
        let mut w = world(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}));
        w.settle();
        w.update("v2");
        for (pod, is_done) in [("db-0", false), ("db-1", completes)] {
            w.pods.remove(pod);
            w.settle();
            let status = w.set.status();
            assert_eq!(status.current_revision() == status.update_revision(), is_done, "{release} {pod}");
        }
    }
}
