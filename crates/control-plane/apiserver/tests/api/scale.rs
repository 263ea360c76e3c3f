//! Server-side apply of a Scale.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::support::{Caller, server};
use isopod_api::json;

#[tokio::test]
async fn applying_a_scale_takes_ownership_of_replicas() {
    let server = server().await;
    let caller = Caller::new(&server);
    let uri = "/apis/apps/v1/namespaces/default/deployments/d";
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let config = |replicas: i64| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": template}})
    };
    assert_eq!(caller.apply(uri, "author", &config(1)).await.code, 201);
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 5}});
    let at = format!("{uri}/scale");
    let refused = caller.apply(&at, "scaler", &scale).await;
    assert_eq!(
        (refused.code, &refused.body["details"]["causes"][0]["field"]),
        (409, &json!(".spec.replicas"))
    );
    let forced = caller.apply(&format!("{at}?force=true"), "scaler", &scale).await;
    assert_eq!((forced.code, &forced.body["spec"]["replicas"]), (200, &json!(5)), "{}", forced.body);
    let refused = caller.apply(uri, "author", &config(2)).await;
    assert_eq!(
        (refused.code, &refused.body["details"]["causes"][0]["field"]),
        (409, &json!(".spec.replicas"))
    );
}

#[tokio::test]
async fn an_applied_scale_sets_zero_or_drops_replicas_to_zero() {
    let server = server().await;
    let caller = Caller::new(&server);
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    assert_eq!(caller.post(deployments, &json!({"metadata": {"name": "d"}, "spec": spec})).await.code, 201);
    for (manager, spec, want) in [
        ("a", json!({"replicas": 3}), 3),
        ("a", json!({}), 0),
        ("a", json!({"replicas": 3}), 3),
        ("b", json!({}), 3),
        ("b", json!({"replicas": 0}), 0),
        ("b", json!({"replicas": 2}), 2),
        ("a", json!({"replicas": 2}), 2),
        ("b", json!({}), 2),
    ] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": spec});
        assert_eq!(
            caller.apply(&format!("{deployments}/d/scale?force=true"), manager, &scale).await.code,
            200
        );
        let stored = caller.get(&format!("{deployments}/d")).await.body;
        assert_eq!(stored["spec"]["replicas"], want, "{manager} applies {spec}");
    }
    server.stop();
}
