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
