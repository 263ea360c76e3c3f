//! Requests from a host outside the cluster to each of the servers.
//!
//! Every request is HTTP/1.0 on a new connection, so that none depends on a connection from before a fault. Running
//! curl for each would take more CPU time than the cluster does.

use crate::node::TestNode;
use crate::plan::node_name;
use anyhow::{Context, Result, ensure};
use isopod_testkit::Host;
use nix::sched::{CloneFlags, setns};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::Value;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::Duration;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(5);

struct Server {
    address: Ipv4Addr,
    pki: PathBuf,
    /// Read from `pki` again after a failed request, since the server may have replaced its CAs.
    tls: Option<Arc<ClientConfig>>,
}

/// The administrator's client, with each server's own credentials. Clones share them and the servers' addresses.
#[derive(Clone)]
pub(crate) struct Api(Arc<RwLock<Vec<Server>>>);

impl Api {
    /// Moves this thread, and those that it starts later, into the network of `host`.
    pub(crate) fn new(host: &Host, servers: &[TestNode]) -> Result<Self> {
        setns(File::open(format!("/run/netns/{}", host.namespace))?, CloneFlags::CLONE_NEWNET)?;
        let server = |node: &TestNode| Server { address: node.host.address, pki: node.pki(), tls: None };
        Ok(Self(Arc::new(RwLock::new(servers.iter().map(server).collect()))))
    }

    pub(crate) fn set_address(&self, server: usize, address: Ipv4Addr) {
        self.0.write().expect("not poisoned")[server].address = address;
    }

    fn address(&self, server: usize, port: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.0.read().expect("not poisoned")[server].address), port)
    }

    fn tls(&self, server: usize) -> Result<Arc<ClientConfig>> {
        let server = &mut self.0.write().expect("not poisoned")[server];
        match &server.tls {
            Some(tls) => Ok(tls.clone()),
            None => Ok(server.tls.insert(Arc::new(read_credentials(&server.pki)?)).clone()),
        }
    }

    /// Sends a request, with a body in YAML, and returns the body of a successful response. PATCH is server-side apply.
    pub(crate) fn send(&self, server: usize, method: &str, path: &str, body: Option<&str>) -> Result<String> {
        let address = self.address(server, 6443);
        let mut request = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\n");
        if let Some(body) = body {
            let subtype = if method == "PATCH" { "apply-patch+yaml" } else { "yaml" };
            request += &format!("Content-Type: application/{subtype}\r\nContent-Length: {}\r\n", body.len());
        }
        request += "\r\n";
        request += body.unwrap_or_default();
        let send = || -> Result<String> {
            let tls = ClientConnection::new(self.tls(server)?, ServerName::IpAddress(address.ip().into()))?;
            exchange(StreamOwned::new(tls, connect(address)?), &request)
        };
        send()
            .inspect_err(|_| self.0.write().expect("not poisoned")[server].tls = None)
            .with_context(|| format!("{method} {path} at {}", node_name(server)))
    }

    /// Creates or updates an object. It can be repeated after a timeout.
    pub(crate) fn apply(&self, server: usize, path: &str, body: &str) -> Result<()> {
        self.send(server, "PATCH", &format!("{path}?fieldManager=faults"), Some(body)).map(drop)
    }

    pub(crate) fn get(&self, server: usize, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.send(server, "GET", path, None)?)?)
    }

    pub(crate) fn list(&self, server: usize, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(server, path)?["items"].take())?)
    }

    /// The page that the server's Ingress leads to.
    pub(crate) fn ingress(&self, server: usize) -> Result<String> {
        let address = self.address(server, 80);
        exchange(connect(address)?, &format!("GET / HTTP/1.0\r\nHost: {}\r\n\r\n", address.ip()))
    }
}

fn read_credentials(pki: &Path) -> Result<ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(isopod_pki::tls::certificates(&fs::read_to_string(
        pki.join("serving-ca.crt"),
    )?)?);
    let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(pki.join("admin.crt"))?.collect();
    Ok(ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain?, PrivateKeyDer::from_pem_file(pki.join("admin.key"))?)?)
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIME_MAX)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    stream.set_write_timeout(Some(SILENCE_MAX))?;
    Ok(stream)
}

fn exchange(mut stream: impl Read + Write, request: &str) -> Result<String> {
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    let mut response = Vec::new();
    match stream.read_to_end(&mut response) {
        // A server may close without a TLS alert. A body that was cut short does not parse.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error).context("no response"),
        _ => {}
    }
    let response = String::from_utf8(response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the connection was closed")?;
    let code = head.split(' ').nth(1).unwrap_or_default();
    ensure!(code.starts_with('2'), "{code} {}", body.trim());
    Ok(body.to_owned())
}
