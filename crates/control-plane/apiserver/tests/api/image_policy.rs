//! The ImagePolicyWebhook admission plugin.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::{Value, json};

use crate::support::reviewer::{MockMode, Reviewer};
use crate::support::{Caller, guarded_server_with};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn review(spec: &Value) -> Value {
    json!({"allowed": !spec.to_string().contains("latest"), "reason": "pin the tag"})
}

fn pod(init_image: &str) -> Value {
    json!({"metadata": {"generateName": "p-", "annotations": {"a.image-policy.k8s.io/ticket": "7", "other": "x"}},
        "spec": {"initContainers": [{"name": "i", "image": init_image}], "containers": [{"name": "c", "image": "c:1"}]}})
}

#[tokio::test]
async fn backend_reviews_images_and_default_allow_applies_when_it_fails() {
    let backend = Reviewer::start(review).await;
    for (default_allow, code) in [(false, 403), (true, 201)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let section = json!({"kubeConfigFile": backend.kubeconfig(), "retryBackoff": -1, "defaultAllow": default_allow});
        std::fs::write(&file, json!({"imagePolicy": section}).to_string()).unwrap();
        let server = guarded_server_with(|config| {
            config.admission.enabled.push("ImagePolicyWebhook".into());
            config.admission.disabled.push("ServiceAccount".into());
            assert!(config.admission.check_complete().is_err());
            config.admission.read_file(file.path()).unwrap();
            config.admission.check_complete().unwrap();
        })
        .await;
        let caller = Caller::new(&server);
        backend.manner.send_replace(MockMode::Well);
        for _ in 0..2 {
            assert_eq!(caller.post(PODS, &pod("i:1")).await.code, 201);
        }
        let spec = json!({"containers": [{"image": "c:1"}, {"image": "i:1"}], "namespace": "default",
            "annotations": {"a.image-policy.k8s.io/ticket": "7"}});
        assert_eq!(backend.take().iter().map(|review| &review["spec"]).collect::<Vec<_>>(), [&spec]);
        let refused = caller.post(PODS, &pod("i:latest")).await.body;
        assert!(
            refused["message"].as_str().unwrap().ends_with("denied one or more images: pin the tag"),
            "{refused}"
        );
        backend.take();
        backend.manner.send_replace(MockMode::Fails(500));
        assert_eq!((caller.post(PODS, &pod("i:2")).await.code, backend.take().len()), (code, 5));
        server.stop();
    }
}

#[tokio::test]
async fn the_images_of_ephemeral_containers_are_reviewed() {
    let backend = Reviewer::start(review).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({"imagePolicy": {"kubeConfigFile": backend.kubeconfig()}}).to_string())
        .unwrap();
    let server = guarded_server_with(|config| {
        config.admission.enabled.push("ImagePolicyWebhook".into());
        config.admission.disabled.push("ServiceAccount".into());
        config.admission.read_file(file.path()).unwrap();
    })
    .await;
    let caller = Caller::new(&server);
    let created = caller.post(PODS, &pod("i:1")).await.body;
    let uri = format!("{PODS}/{}/ephemeralcontainers", created["metadata"]["name"].as_str().unwrap());
    for (image, code) in [("debug:latest", 403), ("debug:1", 200)] {
        let patch = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": image}]}});
        let answer = caller.patch(&uri, "strategic-merge-patch+json", &patch).await;
        assert_eq!(answer.code, code, "{image}: {}", answer.body);
    }
    server.stop();
}
