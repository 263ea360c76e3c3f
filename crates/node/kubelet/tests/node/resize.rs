//! Tests in-place resize.

use k8s_openapi::api::core::v1::Event;
use serde_json::json;

use crate::support::Cluster;

/// Waits for the event that a resize to an amount is done.
async fn completed(c: &Cluster, amount: &str) {
    let events: kube::Api<Event> = kube::Api::namespaced(c.client.clone().into(), "default");
    c.eventually("the end of the resize is reported", || async {
        let list = events.list(&kube::api::ListParams::default()).await.map_err(|e| e.to_string())?.items;
        let ends = list.iter().filter(|event| event.reason.as_deref() == Some("ResizeCompleted"));
        let texts: Vec<&str> = ends.filter_map(|event| event.message.as_deref()).collect();
        if texts.iter().any(|text| text.contains(amount)) { Ok(()) } else { Err(format!("{texts:?}")) }
    })
    .await;
}

/// A container without its own limits is resized with its pod, and others are unchanged.
pub async fn pod_level_resources_are_resized_in_place(c: &mut Cluster) {
    let whole = |memory: &str| json!({"requests": {"cpu": "100m", "memory": memory}, "limits": {"cpu": "200m", "memory": memory}});
    let own =
        json!({"requests": {"cpu": "50m", "memory": "16Mi"}, "limits": {"cpu": "50m", "memory": "16Mi"}});
    let container =
        |name: &str, resources| json!({"name": name, "command": ["sleep", "1000"], "resources": resources});
    let containers = json!([container("c", json!({})), container("d", own.clone())]);
    let spec =
        json!({"terminationGracePeriodSeconds": 0, "resources": whole("64Mi"), "containers": containers});
    c.pod("whole", spec).await;
    let before = c.phase("whole", "Running").await;
    let limit = async |pod: &serde_json::Value| {
        let script = "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max 2>/dev/null";
        let text = String::from_utf8(c.exec(pod, script).await.unwrap().stdout).unwrap();
        text.trim().parse::<u64>().unwrap() >> 20
    };
    assert_eq!(limit(&before).await, 64);
    for memory in ["96Mi", "80Mi"] {
        let patch = kube::api::Patch::Strategic(json!({"spec": {"resources": whole(memory)}}));
        let parameters = kube::api::PatchParams::default();
        c.pods().patch_subresource("resize", "whole", &parameters, &patch).await.unwrap();
        let pod = c
            .eventually("the status has the pod's new resources", || async {
                let pod = c.get("whole").await?;
                let status = &pod["status"];
                let conditions = status["conditions"].as_array().unwrap();
                let none = !conditions.iter().any(|x| x["type"].as_str().unwrap().starts_with("PodResize"));
                let all = whole(memory);
                let same = status["resources"] == all && status["allocatedResources"] == all["requests"];
                if same && none { Ok(pod) } else { Err(format!("{status:#}")) }
            })
            .await;
        let ids = |pod: &serde_json::Value| {
            [0, 1].map(|i| pod["status"]["containerStatuses"][i]["containerID"].as_str().unwrap().to_owned())
        };
        assert_eq!(ids(&pod), ids(&before));
        assert_eq!(pod["status"]["containerStatuses"][0]["resources"], json!({}));
        assert_eq!(pod["status"]["containerStatuses"][1]["resources"], own);
        assert_eq!(limit(&pod).await.to_string() + "Mi", memory);
        completed(c, memory).await;
    }
    c.delete("whole", 0).await;
}

pub async fn container_resources_are_resized_in_place(c: &mut Cluster) {
    let sized = |cpu: &str, memory: &str| json!({"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu, "memory": memory}});
    c.pod(
        "sized",
        json!({
            "terminationGracePeriodSeconds": 0,
            "containers": [
                {"name": "c", "command": ["sleep", "1000"], "resources": sized("100m", "64Mi")},
                {"name": "d", "command": ["sleep", "1000"], "resources": sized("100m", "32Mi"),
                 "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"},
                                  {"resourceName": "memory", "restartPolicy": "RestartContainer"}]}]}),
    )
    .await;
    let before = c.phase("sized", "Running").await;
    let uid = before["metadata"]["uid"].as_str().unwrap().to_owned();
    let resize = async |name: &str, resources: serde_json::Value| {
        let patch = json!({"spec": {"containers": [{"name": name, "resources": resources}]}});
        let patch = kube::api::Patch::Strategic(patch);
        c.pods()
            .patch_subresource("resize", "sized", &kube::api::PatchParams::default(), &patch)
            .await
            .unwrap();
    };
    let settled = async |index: usize, resources: &serde_json::Value| {
        c.eventually("the status has the new resources", || async {
            let pod = c.get("sized").await?;
            let status = &pod["status"]["containerStatuses"][index];
            let conditions = pod["status"]["conditions"].as_array().unwrap();
            let none = !conditions.iter().any(|x| x["type"].as_str().unwrap().starts_with("PodResize"));
            let same =
                status["resources"] == *resources && status["allocatedResources"] == resources["requests"];
            if same && none && status["ready"] == true {
                Ok(pod)
            } else {
                Err(format!("{:#}", pod["status"]))
            }
        })
        .await
    };
    let condition = async |kind: &str, reason: &str| {
        c.eventually(&format!("{kind} {reason}"), || async {
            let pod = c.get("sized").await?;
            let list = pod["status"]["conditions"].as_array().unwrap();
            match list.iter().find(|x| x["type"] == kind && x["reason"] == reason && x["status"] == "True") {
                Some(found) => Ok(found["message"].as_str().unwrap_or_default().to_owned()),
                None => Err(format!("{:#}", pod["status"])),
            }
        })
        .await
    };
    let v2 = std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let read = |controller: &str, v1: &str, unified: &str| {
        let file = c.pod_cgroup_file(controller, &uid, if v2 { unified } else { v1 });
        std::fs::read_to_string(file).unwrap().trim().to_owned()
    };
    let memory = || read("memory", "memory.limit_in_bytes", "memory.max");
    assert_eq!(memory(), (96u64 << 20).to_string());

    // Up, then down, without a restart; the pod's cgroup follows.
    for (cpu, size) in [("200m", "128Mi"), ("50m", "48Mi")] {
        resize("c", sized(cpu, size)).await;
        let pod = settled(0, &sized(cpu, size)).await;
        let id = "/status/containerStatuses/0/containerID";
        assert_eq!(pod.pointer(id), before.pointer(id));
        let mib = size.trim_end_matches("Mi").parse::<u64>().unwrap();
        assert_eq!(memory(), ((mib + 32) << 20).to_string());
        let own = c.exec(
            &pod,
            "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max 2>/dev/null",
        );
        let own = String::from_utf8(own.await.unwrap().stdout).unwrap();
        assert_eq!(own.trim(), (mib << 20).to_string());
    }

    // A container that asks for it is restarted for memory, and not for CPU.
    resize("d", sized("150m", "32Mi")).await;
    let pod = settled(1, &sized("150m", "32Mi")).await;
    assert_eq!(pod["status"]["containerStatuses"][1]["restartCount"], 0);
    resize("d", sized("150m", "40Mi")).await;
    let pod = settled(1, &sized("150m", "40Mi")).await;
    assert_eq!(pod["status"]["containerStatuses"][1]["restartCount"], 1);
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0);
    c.eventually("the pod's group has room for the restarted container", || async {
        if memory() == (88u64 << 20).to_string() { Ok(()) } else { Err(memory()) }
    })
    .await;

    // A resize beyond the node's capacity stays pending and changes nothing.
    resize("c", sized("1000", "48Mi")).await;
    let message = condition("PodResizePending", "Infeasible").await;
    assert!(message.starts_with("Node didn't have enough capacity: cpu, requested: 1000150"), "{message}");
    let pod = c.get("sized").await.unwrap();
    assert_eq!(pod["status"]["containerStatuses"][0]["resources"], sized("50m", "48Mi"));

    // The memory limit is not lowered below usage.
    resize("c", sized("60m", "48Mi")).await;
    settled(0, &sized("60m", "48Mi")).await;
    c.exec(&pod, "dd if=/dev/zero of=/dev/shm/x bs=1M count=24 2>/dev/null").await.unwrap();
    resize("c", sized("60m", "16Mi")).await;
    let message = condition("PodResizeInProgress", "Error").await;
    assert!(message.contains("memory limit (16777216) below current usage"), "{message}");
    c.exec(&pod, "rm /dev/shm/x").await.unwrap();
    // A restart of the kubelet in between forgets nothing.
    c.stop_kubelet().await;
    c.start_kubelet().await;
    let settled = c.eventually("the limit is lowered", || async {
        let pod = c.get("sized").await?;
        let status = &pod["status"]["containerStatuses"][0];
        if status["resources"] == sized("60m", "16Mi") {
            Ok(pod)
        } else {
            Err(format!("{:#}", pod["status"]))
        }
    });
    let pod = settled.await;
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0);
    completed(c, "16Mi").await;
    c.delete("sized", 0).await;
}
