//! The status of a pod after its containers exit or are replaced, and after a reboot.

use isopod_api::json;
use isopod_api::view::View;
use isopod_kubelet_core::pod_state::Op;

use crate::world::{World, running};

#[test]
fn exited_containers_keep_their_resources_and_share_the_message_limit() {
    let mut world = running(
        "spec: {restartPolicy: Never, containers: [{name: a, resources: {requests: {cpu: '1'}}}]}",
        &["a"],
    );
    world.observed.containers[0].message = "€".repeat(5000);
    world.run("exit a 1", "");
    let status = world.status.container_statuses().first().expect("a status");
    assert!(status.allocated_resources().is_set() && status.resources().is_set());
    assert_eq!(status.state().terminated().message().len(), 12 << 10);
}

/// A status that differs from the stored one only by zeros or nulls would be written for ever.
#[test]
fn container_statuses_equal_their_stored_form() {
    let mut world = running("spec: {containers: [{name: a, image: i}, {name: b, image: i}]}", &["a"]);
    let stored = json!([
        {"name": "a", "image": "i", "imageID": "", "containerID": "isopod://a1", "ready": true, "started": true,
         "restartCount": 0, "resources": {}, "lastState": {}, "state": {"running": {"startedAt": "1970-01-01T00:00:00Z"}}},
        {"name": "b", "image": "i", "imageID": "", "ready": false, "started": false,
         "restartCount": 0, "lastState": {}, "state": {"waiting": {"reason": "ContainerCreating"}}},
    ]);
    assert_eq!(world.status.container_statuses().json(), &stored);
    let before = world.status.clone();
    world.run("tick 5", "");
    assert_eq!(world.status, before);
}

/// Upstream's kubelet computes the phase before it starts anything.
#[test]
fn containers_restart_after_a_reboot_only_as_the_restart_policy_allows() {
    let (done, lost) = ("terminated Completed 0", "terminated ContainerStatusUnknown 137");
    for (policy, exits, loss, phase, state, pulls) in [
        ("Never", "", "", "Failed", "terminated Unknown 255", ""),
        ("Never", "", "losing records", "Failed", lost, ""),
        ("Never", "a", "losing exits", "Failed", done, ""),
        ("OnFailure", "", "", "Running", "terminated Unknown 255", "ab"),
        ("OnFailure", "a", "", "Running", done, "b"),
        ("OnFailure", "a", "losing exits", "Running", done, "b"),
        ("OnFailure", "a", "losing records", "Running", done, "b"),
        ("OnFailure", "ab", "", "Succeeded", done, ""),
        ("OnFailure", "ab", "losing exits", "Succeeded", done, ""),
        ("OnFailure", "ab", "losing records", "Succeeded", done, ""),
        ("Always", "", "losing records", "Running", lost, "ab"),
    ] {
        let mut world = running(
            &format!("spec: {{restartPolicy: {policy}, containers: [{{name: a}}, {{name: b}}]}}"),
            &["a", "b"],
        );
        world.run("tick 9", "");
        for name in exits.chars() {
            world.run(&format!("exit {name} 0"), "");
        }
        let plan = world.run(&format!("reboot {loss}"), "");
        let status = world.run("status", "");
        let case = format!("{policy}, {exits:?}, {loss:?}:\n{plan}{status}");
        assert_eq!(
            plan.lines().filter_map(|line| line.strip_prefix("pull ")).collect::<String>(),
            pulls,
            "{case}"
        );
        assert!(status.starts_with(&format!("phase {phase}")), "{case}");
        assert!(status.contains(&format!("a: {state} last=- restarts=0")), "{case}");
    }
}

#[test]
fn a_pod_is_not_ready_to_start_without_its_volumes_and_stays_initialized() {
    let mut world = World::default();
    world.run("pod", "spec: {initContainers: [{name: i}], containers: [{name: a}]}");
    world.run("ok sandbox", "");
    assert!(world.run("status", "").contains("PodReadyToStartContainers=False"));
    world.run_all(&[
        "ok prepare",
        "ok pull i",
        "ok launch i",
        "exit i 0",
        "lose-sandbox",
        "ok stop-sandbox s0",
        "ok sandbox",
        "ok pull i",
        "ok launch i",
    ]);
    let status = world.run("status", "");
    assert!(status.contains("i: running") && status.contains("Initialized=True"), "{status}");
}

/// The API server refuses a status in which a container runs after an exit that its restart policy makes final.
#[test]
fn a_replaced_container_is_not_reported_as_terminated_for_good() {
    let spec = |policy: &str, image: &str| {
        format!(
            "spec: {{restartPolicy: {policy}, containers: [{{name: a, image: {image}, livenessProbe: {{}}}}]}}"
        )
    };
    for (policy, image, cause) in [
        ("Never", "new", "tick 5"),
        ("OnFailure", "new", "tick 5"),
        ("OnFailure", "old", "probe a liveness fail"),
    ] {
        let mut world = running(&spec(policy, "old"), &["a"]);
        world.run("tick 5", "");
        world.run("pod", &spec(policy, image));
        assert!(world.run(cause, "").starts_with("stop a1"));
        world.memory.end(&Op::Stop("a1".into()));
        for line in ["exit a 0", "ok pull a", "ok launch a"] {
            world.run(line, "");
            let status = world.run("status", "");
            let is_waiting = status.contains("a: waiting ContainerCreating last=terminated Completed 0");
            assert!(status.starts_with("phase Running") && is_waiting, "{policy}, {line}: {status}");
        }
        world.run("tick 1", "");
        assert!(world.run("status", "").contains("a: running last=terminated Completed 0 restarts=1"));
    }
}
