//! The stored Kubernetes release, and the endpoint that raises it.

use futures::FutureExt;
use isopod_api::json;
use isopod_api::release::Release;
use isopod_api::release::cluster::{ClusterVersion, PATH};
use isopod_apiserver::RuntimeConfig;
use isopod_apiserver::cluster_version::load;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, guarded_config, guarded_server, guarded_server_on};

#[tokio::test]
async fn only_an_empty_store_takes_the_release_of_the_flag() {
    let (store, asked) = (MemoryStore::new(), Some(Release::V1_34));
    assert_eq!(load(&*store, "registry", asked).await.unwrap(), ClusterVersion::new(asked));
    assert_eq!(load(&*store, "registry", None).await.unwrap(), ClusterVersion::new(asked));

    let store = MemoryStore::new();
    guarded_server_on(guarded_config(), store.clone()).await.stop();
    let refused = load(&*store, "registry", asked).await.unwrap_err().to_string();
    assert!(refused.contains("the cluster has 1.36, which cannot be lowered"), "{refused}");
    assert_eq!(load(&*store, "registry", Some(Release::V1_36)).await.unwrap(), ClusterVersion::UNRECORDED);
}

#[tokio::test]
async fn an_administrator_raises_the_release_once_no_object_would_be_lost() {
    let (store, mut config) = (MemoryStore::new(), guarded_config());
    config.has_stored_version = true;
    config.runtime_config = RuntimeConfig::parse(&["api/all=true".to_owned()]).unwrap();
    let server = guarded_server_on(config, store.clone()).await;
    let (admin, next) = (Caller::new(&server), json!("1.37"));
    let groups = "/apis/scheduling.k8s.io/v1alpha2/namespaces/default/podgroups";
    let group = json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": {"basic": {}}}});
    assert_eq!(admin.post(groups, &group).await.code, 201);
    // The first is removed, but the garbage collector lists whatever there is; the second stays.
    let collector = Caller::of(&server, "system:kube-controller-manager", &[]);
    assert_eq!(collector.get("/apis/networking.k8s.io/v1beta1/ipaddresses").await.code, 200);
    assert_eq!(admin.get("/apis/resource.k8s.io/v1beta1/deviceclasses").await.code, 200);

    let report = admin.get(PATH).await.body;
    assert_eq!(report["objects"], json!([["podgroups.scheduling.k8s.io", 1]]));
    let requests =
        report["requests"].as_array().unwrap().iter().map(|last| json!([last["resource"], last["user"]]));
    assert_eq!(requests.collect::<Vec<_>>(), [json!(["podgroups.v1alpha2.scheduling.k8s.io", "tester"])]);
    for (caller, release, code) in [
        (&Caller::of(&server, "system:node:a", &["system:nodes"]), &next, 403),
        (&admin, &next, 400),
        (&admin, &json!("1.35"), 400),
        (&admin, &json!("1.38"), 400),
        (&admin, &json!("1.36"), 200),
    ] {
        assert_eq!(caller.put(PATH, release).await.code, code, "{release}");
    }
    assert_eq!(server.release_raised().now_or_never(), None);

    let one = format!("{groups}/g");
    assert_eq!(
        admin.patch(&one, "merge-patch+json", &json!({"metadata": {"finalizers": null}})).await.code,
        200
    );
    assert_eq!(admin.delete(&one, &json!({})).await.code, 200);
    assert_eq!(admin.put(PATH, &next).await.body["stored"], next);
    assert_eq!(server.release_raised().now_or_never(), Some(()));
    let raised = ClusterVersion { release: Release::V1_37, ..ClusterVersion::UNRECORDED };
    assert_eq!(load(&*store, "registry", None).await.unwrap(), raised);
    server.stop();
}

#[tokio::test]
async fn a_standalone_server_has_no_stored_release() {
    let server = guarded_server().await;
    assert_eq!(Caller::new(&server).get(PATH).await.code, 404);
    server.stop();
}
