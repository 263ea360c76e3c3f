//! Lists the API objects for the support bundle. Custom resources are left out: nothing says which of their fields are
//! secret.

use anyhow::{Context, Result};
use isopod_installation::admin;
use isopod_installation::role::Role;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const LIST_TIME_MAX: Duration = Duration::from_secs(20);

/// API groups and their resources. Secrets are listed so that their values can be removed from logs and messages.
const RESOURCES: [(&str, &str); 11] = [
    (
        "api/v1",
        "nodes namespaces pods services events configmaps secrets persistentvolumes persistentvolumeclaims \
         resourcequotas limitranges",
    ),
    ("apis/apps/v1", "deployments replicasets statefulsets daemonsets"),
    ("apis/batch/v1", "jobs cronjobs"),
    ("apis/autoscaling/v2", "horizontalpodautoscalers"),
    ("apis/policy/v1", "poddisruptionbudgets"),
    ("apis/coordination.k8s.io/v1", "leases"),
    ("apis/discovery.k8s.io/v1", "endpointslices"),
    ("apis/networking.k8s.io/v1", "ingresses ingressclasses networkpolicies servicecidrs"),
    ("apis/storage.k8s.io/v1", "storageclasses csidrivers csinodes"),
    ("apis/apiregistration.k8s.io/v1", "apiservices"),
    ("apis/admissionregistration.k8s.io/v1", "mutatingwebhookconfigurations validatingwebhookconfigurations"),
];

/// The lists by resource name, not yet redacted. An agent gets what its node may read.
pub(super) async fn list(data_dir: &Path) -> Vec<(String, Result<Value>)> {
    let listed = async {
        if let Role::Agent(joined) = Role::of(data_dir)? {
            let connecting = crate::gather::own_node(data_dir, &joined);
            let connected = tokio::time::timeout(CONNECT_TIME_MAX, connecting).await;
            let (servers, _) = connected.context("no API server answers")??;
            let node = &joined.node;
            let queries = vec![
                ("api/v1", "nodes", format!("&fieldSelector=metadata.name%3D{node}")),
                ("api/v1", "pods", format!("&fieldSelector=spec.nodeName%3D{node}")),
                ("api/v1", "services", String::new()),
                ("apis/discovery.k8s.io/v1", "endpointslices", String::new()),
            ];
            return Ok(fetch_all(&servers.client(), queries).await);
        }
        let client = admin::admin_client(data_dir).await?;
        let queries = RESOURCES.into_iter().flat_map(|(group, names)| {
            names.split_whitespace().map(move |name| (group, name, String::new()))
        });
        anyhow::Ok(fetch_all(&client, queries.collect()).await)
    };
    listed.await.unwrap_or_else(|error| vec![("*".to_owned(), Err(error))])
}

/// Each query is a group's path, a resource and more parameters.
async fn fetch_all(
    client: &isopod_client::Client,
    queries: Vec<(&str, &str, String)>,
) -> Vec<(String, Result<Value>)> {
    let mut requests = JoinSet::new();
    for (group, name, selector) in queries {
        let (client, name) = (client.clone(), name.to_owned());
        // The watch cache answers this even without quorum.
        let path = format!("/{group}/{name}?resourceVersion=0{selector}");
        requests.spawn(async move { (name, fetch(&client, &path).await) });
    }
    requests.join_all().await
}

async fn fetch(client: &isopod_client::Client, path: &str) -> Result<Value> {
    let request = http::Request::get(path).body(Vec::new())?;
    let text =
        tokio::time::timeout(LIST_TIME_MAX, client.request_text(request)).await.context("timed out")??;
    Ok(serde_json::from_str(&text)?)
}
