//! Consistency between the name in the URL and the name in the object.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::support::{Caller, server};
use isopod_api::json;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn an_object_has_the_name_of_its_path() {
    let server = server().await;
    let caller = Caller::new(&server);
    assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": "a"}})).await.code, 201);
    let at = format!("{MAPS}/a");
    let nameless = caller.put(&at, &json!({"data": {"x": "y"}})).await;
    let message = "the name of the object (a based on URL) was undeterminable: name must be provided";
    assert_eq!((nameless.code, &nameless.body["message"]), (400, &json!(message)));
    let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "other"}});
    let message =
        |name: &str| format!("the name of the object (other) does not match the name on the URL ({name})");
    let refused = caller.put(&at, &other).await;
    assert_eq!((refused.code, &refused.body["message"]), (400, &json!(message("a"))));
    // Also where there is nothing yet, and for kinds that a PUT may create.
    let lease =
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "other"}});
    for (at, object) in [
        (format!("{MAPS}/b"), &other),
        ("/apis/coordination.k8s.io/v1/namespaces/default/leases/b".into(), &lease),
    ] {
        let refused = caller.put(&at, object).await;
        assert_eq!((refused.code, &refused.body["message"]), (400, &json!(message("b"))));
    }
    let refused = caller.apply(&format!("{MAPS}/b"), "m", &other).await;
    assert_eq!((refused.code, &refused.body["message"]), (400, &json!(message("b"))));
}

#[tokio::test]
async fn an_object_keeps_its_uid() {
    let server = server().await;
    let caller = Caller::new(&server);
    assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": "a"}})).await.code, 201);
    let at = format!("{MAPS}/a");
    let other = json!({"metadata": {"name": "a", "uid": "1"}});
    // A PUT means another object of that name, a patch wants to change this one.
    assert_eq!(caller.put(&at, &other).await.code, 409);
    let refused = caller.patch(&at, "merge-patch+json", &other).await;
    assert_eq!((refused.code, &refused.body["details"]["causes"][0]["field"]), (422, &json!("metadata.uid")));
}
