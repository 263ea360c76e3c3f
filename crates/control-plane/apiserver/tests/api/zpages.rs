//! `/flagz` and `/statusz`.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::json;
use isopod_api::release::{Gate, Release, Selection};

use crate::support::{Caller, guarded_server_with};

#[tokio::test]
async fn zpages_are_text_by_default_and_structured_on_request() {
    let server = guarded_server_with(|config| config.flags = [("v".into(), "2".into())].into()).await;
    let caller = Caller::new(&server);
    let get =
        async |path: &str, accept: &str| caller.send("GET", path, &[("accept", accept)], Vec::new()).await;
    assert!(caller.get("/flagz").await.bytes.ends_with(b"\nv=2\n"));
    assert!(get("/statusz", "application/json, */*").await.bytes.starts_with(b"\napiserver statusz\n"));
    let flags = get("/flagz", "application/json;v=v1beta1;g=config.k8s.io;as=Flagz").await;
    let want = json!({"kind": "Flagz", "apiVersion": "config.k8s.io/v1beta1", "metadata": {"name": "apiserver"},
        "flags": {"v": "2"}});
    assert_eq!((flags.body, flags.headers.contains_key("warning")), (want, false));
    let status = get("/statusz", "application/json;v=v1alpha1;g=config.k8s.io;as=Statusz").await;
    assert_eq!(
        (&status.body["emulationVersion"], status.headers.contains_key("warning")),
        (&json!("1.36"), true)
    );
    for accept in ["application/json", "application/json;v=v1beta1;g=config.k8s.io;as=Flagz"] {
        assert_eq!(get("/statusz", accept).await.code, 406, "{accept}");
    }
    assert_eq!(Caller::of(&server, "jane", &[]).get("/flagz").await.code, 403);
    server.stop();
}

#[tokio::test]
async fn each_zpage_follows_its_feature_gate() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_35).apply();
    let server = guarded_server_with(|_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!([caller.get("/flagz").await.code, caller.get("/statusz").await.code], [404, 404]);
    Selection::current().with_gate(Gate::ComponentStatusz, true).apply();
    assert_eq!(caller.get("/flagz").await.code, 404);
    let status = String::from_utf8(caller.get("/statusz").await.bytes).unwrap();
    assert!(status.contains("Emulation version: 1.35\nPaths: /healthz "), "{status}");
    server.stop();
}
