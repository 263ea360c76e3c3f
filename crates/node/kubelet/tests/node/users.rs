//! Tests pods with user namespaces.

use std::os::unix::fs::{MetadataExt, chown};

use kube::api::LogParams;
use serde_json::json;

use crate::support::{self, Cluster};

/// A pod with `hostUsers: false` that prints what its volumes look like.
async fn pod_in_user_namespace(c: &Cluster, name: &str, host: &std::path::Path) -> serde_json::Value {
    let script = "id -u; cat /cfg/a /sec/password; \
        stat -c '%u:%g %a' /cfg/..data/a /sec/..data/password /tok/..data/token /empty /etc/hosts /dev/termination-log; \
        echo x > /host/made; touch /host/f 2>/dev/null && echo touched; echo x > /empty/f; \
        while ! rm /empty/end 2>/dev/null; do sleep 0.05; done";
    c.pod(
        name,
        json!({
            "hostUsers": false, "terminationGracePeriodSeconds": 0, "securityContext": {"fsGroup": 2000},
            "containers": [{"name": "c", "command": ["sh", "-c", script],
                "readinessProbe": {"exec": {"command": ["test", "-e", "/empty/f"]}, "periodSeconds": 1,
                    "timeoutSeconds": 30},
                "volumeMounts": [
                    {"name": "cfg", "mountPath": "/cfg"}, {"name": "sec", "mountPath": "/sec"},
                    {"name": "tok", "mountPath": "/tok"}, {"name": "empty", "mountPath": "/empty"},
                    {"name": "host", "mountPath": "/host"}]}],
            "volumes": [
                {"name": "cfg", "configMap": {"name": "own-users"}},
                {"name": "sec", "secret": {"secretName": "own-users", "defaultMode": 256}},
                {"name": "tok", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
                {"name": "empty", "emptyDir": {}},
                {"name": "host", "hostPath": {"path": host, "type": "Directory"}}]}),
    )
    .await;
    c.field(name, "/status/containerStatuses/0/ready", json!(true)).await
}

pub async fn pods_get_separate_user_namespaces(c: &mut Cluster) {
    let nodes: kube::Api<k8s_openapi::api::core::v1::Node> = kube::Api::all(c.client.clone().into());
    let status = serde_json::to_value(nodes.get(support::NODE).await.unwrap().status).unwrap();
    let built_in = ["", "runc"].map(
        |name| json!({"name": name, "features": {"recursiveReadOnlyMounts": true, "userNamespaces": true}}),
    );
    // Others follow, if this machine has them.
    assert!(status["runtimeHandlers"].as_array().unwrap().starts_with(&built_in), "{status}");
    assert_eq!(status["features"], json!({"supplementalGroupsPolicy": true}));
    let declared = [
        "ExtendWebSocketsToKubelet",
        "InPlacePodLevelResourcesVerticalScaling",
        "InPlacePodVerticalScalingInitContainers",
        "RestartAllContainersOnContainerExits",
    ];
    assert_eq!(status["declaredFeatures"], json!(declared));

    c.config_map("own-users", json!({"a": "one\n"})).await;
    c.secret("own-users", json!({"password": "hunter2\n"})).await;
    let host = c.dir.path().join("host");
    std::fs::create_dir_all(&host).unwrap();
    std::fs::write(host.join("f"), "").unwrap();
    // As upstream, a `hostPath` is ID-mapped: its owners are the same in the pod, and unmapped ones are nobody.
    chown(host.join("f"), Some(70_000), Some(70_000)).unwrap();
    let first = pod_in_user_namespace(c, "first", &host).await;
    let files = "0:2000 644\n0:2000 440\n0:2000 640\n0:2000 2777\n0:0 644\n0:0 666\n";
    c.eventually("files have their owners", || async {
        let log = c.log("first", LogParams::default()).await;
        if log == format!("0\none\nhunter2\n{files}") { Ok(()) } else { Err(log) }
    })
    .await;
    let owner = |path: std::path::PathBuf| {
        let found = std::fs::metadata(&path).unwrap();
        (found.uid(), found.gid())
    };
    let pods = c.dir.path().join("kubelet/pods");
    let pod_dir = |pod: &serde_json::Value| pods.join(pod["metadata"]["uid"].as_str().unwrap());
    assert_eq!(owner(pod_dir(&first).join("volumes/kubernetes.io~empty-dir/empty/f")), (0, 2000));
    assert_eq!(owner(host.join("made")), (0, 0));

    // Pods have distinct ID ranges, also after kubelet and container restarts.
    let second = pod_in_user_namespace(c, "second", &host).await;
    let users = async |c: &Cluster, pod: &serde_json::Value| {
        let answer = c.exec(pod, "cat /proc/self/uid_map").await.unwrap();
        let text = String::from_utf8(answer.stdout).unwrap();
        let numbers: Vec<u32> = text.split_whitespace().map(|n| n.parse().unwrap()).collect();
        assert!(numbers[0] == 0 && numbers[1] >= 65_536 && numbers[2] == 65_536, "{text}");
        numbers[1]
    };
    let before = (users(c, &first).await, users(c, &second).await);
    assert_ne!(before.0, before.1);
    c.stop_kubelet().await;
    c.start_kubelet().await;
    c.exec(&first, "touch /empty/end").await.unwrap();
    c.field("first", "/status/containerStatuses/0/restartCount", json!(1)).await;
    let first = c.field("first", "/status/containerStatuses/0/ready", json!(true)).await;
    let third = pod_in_user_namespace(c, "third", &host).await;
    assert_eq!((users(c, &first).await, users(c, &second).await), before);
    let of_third = users(c, &third).await;
    assert!(of_third != before.0 && of_third != before.1);

    let errors = async |c: &Cluster| {
        let text = crate::monitoring::read(c, "metrics").await;
        let name = "kubelet_started_user_namespaced_pods_errors_total ";
        text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u32>().ok()).unwrap_or(0)
    };
    let before = errors(c).await;
    let containers = json!([{"name": "c", "command": ["no-such-program"]}]);
    c.pod("fails", json!({"hostUsers": false, "restartPolicy": "Never", "containers": containers})).await;
    c.eventually("the failed start is counted", || async {
        let now = errors(c).await;
        if now > before { Ok(()) } else { Err(format!("{now} errors")) }
    })
    .await;
    for name in ["first", "second", "third", "fails"] {
        c.delete(name, 0).await;
    }
}
