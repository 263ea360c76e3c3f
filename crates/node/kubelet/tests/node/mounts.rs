//! Mounts inside other volumes, and recursive read-only mounts.

use std::fs;

use kube::api::{Patch, PatchParams};
use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};

use crate::support::Cluster;

async fn prints(c: &Cluster, pod: &Value, script: &str, want: &str) {
    c.eventually(script, || async {
        let answer = c.exec(pod, script).await.map_err(|e| e.to_string())?;
        let text = String::from_utf8_lossy(&[answer.stdout, answer.stderr].concat()).into_owned();
        if text == want { Ok(()) } else { Err(text) }
    })
    .await;
}

pub async fn nested_mounts_survive_updates(c: &mut Cluster) {
    c.config_map("outer", json!({"a": "1", "replaced": "outer"})).await;
    c.secret("inner", json!({"b": "2"})).await;
    let outers = ["config", "secret", "downward", "projected"];
    let mut mounts = Vec::new();
    for outer in outers {
        mounts.extend([
            json!({"name": "inner", "mountPath": format!("/{outer}/directory")}),
            json!({"name": outer, "mountPath": format!("/{outer}")}),
            json!({"name": "empty", "mountPath": format!("/{outer}/deep/empty")}),
            json!({"name": "inner", "mountPath": format!("/{outer}/file"), "subPath": "b"}),
            json!({"name": "inner", "mountPath": format!("/{outer}/replaced"), "subPath": "b"}),
        ]);
    }
    let name = json!({"path": "a", "fieldRef": {"fieldPath": "metadata.name"}});
    let spec = json!({
        "containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": mounts}],
        "volumes": [
            {"name": "config", "configMap": {"name": "outer"}},
            {"name": "secret", "secret": {"secretName": "inner"}},
            {"name": "downward", "downwardAPI": {"items": [name]}},
            {"name": "projected", "projected": {"sources": [{"configMap": {"name": "outer"}}]}},
            {"name": "inner", "secret": {"secretName": "inner"}},
            {"name": "empty", "emptyDir": {}}]});
    c.pod("nested", spec).await;
    let pod = c.phase("nested", "Running").await;
    prints(c, &pod, "echo -n e > /config/deep/empty/e; cat /config/a /projected/a", "11").await;
    c.config_map("outer", json!({"a": "3", "replaced": "again"})).await;
    prints(c, &pod, "cat /config/a /projected/a", "33").await;
    for outer in outers {
        prints(c, &pod, &format!("cd /{outer}; cat directory/b deep/empty/e file replaced"), "2e22").await;
    }
    c.delete("nested", 1).await;
}

pub async fn recursive_read_only_mounts(c: &mut Cluster) {
    let host = c.dir.path().join("read-only");
    fs::create_dir_all(host.join("sub")).unwrap();
    // The cluster unmounts what is below its directory.
    mount(Some("tmpfs"), &host.join("sub"), Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    let mounts = ["Disabled", "IfPossible", "Enabled"].map(|mode| {
        json!({"name": "h", "mountPath": format!("/{mode}"), "readOnly": true, "recursiveReadOnly": mode})
    });
    let spec = json!({"automountServiceAccountToken": false,
        "containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": mounts}],
        "volumes": [{"name": "h", "hostPath": {"path": host}}]});
    c.pod("read-only", spec).await;
    let pod = c.phase("read-only", "Running").await;
    let status = pod["status"]["containerStatuses"][0]["volumeMounts"].as_array().unwrap();
    let modes: Vec<_> = status.iter().map(|mount| mount["recursiveReadOnly"].as_str().unwrap()).collect();
    assert_eq!(modes, ["Disabled", "Enabled", "Enabled"]);
    let script = "for m in Disabled IfPossible Enabled; do (: > /$m/sub/f) 2>/dev/null && echo $m; done";
    prints(c, &pod, script, "Disabled\n").await;
    c.delete("read-only", 1).await;
}

pub async fn image_volumes_are_mounted_and_counted(c: &mut Cluster) {
    let container = |name: &str| json!({"name": name, "command": ["sleep", "1000"], "volumeMounts": [{"name": name, "mountPath": "/image"}]});
    let volume =
        |name: &str, image: &str| json!({"name": name, "image": {"reference": image, "pullPolicy": "Never"}});
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container("found"), container("missing")],
        "volumes": [volume("found", crate::support::IMAGE), volume("missing", "test.local/missing:1")]});
    let counts = async |c: &Cluster| {
        let text = crate::monitoring::read(c, "metrics").await;
        ["requested", "mounted_succeed", "mounted_errors"]
            .map(|name| crate::monitoring::value(&text, &format!("kubelet_image_volume_{name}_total"), &[]))
    };
    let [requested, mounted, failed] = counts(c).await;
    c.pod("images", spec).await;
    c.field("images", "/status/containerStatuses/1/state/waiting/reason", json!("ErrImageNeverPull")).await;
    let pod = c.field("images", "/status/containerStatuses/0/ready", json!(true)).await;
    prints(c, &pod, "ls -d /image/bin", "/image/bin\n").await;
    assert_eq!(counts(c).await, [requested + 1.0, mounted + 1.0, failed]);
    c.delete("images", 1).await;
}

pub async fn downward_volumes_follow_a_resize(c: &mut Cluster) {
    let sized = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let item = json!({"path": "cpu", "resourceFieldRef": {"containerName": "c", "resource": "requests.cpu", "divisor": "1m"}});
    let spec = json!({"terminationGracePeriodSeconds": 1, "volumes": [{"name": "v", "downwardAPI": {"items": [item]}}],
        "containers": [{"name": "c", "command": ["sleep", "1000"], "resources": sized("10m"),
            "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]});
    c.pod("downward", spec).await;
    let pod = c.phase("downward", "Running").await;
    prints(c, &pod, "cat /v/cpu", "10").await;
    let patch = Patch::Strategic(json!({"spec": {"containers": [{"name": "c", "resources": sized("20m")}]}}));
    c.pods().patch_subresource("resize", "downward", &PatchParams::default(), &patch).await.unwrap();
    prints(c, &pod, "cat /v/cpu", "20").await;
    c.delete("downward", 1).await;
}
