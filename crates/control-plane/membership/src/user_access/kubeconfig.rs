//! Builds a user's kubeconfig and determines its server address.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::{json, yaml};
use isopod_client::{Api, Client};
use kube::api::ListParams;

use super::Login;
use crate::error::{Context, Error};

/// How clients reach the cluster.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The URL of the API server.
    pub server: String,
    /// CA certificates for verifying the server, in DER. If empty, the client's system CAs are used.
    pub ca_certs: Vec<Vec<u8>>,
    /// The name in its certificate, if that is not the URL's.
    pub tls_server_name: Option<String>,
}

/// The API server's advertised address, for remote clients.
///
/// # Errors
/// The API server does not report it.
pub async fn address(client: &Client) -> Result<String, Error> {
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), "default");
    let of = ListParams::default().labels("kubernetes.io/service-name=kubernetes");
    let found = slices.list(&of).await.context("failed to look up the API server's address")?;
    let url = found.items.iter().find_map(|slice| {
        let host = slice.endpoints().first()?.addresses().first()?;
        let port = slice.ports().first()?.port()?;
        Some(format!("https://{}", isopod_api::host_port::join(host, port)))
    });
    url.context("the API server's address is not known yet")
}

/// Renders a user's kubeconfig.
pub fn kubeconfig(name: &str, login: &Login, cluster: &Cluster) -> String {
    let mut to = json!({"server": cluster.server});
    if !cluster.ca_certs.is_empty() {
        let bundle: String = cluster.ca_certs.iter().map(|der| isopod_pki::certificate_pem(der)).collect();
        to["certificate-authority-data"] = STANDARD.encode(bundle).into();
    }
    if let Some(name) = &cluster.tls_server_name {
        to["tls-server-name"] = name.as_str().into();
    }
    let here = format!("{name}@isopod");
    let mut context = json!({"cluster": "isopod", "user": name});
    if let Some(namespace) = &login.namespace {
        context["namespace"] = namespace.as_str().into();
    }
    yaml::to_string(&json!({
        "apiVersion": "v1", "kind": "Config", "current-context": here,
        "clusters": [{"name": "isopod", "cluster": to}],
        "users": [{"name": name, "user": {"token": login.token}}],
        "contexts": [{"name": here, "context": context}],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_has_the_context_namespace_and_ca_bundle() {
        let login =
            Login { token: "t".into(), end: "2026-01-02T03:04:05Z".into(), namespace: Some("shop".into()) };
        let cluster = Cluster {
            server: "https://10.0.0.1:6443".into(),
            ca_certs: vec![vec![7; 60], vec![8; 3]],
            tls_server_name: None,
        };
        let text = kubeconfig("anna", &login, &cluster);
        let read: kube::config::Kubeconfig = yaml::from_slice(text.as_bytes()).expect("a kubeconfig");
        assert_eq!(read.current_context.as_deref(), Some("anna@isopod"));
        let context = read.contexts[0].context.clone().expect("a context");
        assert_eq!((context.namespace.as_deref(), context.cluster.as_str()), (Some("shop"), "isopod"));
        let cluster = read.clusters[0].cluster.clone().expect("a cluster");
        let bundle = STANDARD.decode(cluster.certificate_authority_data.expect("CA data")).expect("base64");
        let bundle = String::from_utf8(bundle).expect("text");
        assert_eq!(bundle.matches("-----BEGIN CERTIFICATE-----\n").count(), 2);
        assert!(bundle.lines().all(|line| line.len() <= 64), "{bundle}");
    }
}
