//! Parses and validates `EgressSelectorConfiguration` (`apiserver.k8s.io`) with upstream's rules.
#![allow(clippy::disallowed_types, reason = "only its tests connect")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_api::yaml;
use isopod_pki::{CaBundle, Leaf};
use isopod_plugin_api::Socket;
use rustls::pki_types::ServerName;
use serde::Deserialize;

use super::{DialMode, Egress, Proxy};
use crate::trust::{PemError, ShownCertificate, Trust, client_config, read_pem};

/// An invalid authorization configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be parsed.
    #[error(transparent)]
    Form(#[from] yaml::Error),
    /// It has another kind or version.
    #[error("it is of kind {0:?} and version {1:?}, not an EgressSelectorConfiguration of apiserver.k8s.io")]
    Kind(String, String),
    /// A field is invalid.
    #[error("{0}: {1}")]
    Field(String, String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    egress_selections: Vec<Selection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    #[serde(default)]
    name: String,
    connection: Connection,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Connection {
    #[serde(default)]
    proxy_protocol: String,
    transport: Option<Transport>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transport {
    tcp: Option<Tcp>,
    uds: Option<Uds>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tcp {
    #[serde(default)]
    url: String,
    tls_config: Option<Tls>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[derive(Default)]
struct Tls {
    ca_bundle: String,
    client_key: String,
    client_cert: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Uds {
    #[serde(default)]
    uds_name: String,
}

type Fault = (&'static str, String);

fn fault<T>(field: &'static str, why: impl Into<String>) -> Result<T, Fault> {
    Err((field, why.into()))
}

impl Egress {
    /// Parses an `EgressSelectorConfiguration`.
    ///
    /// # Errors
    /// If it is invalid or uses an unsupported feature.
    pub fn parse(content: &[u8]) -> Result<Egress, Error> {
        let document: Document = yaml::from_slice(content)?;
        if document.kind != "EgressSelectorConfiguration"
            || !document.api_version.starts_with("apiserver.k8s.io/")
        {
            return Err(Error::Kind(document.kind, document.api_version));
        }
        let mut egress = Egress::default();
        let mut seen = Vec::new();
        for (at, selection) in document.egress_selections.into_iter().enumerate() {
            let place = |field: &str| format!("egressSelections[{at}].{field}");
            let name = selection.name.to_lowercase();
            if !["cluster", "controlplane", "etcd"].contains(&name.as_str()) || seen.contains(&name) {
                let why = "each of cluster, controlplane and etcd can stand there once";
                return Err(Error::Field(place("name"), why.to_owned()));
            }
            let way = dial_mode(selection.connection)
                .map_err(|(field, why)| Error::Field(place(&format!("connection.{field}")), why))?;
            match (name.as_str(), way) {
                (_, DialMode::Direct) => {}
                ("cluster", way) => egress = Egress(way),
                _ => {
                    let why = "only the cluster can be reached through a proxy";
                    return Err(Error::Field(place("connection.proxyProtocol"), why.to_owned()));
                }
            }
            seen.push(name);
        }
        Ok(egress)
    }
}

fn dial_mode(connection: Connection) -> Result<DialMode, Fault> {
    match (connection.proxy_protocol.as_str(), connection.transport) {
        ("Direct", None) => Ok(DialMode::Direct),
        ("Direct", Some(_)) => fault("transport", "Transport config should be absent for direct connect"),
        ("HTTPConnect", None) => fault("transport", "transport must be set for HTTPConnect"),
        ("HTTPConnect", Some(Transport { tcp: Some(_), uds: Some(_) })) => {
            fault("transport.tcp", "TCP and UDS cannot both be set")
        }
        ("HTTPConnect", Some(Transport { tcp: None, uds: None })) => {
            fault("transport.tcp", "One of TCP or UDS must be set")
        }
        ("HTTPConnect" | "GRPC", Some(Transport { uds: Some(socket), .. })) if socket.uds_name.is_empty() => {
            fault("transport.uds.udsName", "UDSName should be present for UDS connections")
        }
        ("HTTPConnect", Some(Transport { uds: Some(socket), .. })) => {
            Ok(DialMode::HttpConnect(Arc::new(Proxy::Socket(PathBuf::from(socket.uds_name)))))
        }
        ("HTTPConnect", Some(Transport { tcp: Some(to), .. })) => {
            Ok(DialMode::HttpConnect(Arc::new(tcp(&to)?)))
        }
        // As upstream.
        ("GRPC", Some(Transport { tcp: None, uds: Some(socket) })) => {
            Ok(DialMode::Grpc(Arc::new(Socket::new(Path::new(&socket.uds_name)))))
        }
        ("GRPC", _) => fault("transport", "UDS transport must be specified for GRPC"),
        (other, _) => fault("proxyProtocol", format!("{other:?} is neither Direct, HTTPConnect nor GRPC")),
    }
}

fn tcp(to: &Tcp) -> Result<Proxy, Fault> {
    const URL: &str = "transport.tcp.url";
    let url: http::Uri = to.url.parse().map_err(|error| (URL, format!("{error}")))?;
    let host = url.host().unwrap_or_default().to_owned();
    let (port, tls) = match (url.scheme_str(), &to.tls_config) {
        _ if host.is_empty() => return fault(URL, "it names no host"),
        (Some("http"), None) => (80, None),
        (Some("http"), Some(_)) => {
            return fault(
                "transport.tcp.tlsConfig",
                "TLSConfig config should not be present when using HTTP",
            );
        }
        (Some("https"), None) => {
            return fault("transport.tcp.tlsConfig", "TLSConfig must be present when using HTTPS");
        }
        (Some("https"), Some(tls)) => {
            let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            let name = ServerName::try_from(name).map_err(|error| (URL, error.to_string()))?;
            (443, Some((config(tls)?, name)))
        }
        _ => return fault(URL, "supported connection protocols are http:// and https://"),
    };
    Ok(Proxy::Tcp(format!("{host}:{}", url.port_u16().unwrap_or(port)), tls))
}

fn config(tls: &Tls) -> Result<Arc<rustls::ClientConfig>, Fault> {
    const CERTIFICATE: &str = "transport.tcp.tlsConfig.clientCert";
    const AUTHORITY: &str = "transport.tcp.tlsConfig.caBundle";
    let (certificate, key, ca) = (tls.client_cert.clone(), tls.client_key.clone(), tls.ca_bundle.clone());
    let shown = ShownCertificate::reloading(move |files| {
        let certificate_pem = read_pem(files, CERTIFICATE, &certificate)?;
        let key_pem = read_pem(files, "transport.tcp.tlsConfig.clientKey", &key)?;
        Ok::<_, PemError>(Leaf { certificate_pem, key_pem })
    });
    let shown = shown.map_err(|error| error.at(CERTIFICATE))?;
    let has_ca = !ca.is_empty();
    let bundle = has_ca.then(|| CaBundle::reloading(move |files| read_pem(files, AUTHORITY, &ca)));
    let bundle = bundle.transpose().map_err(|error| error.at(AUTHORITY))?;
    let trust = bundle.as_ref().map_or(Trust::Machine, Trust::Current);
    client_config(trust, Some(&shown), &["http/1.1"]).map_err(|error| (AUTHORITY, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn egress_selector_config_is_parsed_and_validated() {
        let outcome = |selections: &str| {
            let text = format!(
                "apiVersion: apiserver.k8s.io/v1beta1\nkind: EgressSelectorConfiguration\negressSelections: {selections}\n"
            );
            match Egress::parse(text.as_bytes()) {
                Ok(Egress(way)) => format!("{way:?}"),
                Err(error) => error.to_string(),
            }
        };
        let with =
            |name: &str, connection: &str| outcome(&format!("[{{name: {name}, connection: {connection}}}]"));
        let uds = "{proxyProtocol: HTTPConnect, transport: {uds: {udsName: /run/proxy.sock}}}";
        assert_eq!(with("cluster", uds), r#"HttpConnect(Socket("/run/proxy.sock"))"#);
        assert_eq!(
            with("cluster", &uds.replace("HTTPConnect", "GRPC")),
            r#"Grpc(Socket("/run/proxy.sock"))"#
        );
        assert_eq!(with("etcd", "{proxyProtocol: Direct}"), "Direct");
        let tcp = "{proxyProtocol: HTTPConnect, transport: {tcp: {url: 'http://proxy.example'}}}";
        assert_eq!(with("cluster", tcp), r#"HttpConnect(Tcp("proxy.example:80", None))"#);
        for (name, connection, want) in [
            ("etcd", uds, "egressSelections[0].connection.proxyProtocol: only the cluster can be reached"),
            ("nodes", uds, "egressSelections[0].name: each of cluster, controlplane and etcd"),
            (
                "cluster",
                "{proxyProtocol: GRPC, transport: {tcp: {url: 'http://proxy.example'}}}",
                "egressSelections[0].connection.transport: UDS transport must be specified for GRPC",
            ),
            (
                "cluster",
                "{proxyProtocol: HTTPConnect}",
                "egressSelections[0].connection.transport: transport must be set",
            ),
            (
                "cluster",
                "{proxyProtocol: HTTPConnect, transport: {tcp: {url: 'https://a'}}}",
                "egressSelections[0].connection.transport.tcp.tlsConfig: TLSConfig must be present",
            ),
        ] {
            let outcome = with(name, connection);
            assert!(outcome.starts_with(want), "{outcome}");
        }
        let other = Egress::parse(b"kind: Config").expect_err("another document");
        assert!(other.to_string().starts_with("it is of kind \"Config\""), "{other}");
    }

    #[tokio::test]
    async fn a_replaced_ca_and_client_certificate_apply_to_new_connections() {
        use crate::authn::tests_support::Peer;
        let (directory, old, new) = (tempfile::tempdir().unwrap(), Peer::new(), Peer::new());
        old.write(directory.path());
        let [ca_bundle, client_cert, client_key] =
            ["ca", "crt", "key"].map(|name| directory.path().join(name).display().to_string());
        let connector =
            tokio_rustls::TlsConnector::from(config(&Tls { ca_bundle, client_cert, client_key }).unwrap());
        let reaches = async |peer: &Peer| {
            let (near, far) = tokio::io::duplex(1 << 16);
            let name = ServerName::try_from("peer").unwrap();
            let (opened, accepted) = tokio::join!(connector.connect(name, near), peer.accept(far));
            opened.is_ok() && accepted.is_some()
        };
        assert!(reaches(&old).await && !reaches(&new).await);
        new.write(directory.path());
        isopod_testkit::until_reloaded(async || reaches(&new).await).await;
        assert!(!reaches(&old).await);
    }
}
