//! Attach/detach tests with one node and one volume, over several passes.

use expect_test::{Expect, expect};
use isopod_api::view::core::PersistentVolume;
use isopod_api::{Value, json};

use super::*;
use crate::meta::plus_seconds;
use crate::plan::describe;

fn volume(mode: &str) -> Volume {
    let spec = json!({"accessModes": [mode], "csi": {"driver": "d.example", "volumeHandle": "7"}});
    Volume::of(&isopod_fixtures::named("pv").spec(spec).build()).unwrap()
}

fn node(more: Value) -> Node {
    let node = isopod_fixtures::named("n").version("5").metadata(json!({"annotations": {MANAGED: "true"}}));
    node.ready(true).patch(more).build()
}

fn pod(name: &str) -> Arc<Pod> {
    isopod_fixtures::namespaced(name).spec(json!({"containers": []})).on("n").arc()
}

fn attachment(status: Value) -> Arc<VolumeAttachment> {
    let spec = json!({"attacher": "d.example", "nodeName": "n", "source": {"persistentVolumeName": "pv"}});
    let name = volume("ReadWriteOnce").attachment("n");
    isopod_fixtures::named(&name).spec(spec).patch(json!({"status": status})).arc()
}

/// One node through a sequence of passes.
struct Case {
    memory: AttachmentHistory,
    node: Option<Node>,
    wanted: bool,
    attachment: Option<Arc<VolumeAttachment>>,
    elsewhere: Option<Vec<Arc<Pod>>>,
    seconds: i64,
}

impl Case {
    fn new(node: Node) -> Self {
        let memory = AttachmentHistory::default();
        Self { memory, node: Some(node), wanted: true, attachment: None, elsewhere: None, seconds: 0 }
    }
    fn check(&mut self, want: Expect) {
        let now = plus_seconds(Timestamp::UNIX_EPOCH, self.seconds);
        let of = volume("ReadWriteOnce");
        let view = View {
            name: "n",
            node: self.node.as_ref(),
            wanted: if self.wanted { vec![(of.clone(), vec![pod("p")])] } else { vec![] },
            attachments: self.attachment.iter().map(|there| (of.clone(), there.clone())).collect(),
            elsewhere: &|_| self.elsewhere.clone(),
            force_detach: true,
        };
        let mut plan = reconcile(&view, &mut self.memory, now);
        let then = plan.then.take().map(|then| describe(&then(&Outcome::default())));
        let text = describe(&plan) + &then.map(|then| format!("then {then}")).unwrap_or_default();
        want.assert_eq(&text.replace(&of.attachment("n"), "csi-X"));
    }
}

const IN_USE: &str = "kubernetes.io/csi/d.example^7";

#[test]
fn volume_and_attachment_names_match_what_kubelets_and_attachers_expect() {
    let volume = volume("ReadWriteMany");
    assert_eq!(volume.in_status(), IN_USE);
    assert_eq!(
        volume.attachment("n"),
        "csi-454df1076c1172ec07a64df4c4917bb1431929a8d890a012c9335a0d59b93748"
    );
    assert!(!volume.exclusive);
    let spec = json!({"attacher": "d.example", "nodeName": "n", "source": {"persistentVolumeName": "pv"}});
    let foreign: VolumeAttachment = isopod_fixtures::named("theirs").spec(spec).build();
    let reporting = node(json!({"status": {"volumesAttached": [{"name": IN_USE, "devicePath": ""}]}}));
    assert_eq!(attached(&foreign, None, Some(&reporting)), None);
    let own = attached(&attachment(json!(null)), None, Some(&reporting)).expect("the status tells");
    assert_eq!((own.name.as_str(), own.handle.as_str()), ("pv", "7"));
}

#[test]
fn volume_is_attached_for_its_pods_and_detached_once_unused() {
    let mut case = Case::new(node(json!({})));
    case.check(expect![[r#"
        all: create volumeattachments/csi-X
    "#]]);
    // The cache is stale.
    case.check(expect![[r#"
        requeue 60s
    "#]]);
    case.memory.settled(&volume("ReadWriteOnce").attachment("n"));
    case.attachment = Some(attachment(json!({"attached": false, "attachError": {"message": "no room"}})));
    case.check(expect![[r#"
        event FailedAttachVolume AttachVolume.Attach failed for volume "pv" : no room
    "#]]);
    case.check(expect![""]);
    case.attachment = Some(attachment(json!({"attached": true})));
    case.check(expect![[r#"
        patch nodes/n/status {"status":{"volumesAttached":[{"devicePath":"","name":"kubernetes.io/csi/d.example^7"}]}}
          ok: SuccessfulAttachVolume AttachVolume.Attach succeeded for volume "pv" 
    "#]]);
    let attached = json!([{"name": IN_USE, "devicePath": ""}]);
    case.node = Some(node(json!({"status": {"volumesAttached": attached, "volumesInUse": [IN_USE]}})));
    case.check(expect![""]);
    // The kubelet still reports it as in use.
    case.wanted = false;
    case.check(expect![""]);
    case.node = Some(node(json!({"status": {"volumesAttached": attached}})));
    case.check(expect![[r#"
        patch nodes/n/status {"metadata":{"resourceVersion":"5"},"status":{"volumesAttached":[]}}
        all: delete volumeattachments/csi-X
    "#]]);
}

#[test]
fn attach_timeout_is_reported_as_an_event() {
    let mut case = Case::new(node(json!({})));
    case.attachment = Some(attachment(json!(null)));
    case.check(expect![[r#"
        requeue 120s
    "#]]);
    case.seconds = 120;
    case.check(expect![[r#"
        event FailedAttachVolume AttachVolume.Attach failed for volume "pv" : timed out waiting for external-attacher of d.example CSI driver to attach volume 7
        requeue 120s
    "#]]);
}

#[test]
fn exclusive_volume_reports_multi_attach_until_detached_elsewhere() {
    let mut case = Case::new(node(json!({})));
    case.elsewhere = Some(vec![pod("a"), pod("b")]);
    case.check(expect![[r#"
        event FailedAttachVolume Multi-Attach error for volume "pv" Volume is already used by pod(s) a, b
        requeue 60s
    "#]]);
    case.elsewhere = Some(vec![]);
    case.check(expect![[r#"
        requeue 60s
    "#]]);
    case.elsewhere = None;
    case.check(expect![[r#"
        all: create volumeattachments/csi-X
    "#]]);
    let mut late = Case::new(node(json!({})));
    late.elsewhere = Some(vec![]);
    late.check(expect![[r#"
        event FailedAttachVolume Multi-Attach error for volume "pv" Volume is already exclusively attached to one node and can't be attached to another
        requeue 60s
    "#]]);
}

#[test]
fn volumes_of_lost_or_out_of_service_nodes_are_force_detached() {
    let lost =
        json!({"status": {"volumesInUse": [IN_USE], "conditions": [{"type": "Ready", "status": "Unknown"}]}});
    let mut case = Case::new(node(lost.clone()));
    case.wanted = false;
    case.attachment = Some(attachment(json!({"attached": false})));
    case.check(expect![[r#"
        requeue 360s
    "#]]);
    case.seconds = 359;
    case.check(expect![[r#"
        requeue 1s
    "#]]);
    case.seconds = 360;
    case.check(expect![[r#"
        all: delete volumeattachments/csi-X
    "#]]);

    let mut out = lost;
    out["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]});
    let mut case = Case::new(node(out));
    (case.wanted, case.attachment) = (false, Some(attachment(json!({"attached": false}))));
    case.check(expect![[r#"
        all: delete volumeattachments/csi-X
    "#]]);

    // A deleted node may still be writing to the volume.
    case.node = None;
    case.check(expect![[r#"
        requeue 360s
    "#]]);
}

#[test]
fn nodes_without_controller_managed_attach_are_ignored() {
    let mut case = Case::new(node(json!({"metadata": {"annotations": null}})));
    case.check(expect![""]);
    (case.wanted, case.attachment) = (false, Some(attachment(json!({"attached": true}))));
    case.check(expect![""]);
}

#[test]
fn pods_need_volumes_until_their_last_container_ends() {
    let needs = |phase: &str, deleted: bool, state: Value| {
        let deleted = deleted.then_some("2026-01-01T00:00:00Z");
        let pod = json!({"metadata": {"name": "p", "deletionTimestamp": deleted},
            "spec": {"containers": [], "nodeName": "n"}, "status": {"phase": phase, "containerStatuses": [
                {"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]}});
        needs_volumes(&Pod::from_json(pod))
    };
    let ended = json!({"terminated": {"exitCode": 0}});
    assert!(needs("Running", false, ended.clone()), "it may start again");
    assert!(needs("Running", true, json!({"running": {}})));
    assert!(!needs("Running", true, ended.clone()));
    assert!(!needs("Failed", false, ended));
}

#[test]
fn in_tree_volumes_are_attached_through_csi_migration() {
    let source = json!({"awsElasticBlockStore": {"volumeID": "vol-1"}});
    let old = PersistentVolume::from_json(json!({"metadata": {"name": "pv"}, "spec": source}));
    let persistent = Volume::of(&old).unwrap();
    assert_eq!((persistent.name.as_str(), persistent.driver.as_str()), ("pv", "ebs.csi.aws.com"));

    let pod = json!({"metadata": {"name": "p", "namespace": "d"}, "spec": {"containers": [], "volumes": [
        {"name": "v", "awsElasticBlockStore": {"volumeID": "vol-1"}}, {"name": "w", "emptyDir": {}}]}});
    let pod = Arc::new(Pod::from_json(pod));
    let [own] = Volume::of_pod(&pod).try_into().unwrap();
    assert_eq!(own.in_status(), persistent.in_status());
    let node = node(json!({}));
    let view = View {
        name: "n",
        node: Some(&node),
        wanted: vec![(own.clone(), vec![pod])],
        attachments: vec![],
        elsewhere: &|_| None,
        force_detach: true,
    };
    let plan = reconcile(&view, &mut AttachmentHistory::default(), Timestamp::UNIX_EPOCH);
    let create = plan.actions().next().unwrap();
    let crate::plan::Write::Create { body, .. } = &create.write else { panic!("{}", describe(&plan)) };
    let source = &body.value()["spec"]["source"];
    assert_eq!(source["inlineVolumeSpec"]["csi"]["volumeHandle"], "vol-1");
    assert!(source["persistentVolumeName"].is_null());
    let there = VolumeAttachment::from_json(body.value());
    assert_eq!(attached(&there, None, None), Some(own));
}

#[test]
fn sidecar_and_ephemeral_containers_need_volumes_too() {
    for list in ["initContainerStatuses", "ephemeralContainerStatuses"] {
        let mut pod = json!({"metadata": {"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": [], "nodeName": "n"}, "status": {"phase": "Running"}});
        pod["status"][list] = json!([
            {"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {"running": {}}}]);
        assert!(needs_volumes(&Pod::from_json(pod)), "{list}");
    }
}

#[test]
fn a_deleted_node_keeps_only_the_volumes_that_it_last_used() {
    let mut case = Case::new(node(json!({})));
    (case.node, case.wanted, case.attachment) = (None, false, Some(attachment(json!({"attached": true}))));
    case.memory.node_deleted(&node(json!({"status": {"volumesInUse": [IN_USE]}})));
    case.check(expect![[r#"
        requeue 360s
    "#]]);
    case.memory.node_deleted(&node(json!({})));
    case.check(expect![[r#"
        all: delete volumeattachments/csi-X
    "#]]);
    case.attachment = None;
    case.check(expect![""]);
    assert!(case.memory.last_in_use.is_empty());
}

#[test]
fn an_attachment_that_is_stuck_in_deletion_is_reported() {
    let mut stuck = VolumeAttachment::clone(&attachment(json!({"attached": true})));
    stuck.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    let mut case = Case::new(node(json!({})));
    case.attachment = Some(Arc::new(stuck));
    case.check(expect![[r#"
        requeue 120s
    "#]]);
    case.seconds = 120;
    case.check(expect![[r#"
        event FailedAttachVolume AttachVolume.Attach failed for volume "pv" : volume attachment is being deleted
        requeue 120s
    "#]]);
}

#[test]
fn multi_attach_error_only_counts_pods_of_other_namespaces() {
    let text = taken(&volume("ReadWriteOnce"), "other", &[pod("a"), pod("b")]);
    assert!(text.ends_with("Volume is already used by 2 pod(s) in different namespaces"), "{text}");
}

#[test]
fn an_attachment_without_its_pv_is_detached_unless_it_is_in_use() {
    let (idle, busy) = (node(json!({})), node(json!({"status": {"volumesInUse": [IN_USE]}})));
    for (last, is_deleted, detaches) in
        [(&idle, false, true), (&busy, false, false), (&idle, true, true), (&busy, true, false)]
    {
        let (there, mut memory) = (attachment(json!({"attached": true})), AttachmentHistory::default());
        memory.node_deleted(last);
        let node = (!is_deleted).then_some(last);
        let view = View {
            name: "n",
            node,
            wanted: vec![],
            attachments: vec![(attached(&there, None, node).unwrap(), there)],
            elsewhere: &|_| None,
            force_detach: true,
        };
        let text = describe(&reconcile(&view, &mut memory, Timestamp::UNIX_EPOCH));
        assert_eq!(text.contains("delete volumeattachments"), detaches, "{text}");
        assert_eq!(text.contains("d.example^"), text.contains(IN_USE), "{text}");
    }
}
