//! The built-in admission plugins that depend on the server: its cache, its authorizers or its write path.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Admission, AdmissionRequest, Layers, Operation, Rollbacks};
use tokio::sync::Notify;

use crate::support::extension::{
    GROUP, SERVICE, aggregating_config, extension, in_network_namespace, reason,
};
use crate::support::memory_store::MemoryStore;
use crate::support::reviewer::Reviewer;
use crate::support::{
    ApiResponse, Caller, config, guarded_server, guarded_server_on, guarded_server_with, stores,
};

const DEFAULT: &str = "/api/v1/namespaces/default";
const MERGE: &str = "merge-patch+json";

async fn create(caller: &Caller, uri: &str, object: Value) -> Value {
    let answer = caller.post(uri, &object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body);
    answer.body
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod(cpu: &str) -> Value {
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}});
    json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}})
}

/// Lets the user `jane` do something cluster-wide, for the objects with these names or all.
async fn grant(admin: &Caller, verb: &str, resource: &str, names: Value) {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"generateName": "jane-"});
    let rule = json!({"verbs": [verb], "apiGroups": ["*"], "resources": [resource], "resourceNames": names});
    let role =
        create(admin, &format!("{RBAC}/clusterroles"), json!({"metadata": metadata, "rules": [rule]})).await;
    let binding = json!({"metadata": metadata, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"kind": "ClusterRole", "name": role["metadata"]["name"]}});
    create(admin, &format!("{RBAC}/clusterrolebindings"), binding).await;
    // A consistent list waits for the watch cache, from which the authorizer reads.
    assert_eq!(admin.get(&format!("{RBAC}/clusterrolebindings")).await.code, 200);
}

#[track_caller]
fn assert_refused(answer: &ApiResponse, code: u16, why: &str) {
    let message = answer.body["message"].as_str().unwrap_or_default();
    assert!(answer.code == code && message.contains(why), "{}", answer.body);
}

#[tokio::test]
async fn a_scheduled_pod_gets_its_zone_and_cannot_outgrow_its_node() {
    let server = guarded_server().await;
    let admin = Caller::new(&server);
    let zone = json!({"topology.kubernetes.io/zone": "z"});
    let node = json!({"metadata": {"name": "n1", "labels": zone}, "status": {"allocatable": {"cpu": "2"}}});
    create(&admin, "/api/v1/nodes", node).await;
    // The pod's request starts first, and waits for the service account.
    let (pods, accounts) = (format!("{DEFAULT}/pods"), format!("{DEFAULT}/serviceaccounts"));
    tokio::join!(create(&admin, &pods, pod("1")), async {
        admin.get(&accounts).await;
        create(&admin, &accounts, named("default")).await
    });
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n1"}});
    create(&admin, &format!("{pods}/p/binding"), binding).await;
    assert_eq!(admin.get(&format!("{pods}/p")).await.body["metadata"]["labels"], zone);
    let (resize, strategic) = (format!("{pods}/p/resize"), "strategic-merge-patch+json");
    assert_eq!(admin.patch(&resize, strategic, &pod("2")).await.code, 200);
    let refused = admin.patch(&resize, strategic, &pod("3")).await;
    assert_refused(&refused, 403, "cpu, requested: 3000, allocatable: 2000");
    assert_eq!(refused.body["details"]["causes"][0]["reason"], "NodeCapacity");
    server.stop();
}

#[tokio::test]
async fn owner_references_need_permissions() {
    let enabled = vec!["OwnerReferencesPermissionEnforcement".to_owned()];
    let server = guarded_server_with(|config| config.admission.enabled = enabled).await;
    let (admin, jane) = (Caller::new(&server), Caller::of(&server, "jane", &[]));
    create(&admin, &format!("{DEFAULT}/configmaps"), named("c")).await;
    let own = async |kind: &str, blocks: bool| {
        let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": "d", "uid": "1", "blockOwnerDeletion": blocks});
        jane.patch(
            &format!("{DEFAULT}/configmaps/c"),
            MERGE,
            &json!({"metadata": {"ownerReferences": [owner]}}),
        )
        .await
    };
    grant(&admin, "patch", "configmaps", Value::Null).await;
    assert_refused(&own("Deployment", false).await, 403, "a resource you can't delete");
    grant(&admin, "delete", "configmaps", Value::Null).await;
    assert_eq!(own("Deployment", false).await.code, 200);
    assert_refused(&own("Deployment", true).await, 403, "you can't set finalizers on");
    grant(&admin, "update", "deployments/finalizers", json!(["d"])).await;
    assert_refused(&own("Unknown", true).await, 403, "cannot find RESTMapping");
    assert_eq!(own("Deployment", true).await.code, 200);
    server.stop();
}

#[tokio::test]
async fn the_parts_of_a_claims_status_need_their_own_permissions() {
    const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
    let server = guarded_server().await;
    let (admin, jane) = (Caller::new(&server), Caller::of(&server, "jane", &[]));
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    create(&admin, CLAIMS, json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": [request]}}}))
        .await;
    let write = async |status: &Value| {
        jane.patch(&format!("{CLAIMS}/c/status"), MERGE, &json!({"status": status})).await
    };
    let result = json!({"request": "r", "driver": "gpu.example", "pool": "p", "device": "d"});
    let allocation = json!({"allocation": {"devices": {"results": [result]}}});
    let devices = json!({"devices": [{"driver": "gpu.example", "pool": "p", "device": "d"}]});
    grant(&admin, "patch", "resourceclaims/status", Value::Null).await;
    assert_refused(
        &write(&allocation).await,
        422,
        r#"requires resource="resourceclaims/binding", verb="patch""#,
    );
    grant(&admin, "patch", "resourceclaims/binding", Value::Null).await;
    assert_eq!(write(&allocation).await.code, 200);
    grant(&admin, "arbitrary-node:patch", "resourceclaims/driver", json!(["nic.example"])).await;
    assert_refused(
        &write(&devices).await,
        422,
        r#"resource="resourceclaims/driver", verb="[arbitrary-node:patch]""#,
    );
    grant(&admin, "arbitrary-node:patch", "resourceclaims/driver", json!(["gpu.example"])).await;
    assert_eq!(write(&devices).await.code, 200);
    server.stop();
}

#[tokio::test]
async fn optional_plugins_are_enabled_and_configured() {
    let server = guarded_server_with(|config| {
        config.admission.enabled = vec!["NamespaceAutoProvision".to_owned()];
        let limited = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "ResourceQuotaConfiguration",
            "limitedResources": [{"resource": "secrets", "matchContains": ["count/"]}]});
        config.admission.settings.configure("ResourceQuota", &limited).unwrap();
    })
    .await;
    let admin = Caller::new(&server);
    create(&admin, "/api/v1/namespaces/new/configmaps", named("c")).await;
    assert_eq!(admin.get("/api/v1/namespaces/new").await.code, 200);
    let secret = admin.post("/api/v1/namespaces/new/secrets", &named("s")).await;
    assert_refused(&secret, 403, "insufficient quota to consume: count/secrets");
    server.stop();
}

#[tokio::test]
async fn the_server_authenticates_to_webhooks() {
    // The mock records only requests that have the token of its kubeconfig, and admits none.
    let webhook = Reviewer::start(|_| Value::Null).await;
    let kubeconfig = webhook.kubeconfig();
    let version = "apiserver.config.k8s.io/v1";
    let section =
        json!({"apiVersion": version, "kind": "WebhookAdmissionConfiguration", "kubeConfigFile": kubeconfig});
    let document = json!({"apiVersion": version, "kind": "AdmissionConfiguration",
        "plugins": [{"name": "ValidatingAdmissionWebhook", "configuration": section}]});
    let file = kubeconfig.with_file_name("admission.json");
    std::fs::write(&file, document.to_string()).unwrap();
    let server = guarded_server_with(|config| config.admission.read_file(&file).unwrap()).await;
    let admin = Caller::new(&server);
    let kubeconfig = Value::from_json(&std::fs::read(kubeconfig).unwrap()).unwrap();
    let cluster = &kubeconfig["clusters"][0]["cluster"];
    let rule =
        json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]});
    let hook = json!({"name": "a.example.com", "rules": [rule], "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": cluster["server"], "caBundle": cluster["certificate-authority-data"]}});
    let uri = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    create(&admin, uri, json!({"metadata": {"name": "a"}, "webhooks": [hook]})).await;
    assert_eq!(admin.get(uri).await.code, 200);
    assert_refused(
        &admin.post(&format!("{DEFAULT}/secrets"), &named("s")).await,
        500,
        "webhook response was absent",
    );
    assert_eq!(webhook.asked(), 1);
    server.stop();
}

/// Holds a Secret after its quota is reserved, and then rejects it.
#[derive(Default)]
struct LateDenial {
    reserved: Notify,
    proceed: Notify,
}

#[async_trait]
impl Admission for LateDenial {
    fn name(&self) -> &'static str {
        "LateDenial"
    }

    fn handles(&self, _: Operation, _: &str, resource: &str, _: &str) -> bool {
        resource == "secrets"
    }

    async fn validate(&self, request: &mut AdmissionRequest<'_>, _: &mut Rollbacks) -> Result<(), Status> {
        self.reserved.notify_one();
        self.proceed.notified().await;
        Err(request.forbidden("denied"))
    }
}

#[tokio::test]
async fn a_reservation_that_a_recount_dropped_is_not_released_again() {
    let (denial, mut config) = (Arc::new(LateDenial::default()), config());
    let (plugin, store) = (denial.clone(), stores::fresh_store(&mut config).await);
    let append = Box::new(move |mut layers: Layers| {
        layers.admission.push(plugin);
        layers
    });
    let server = ApiServer::with_layers(config, store, append).await.unwrap();
    server.start().await.unwrap();
    let (admin, quotas, hard) =
        (Caller::new(&server), format!("{DEFAULT}/resourcequotas"), json!({"secrets": "5"}));
    create(&admin, &quotas, json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
    let recount = async || {
        let status = json!({"status": {"hard": hard, "used": {"secrets": "2"}}});
        assert_eq!(admin.patch(&format!("{quotas}/q/status"), MERGE, &status).await.code, 200);
    };
    recount().await;
    let (secrets, secret) = (format!("{DEFAULT}/secrets"), named("s"));
    for recounts in [false, true] {
        let (answer, ()) = tokio::join!(admin.post(&secrets, &secret), async {
            denial.reserved.notified().await;
            if recounts {
                recount().await;
            }
            denial.proceed.notify_one();
        });
        assert_refused(&answer, 403, "denied");
        assert_eq!(admin.get(&format!("{quotas}/q")).await.body["status"]["used"]["secrets"], "2");
    }
    server.stop();
}

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";

/// Creates a validating policy for the creation of a core resource, and its binding.
async fn enforce(admin: &Caller, resource: &str, mut policy: Value, param_ref: Value) {
    let rule =
        json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]});
    policy["matchConstraints"] = json!({"resourceRules": [rule]});
    let binding = json!({"policyName": resource, "validationActions": ["Deny"], "paramRef": param_ref});
    for (plural, spec) in
        [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)]
    {
        let uri = format!("{REGISTRATION}/{plural}");
        create(admin, &uri, json!({"metadata": {"name": resource}, "spec": spec})).await;
        assert_eq!(admin.get(&uri).await.code, 200);
    }
}

#[tokio::test]
async fn a_provisioned_namespace_passes_admission() {
    let enabled = vec!["NamespaceAutoProvision".to_owned()];
    let server = guarded_server_with(|config| config.admission.enabled = enabled).await;
    let admin = Caller::new(&server);
    let expression = "object.metadata.name == 'good' && request.userInfo.username == 'system:apiserver'";
    enforce(&admin, "namespaces", json!({"validations": [{"expression": expression}]}), Value::Null).await;
    create(&admin, "/api/v1/namespaces/good/configmaps", named("c")).await;
    let refused = admin.post("/api/v1/namespaces/bad/configmaps", &named("c")).await;
    assert_refused(&refused, 403, "ValidatingAdmissionPolicy 'namespaces'");
    assert_eq!(admin.get("/api/v1/namespaces/bad").await.code, 404);
    server.stop();
}

#[test]
fn aggregated_kinds_can_be_policy_parameters_and_blocked_owners() {
    in_network_namespace(|| async {
        let (mut config, pki) = aggregating_config();
        config.admission.enabled = vec!["OwnerReferencesPermissionEnforcement".to_owned()];
        let server = guarded_server_on(config, MemoryStore::new()).await;
        let (admin, jane) = (Caller::new(&server), Caller::of(&server, "jane", &[]));
        let api_version = format!("{GROUP}/v1");
        for (resource, shown, mut reference) in [
            ("secrets", "params.uri", json!({"name": "a:b?c"})),
            (
                "podtemplates",
                "params.kind + ' ' + params.metadata.name",
                json!({"namespace": "depot", "selector": {"matchLabels": {"size": "small"}}}),
            ),
            ("serviceaccounts", "params.kind", json!({"name": "lost"})),
        ] {
            reference["parameterNotFoundAction"] = "Deny".into();
            let policy = json!({"paramKind": {"apiVersion": api_version, "kind": "Parcel"},
                "validations": [{"expression": "false", "messageExpression": format!("'got ' + {shown}")}]});
            enforce(&admin, resource, policy, reference).await;
        }
        let post =
            async |resource: &str, object: Value| admin.post(&format!("{DEFAULT}/{resource}"), &object).await;
        assert_refused(&post("secrets", named("a")).await, 422, "failed to find resource");

        let extension = extension(&pki).await;
        extension.service(&admin).await;
        extension.endpoints(&admin).await;
        create(&admin, "/apis/apiregistration.k8s.io/v1/apiservices", extension.api_service(GROUP, "v1"))
            .await;
        reason(&admin, SERVICE, "Passed").await;
        // A consistent list waits for the watch cache, from which the proxy reads the condition.
        admin.get("/apis/apiregistration.k8s.io/v1/apiservices").await;
        let path = "got /apis/post.example.com/v1/namespaces/default/parcels/a:b%3Fc";
        assert_refused(&post("secrets", named("a")).await, 422, path);
        let template = json!({"metadata": {"name": "a"}, "template": {"spec": pod("1")["spec"]}});
        assert_refused(&post("podtemplates", template).await, 422, "got Parcel small");
        assert_refused(&post("serviceaccounts", named("a")).await, 422, "no params found");

        let owner = json!({"apiVersion": api_version, "kind": "Parcel", "name": "p", "uid": "1", "blockOwnerDeletion": true});
        let (maps, owned) =
            (format!("{DEFAULT}/configmaps"), json!({"metadata": {"name": "c", "ownerReferences": [owner]}}));
        grant(&admin, "create", "configmaps", Value::Null).await;
        assert_refused(&jane.post(&maps, &owned).await, 403, "you can't set finalizers on");
        grant(&admin, "update", "parcels/finalizers", json!(["p"])).await;
        create(&jane, &maps, owned).await;
        server.stop();
    });
}
