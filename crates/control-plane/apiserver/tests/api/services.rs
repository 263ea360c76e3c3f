//! Allocation of cluster IPs and node ports, and its place among the steps of a write.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Admission, AdmissionRequest, Operation, Rollbacks};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::support::{ApiResponse, Caller, server_with};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const MERGE: &str = "merge-patch+json";

/// Records the spec that validating admission sees. The label `verdict` makes it deny or hang.
#[derive(Default)]
struct Validator {
    seen: Mutex<Value>,
    hanging: Notify,
}

#[async_trait]
impl Admission for Validator {
    fn name(&self) -> &'static str {
        "Validator"
    }

    fn handles(&self, _: Operation, _: &str, resource: &str, _: &str) -> bool {
        resource == "services"
    }

    async fn validate(&self, request: &mut AdmissionRequest<'_>, _: &mut Rollbacks) -> Result<(), Status> {
        let service: &Value = request.object;
        *self.seen.lock() = service["spec"].clone();
        match service["metadata"]["labels"]["verdict"].as_str() {
            Some("deny") => Err(Status::forbidden("", "services", request.name, "denied")),
            Some("hang") => {
                self.hanging.notify_one();
                std::future::pending().await
            }
            _ => Ok(()),
        }
    }
}

async fn cluster() -> (Arc<ApiServer>, Caller, Arc<Validator>) {
    let validator = Arc::new(Validator::default());
    let plugin = Arc::clone(&validator);
    let server = server_with(move |layers| layers.admission.push(plugin)).await;
    let caller = Caller::new(&server);
    (server, caller, validator)
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// A Service that asks for a fixed cluster IP and node port.
fn service_with_fixed_addresses(verdict: &str) -> Value {
    json!({"metadata": {"name": "fixed", "labels": {"verdict": verdict}},
        "spec": {"type": "NodePort", "clusterIP": "10.43.0.9", "ports": [{"port": 80, "nodePort": 30009}]}})
}

fn spec_of(answer: ApiResponse) -> Value {
    assert!(answer.code < 300, "{}", answer.body);
    answer.body["spec"].clone()
}

#[tokio::test]
async fn validating_admission_sees_the_allocated_cluster_ip_and_node_ports() {
    let (_server, caller, validator) = cluster().await;
    let plain = service("a", json!({"ports": [{"port": 80}]}));
    for uri in [format!("{SERVICES}?dryRun=All"), SERVICES.to_owned()] {
        let spec = spec_of(caller.post(&uri, &plain).await);
        assert!(spec["clusterIP"].is_string());
        assert_eq!(*validator.seen.lock(), spec);
    }
    let exposed = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}});
    for uri in [format!("{SERVICES}/a?dryRun=All"), format!("{SERVICES}/a")] {
        let spec = spec_of(caller.patch(&uri, MERGE, &exposed).await);
        assert!(spec["ports"][0]["nodePort"].is_number() && spec["healthCheckNodePort"].is_number());
        assert_eq!(*validator.seen.lock(), spec);
    }
}

#[tokio::test]
async fn denied_and_dry_run_writes_keep_no_allocation() {
    let (_server, caller, _) = cluster().await;
    let dry = format!("{SERVICES}?dryRun=All");
    assert_eq!(caller.post(SERVICES, &service_with_fixed_addresses("deny")).await.code, 403);
    spec_of(caller.post(&dry, &service_with_fixed_addresses("allow")).await);
    spec_of(caller.post(SERVICES, &service("a", json!({"ports": [{"port": 80}]}))).await);
    let denied = json!({"metadata": {"labels": {"verdict": "deny"}},
        "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30009}]}});
    assert_eq!(caller.patch(&format!("{SERVICES}/a"), MERGE, &denied).await.code, 403);
    spec_of(caller.post(SERVICES, &service_with_fixed_addresses("allow")).await);
    // A dry run reports the port that is taken.
    let ports =
        json!([{"name": "a", "port": 1, "nodePort": 30008}, {"name": "b", "port": 2, "nodePort": 30009}]);
    let taken = caller.post(&dry, &service("b", json!({"type": "NodePort", "ports": ports}))).await;
    assert_eq!(taken.body["details"]["causes"][0]["field"], "spec.ports[1].nodePort", "{}", taken.body);
}

#[tokio::test]
async fn a_cancelled_request_keeps_no_allocation() {
    let (_server, caller, validator) = cluster().await;
    let hanging = service_with_fixed_addresses("hang");
    tokio::select! {
        answer = caller.post(SERVICES, &hanging) => panic!("{}", answer.body),
        () = validator.hanging.notified() => {}
    }
    let created = async {
        while caller.post(SERVICES, &service_with_fixed_addresses("allow")).await.code != 201 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), created).await.expect("the IP and the port are released");
}

#[tokio::test]
async fn a_load_balancer_that_allocates_no_node_ports_holds_those_it_has() {
    let (_server, caller, _) = cluster().await;
    let balancer = |name: &str, allocate: bool, node_port: u16| {
        let ports = json!([{"name": "a", "port": 1, "nodePort": node_port}, {"name": "b", "port": 2}]);
        service(
            name,
            json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocate, "ports": ports}),
        )
    };
    let spec = spec_of(caller.post(SERVICES, &balancer("a", false, 30009)).await);
    assert!(spec["ports"][1]["nodePort"].is_null());
    assert_eq!(caller.post(SERVICES, &service_with_fixed_addresses("allow")).await.code, 422);

    let before = spec_of(caller.post(SERVICES, &balancer("b", true, 30010)).await);
    let off = json!({"spec": {"allocateLoadBalancerNodePorts": false}});
    assert_eq!(spec_of(caller.patch(&format!("{SERVICES}/b"), MERGE, &off).await)["ports"], before["ports"]);
}

#[tokio::test]
async fn parallel_services_get_distinct_node_ports() {
    let (_server, caller, _) = cluster().await;
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    let services: Vec<Value> = (0..50).map(|n| service(&format!("s{n}"), spec.clone())).collect();
    let answers = join_all(services.iter().map(|service| caller.post(SERVICES, service))).await;
    let ports = answers.into_iter().map(|answer| spec_of(answer)["ports"][0]["nodePort"].as_u64().unwrap());
    assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 50);
}

#[tokio::test]
async fn endpoints_are_deleted_with_their_service() {
    let (_server, caller, _) = cluster().await;
    let endpoints = "/api/v1/namespaces/default/endpoints";
    spec_of(caller.post(SERVICES, &service("a", json!({"ports": [{"port": 80}]}))).await);
    assert_eq!(caller.post(endpoints, &json!({"metadata": {"name": "a"}})).await.code, 201);
    for (query, code) in [("?dryRun=All", 200), ("", 404)] {
        assert_eq!(caller.delete(&format!("{SERVICES}/a{query}"), &Value::Null).await.code, 200);
        assert_eq!(caller.get(&format!("{endpoints}/a")).await.code, code);
    }
}

#[tokio::test]
async fn the_kubernetes_service_can_have_a_node_port() {
    let server = crate::support::guarded_server_with(|config| config.service_node_port = Some(30_443)).await;
    let service =
        crate::support::Caller::new(&server).get("/api/v1/namespaces/default/services/kubernetes").await;
    assert_eq!(service.body["spec"]["type"], "NodePort");
    assert_eq!(service.body["spec"]["ports"][0]["nodePort"].as_i64(), Some(30_443));
    server.stop();
}
