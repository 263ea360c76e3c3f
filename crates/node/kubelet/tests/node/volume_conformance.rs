//! The node-side checks of the sig-storage conformance tests, with the same values, modes and users.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use kube::Api;
use kube::api::{DeleteParams, LogParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::support::Cluster;

/// Every volume type that is projected from API objects.
fn sources() -> Value {
    let items = json!([{"key": "data-2", "path": "path/to/data-2"}]);
    let with_mode = json!([{"key": "data-2", "path": "path/to/data-2", "mode": 256}]);
    let config = |more: Value| {
        let mut source = json!({"name": "conf"});
        source.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        source
    };
    let secret = |more: Value| {
        let mut source = json!({"secretName": "conf"});
        source.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        source
    };
    let resource = |path: &str, of: &str| json!({"path": path, "resourceFieldRef": {"containerName": "c", "resource": of}});
    let pod_info = json!([{"path": "podname", "fieldRef": {"fieldPath": "metadata.name"}, "mode": 256},
        resource("cpu_limit", "limits.cpu"), resource("cpu_request", "requests.cpu"),
        resource("memory_limit", "limits.memory"), resource("memory_request", "requests.memory")]);
    json!([
        {"name": "cm", "configMap": config(json!({}))},
        {"name": "cm-mode", "configMap": config(json!({"defaultMode": 256}))},
        {"name": "cm-map", "configMap": config(json!({"items": items}))},
        {"name": "cm-item", "configMap": config(json!({"items": with_mode}))},
        {"name": "sec", "secret": secret(json!({}))},
        {"name": "sec-mode", "secret": secret(json!({"defaultMode": 256}))},
        {"name": "sec-map", "secret": secret(json!({"items": items}))},
        {"name": "sec-item", "secret": secret(json!({"items": with_mode}))},
        {"name": "down", "downwardAPI": {"items": pod_info}},
        {"name": "all", "projected": {"sources": [{"configMap": config(json!({"items": items}))},
            {"secret": {"name": "conf", "items": [{"key": "data-1", "path": "secret", "mode": 256}]}},
            {"downwardAPI": {"items": pod_info}}]}},
        {"name": "disk", "emptyDir": {}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
    ])
}

fn mounts() -> Value {
    let mut mounts: Vec<Value> = sources()
        .as_array()
        .unwrap()
        .iter()
        .map(|volume| json!({"name": volume["name"], "mountPath": format!("/v/{}", volume["name"].as_str().unwrap())}))
        .collect();
    for (volume, path, sub) in [
        ("cm", "/s/cm", "data-1"),
        ("sec", "/s/sec", "data-1"),
        ("all", "/s/all", "path/to/data-2"),
        ("down", "/s/down", "podname"),
        // A file that the node would mount itself.
        ("cm", "/etc/resolv.conf", "data-3"),
    ] {
        mounts.push(json!({"name": volume, "mountPath": path, "subPath": sub}));
    }
    Value::from(mounts)
}

/// Modes and contents as a container sees them.
const PRINT_VOLUMES_SCRIPT: &str = "base64 /v/cm/dump.bin; for f in cm/data-1 cm-mode/data-1 cm-map/path/to/data-2 cm-item/path/to/data-2 \
    sec/data-1 sec-mode/data-1 sec-map/path/to/data-2 sec-item/path/to/data-2 down/podname down/cpu_limit \
    down/cpu_request down/memory_limit down/memory_request all/path/to/data-2 all/secret all/podname all/cpu_limit; \
    do echo $f $(stat -L -c %a /v/$f) $(cat /v/$f 2>/dev/null || echo -); done; \
    for f in /s/* /etc/resolv.conf; do echo $f $(cat $f 2>/dev/null || echo -); done; \
    for d in disk memory; do umask 0; touch /v/$d/f; chmod 666 /v/$d/f; \
    echo $d $(stat -c %a /v/$d) $(stat -c %a /v/$d/f) $(stat -f -c %T /v/$d); done";

fn pod(user: i64) -> Value {
    json!({"restartPolicy": "Never", "securityContext": {"runAsUser": user}, "volumes": sources(), "containers": [{
        "name": "c", "command": ["sh", "-c", PRINT_VOLUMES_SCRIPT], "volumeMounts": mounts(),
        "resources": {"requests": {"cpu": "250m", "memory": "32Mi"}, "limits": {"cpu": "1250m", "memory": "64Mi"}}}]})
}

async fn check_contents(c: &mut Cluster) {
    for (name, user) in [("conf-root", 0), ("conf-user", 1000)] {
        c.pod(name, pod(user)).await;
        c.phase(name, "Succeeded").await;
        let log = c.log(name, LogParams::default()).await;
        // Other users cannot read owner-only files.
        let own = |value: &str| if user == 0 { value.to_owned() } else { "-".to_owned() };
        let (one, two, me) = (own("value-1"), own("value-2"), own(name));
        let want = format!(
            "3sr+utD+/w==\ncm/data-1 644 value-1\ncm-mode/data-1 400 {one}\ncm-map/path/to/data-2 644 value-2\n\
             cm-item/path/to/data-2 400 {two}\nsec/data-1 644 value-1\nsec-mode/data-1 400 {one}\n\
             sec-map/path/to/data-2 644 value-2\nsec-item/path/to/data-2 400 {two}\ndown/podname 400 {me}\n\
             down/cpu_limit 644 2\ndown/cpu_request 644 1\ndown/memory_limit 644 67108864\n\
             down/memory_request 644 33554432\nall/path/to/data-2 644 value-2\nall/secret 400 {one}\n\
             all/podname 400 {me}\nall/cpu_limit 644 2\n/s/all value-2\n/s/cm value-1\n/s/down {me}\n\
             /s/sec value-1\n/etc/resolv.conf value-3\n"
        );
        assert!(log.starts_with(&want), "{log}\nwanted\n{want}");
        let rest: Vec<&str> = log[want.len()..].lines().collect();
        assert!(rest[0].starts_with("disk 777 666") && rest[1] == "memory 1777 666 tmpfs", "{log}");
        c.delete(name, 0).await;
    }
    let script = "stat -L -c '%a %g' /v/data-1; cat /v/data-1; echo; cat /d/*";
    c.pod(
        "conf-group",
        json!({"restartPolicy": "Never", "securityContext": {"runAsUser": 1000, "fsGroup": 1001},
            "containers": [{"name": "c", "command": ["sh", "-c", script], "volumeMounts": [
                {"name": "s", "mountPath": "/v"}, {"name": "d", "mountPath": "/d"}]}],
            "volumes": [{"name": "s", "secret": {"secretName": "conf", "defaultMode": 288}},
                {"name": "d", "downwardAPI": {"items": [{"path": "l", "resourceFieldRef": {
                    "containerName": "c", "resource": "limits.cpu"}}]}}]}),
    )
    .await;
    c.phase("conf-group", "Succeeded").await;
    let log = c.log("conf-group", LogParams::default()).await;
    assert!(log.starts_with("440 1001\nvalue-1\n"), "{log}");
    // Without a limit it is node allocatable.
    assert!(log.lines().last().unwrap().parse::<u32>().unwrap() >= 1, "{log}");
    c.delete("conf-group", 0).await;
}

/// Objects that are optional come, change and go while the pod runs; so do labels and annotations of the pod.
async fn check_updates(c: &mut Cluster) {
    let config = |name: &str| json!({"name": name, "optional": true});
    let secret = |name: &str| json!({"secretName": name, "optional": true});
    let mut volumes = Vec::new();
    for name in ["opt-del", "opt-upd", "opt-new"] {
        volumes.push(json!({"name": format!("cm-{name}"), "configMap": config(name)}));
        volumes.push(json!({"name": format!("s-{name}"), "secret": secret(name)}));
        volumes.push(json!({"name": format!("p-{name}"), "projected": {"sources": [
            {"configMap": config(name)}, {"secret": {"name": name, "optional": true,
                "items": [{"key": "data-1", "path": "secret"}]}}]}}));
    }
    volumes.push(json!({"name": "info", "downwardAPI": {"items": [
        {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
        {"path": "annotations", "fieldRef": {"fieldPath": "metadata.annotations"}}]}}));
    let mounts: Vec<Value> = volumes
        .iter()
        .map(|v| json!({"name": v["name"], "mountPath": format!("/v/{}", v["name"].as_str().unwrap())}))
        .collect();
    for name in ["opt-del", "opt-upd"] {
        c.config_map(name, json!({"data-1": "value-1"})).await;
        c.secret(name, json!({"data-1": "value-1"})).await;
    }
    c.pod(
        "changes",
        json!({"terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [{"name": "c",
            "command": ["sleep", "1000"], "volumeMounts": mounts}]}),
    )
    .await;
    let pod = c.phase("changes", "Running").await;
    let look = "cd /v; for f in */data-* */secret info/*; do [ -e $f ] && echo $f $(cat $f); done; true";
    let before = String::from_utf8(c.exec(&pod, look).await.unwrap().stdout).unwrap();
    for file in ["cm-opt-del/data-1", "s-opt-upd/data-1", "p-opt-del/data-1", "p-opt-upd/secret"] {
        assert!(before.contains(&format!("{file} value-1")), "{before}");
    }
    assert!(!before.contains("opt-new"), "{before}");

    let configs: Api<ConfigMap> = Api::namespaced(c.client.clone().into(), "default");
    let secrets: Api<Secret> = Api::namespaced(c.client.clone().into(), "default");
    configs.delete("opt-del", &DeleteParams::default()).await.unwrap();
    secrets.delete("opt-del", &DeleteParams::default()).await.unwrap();
    c.config_map("opt-upd", json!({"data-3": "value-3"})).await;
    let renamed = json!({"data": {"data-1": null}, "stringData": {"data-3": "value-3"}});
    secrets.patch("opt-upd", &PatchParams::default(), &Patch::Merge(renamed)).await.unwrap();
    c.config_map("opt-new", json!({"data-1": "value-1"})).await;
    c.secret("opt-new", json!({"data-1": "value-1"})).await;
    let meta = json!({"metadata": {"labels": {"key3": "value3"}, "annotations": {"builder": "foo"}}});
    c.pods().patch("changes", &PatchParams::default(), &Patch::Merge(meta)).await.unwrap();
    let want = [
        "cm-opt-new/data-1 value-1",
        "cm-opt-upd/data-3 value-3",
        "p-opt-new/data-1 value-1",
        "p-opt-upd/data-3 value-3",
        "s-opt-new/data-1 value-1",
        "s-opt-upd/data-3 value-3",
        "p-opt-new/secret value-1",
        "builder=\"foo\"",
        "key3=\"value3\"",
    ];
    c.eventually("the changes reach the volumes", || async {
        let seen = c.exec(&pod, look).await.map_err(|e| e.to_string())?;
        let seen = String::from_utf8_lossy(&seen.stdout).into_owned();
        let gone = !seen.contains("opt-del") && !seen.contains("upd/data-1") && !seen.contains("upd/secret");
        if gone && want.iter().all(|line| seen.contains(line)) { Ok(()) } else { Err(seen) }
    })
    .await;
    c.delete("changes", 0).await;
}

/// As many ConfigMaps per pod, and as many pods, as in upstream's race test.
const MANY: usize = 50;
const PODS: usize = 5;

async fn check_many_volumes(c: &mut Cluster) {
    let names: Vec<String> = (0..MANY).map(|n| format!("racey-{n}")).collect();
    for name in &names {
        c.config_map(name, json!({"data-1": "value-1"})).await;
    }
    let volumes: Vec<Value> = names
        .iter()
        .map(|name| json!({"name": name, "configMap": {"name": name, "items": [{"key": "data-1", "path": "data-1"}]}}))
        .collect();
    let mounts: Vec<Value> =
        names.iter().map(|name| json!({"name": name, "mountPath": format!("/etc/config/{name}")})).collect();
    let count = "cat /etc/config/*/data-1 | grep -o value-1 | wc -l";
    let pods: Vec<String> = (0..PODS).map(|n| format!("racey-{n}")).collect();
    for pod in &pods {
        c.pod(
            pod,
            json!({"restartPolicy": "Never", "volumes": volumes, "containers": [{"name": "c",
                "command": ["sh", "-c", count], "volumeMounts": mounts}]}),
        )
        .await;
    }
    for pod in &pods {
        c.phase(pod, "Succeeded").await;
        assert_eq!(c.log(pod, LogParams::default()).await.trim(), MANY.to_string());
        c.delete(pod, 0).await;
    }
}

/// A volume is shared between containers, and a Secret of the same name in another namespace is not visible.
async fn check_sharing(c: &mut Cluster) {
    let namespaces: Api<Namespace> = Api::all(c.client.clone().into());
    let elsewhere = serde_json::from_value(json!({"metadata": {"name": "elsewhere"}})).unwrap();
    namespaces.create(&PostParams::default(), &elsewhere).await.unwrap();
    let secrets: Api<Secret> = Api::namespaced(c.client.clone().into(), "elsewhere");
    let other = json!({"metadata": {"name": "conf"}, "stringData": {"data-1": "another"}});
    secrets.create(&PostParams::default(), &serde_json::from_value(other).unwrap()).await.unwrap();
    c.pod(
        "shared",
        json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "own", "secret": {"secretName": "conf"}}],
            "containers": [
                {"name": "main", "command": ["sleep", "1000"],
                    "volumeMounts": [{"name": "data", "mountPath": "/usr/share/volumeshare"}]},
                {"name": "sub", "command": ["sh", "-c", "cp /own/data-1 /pod-data/file"], "volumeMounts": [
                    {"name": "data", "mountPath": "/pod-data"}, {"name": "own", "mountPath": "/own"}]}]}),
    )
    .await;
    let pod = c.phase("shared", "Running").await;
    c.eventually("the file is there", || async {
        let seen = c.exec(&pod, "cat /usr/share/volumeshare/file").await.map_err(|e| e.to_string())?;
        if seen.stdout == b"value-1" { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;
    c.delete("shared", 0).await;
}

pub(crate) async fn projected_volumes_match_the_conformance_cases(c: &mut Cluster) {
    let data = json!({"data-1": "value-1", "data-2": "value-2", "data-3": "value-3"});
    c.config_map("conf", data.clone()).await;
    c.secret("conf", data).await;
    let configs: Api<ConfigMap> = Api::namespaced(c.client.clone().into(), "default");
    let binary = json!({"binaryData": {"dump.bin": "3sr+utD+/w=="}});
    configs.patch("conf", &PatchParams::default(), &Patch::Merge(binary)).await.unwrap();
    check_contents(c).await;
    check_updates(c).await;
    check_many_volumes(c).await;
    check_sharing(c).await;
}
