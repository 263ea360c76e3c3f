//! A client that costs little: HTTP/2 over TLS with bodies that are ready, on a machine that it shares with the server.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::TcpStream;

/// With the C library's, the client would take a good part of the machine.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a connection may take.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// Most that is read from a socket at once.
const READ_BYTES: usize = 128 << 10;

/// The isopod that is measured: the one that was built with this, or another that the variable `ISOPOD` names.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("ISOPOD").map_or_else(|| env!("CARGO_BIN_EXE_isopod").into(), PathBuf::from)
}

/// The administrator's connections to an API server, used in turn.
#[derive(Clone)]
pub(crate) struct Client {
    address: SocketAddr,
    connections: Arc<[SendRequest<Full<Bytes>>]>,
    next: Arc<AtomicUsize>,
}

async fn connect(address: SocketAddr, tls: &Arc<rustls::ClientConfig>) -> Result<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    // TLS asks for a few kilobytes at a time.
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let name = ServerName::IpAddress(address.ip().into());
    let stream = tokio_rustls::TlsConnector::from(tls.clone()).connect(name, stream).await?;
    let handshake = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(1 << 24)
        .handshake(TokioIo::new(stream));
    let (sender, connection) = handshake.await?;
    tokio::spawn(connection);
    Ok(sender)
}

impl Client {
    /// Connects with the certificates that isopod makes for a cluster.
    pub(crate) async fn open(address: SocketAddr, pki: &Path, connections: usize) -> Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(pki.join("serving-ca.crt"))?)?;
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(pki.join("admin.crt"))?.collect();
        let key = PrivateKeyDer::from_pem_file(pki.join("admin.key"))?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates?, key)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let tls = Arc::new(tls);
        let mut opened = Vec::new();
        for _ in 0..connections {
            // A server that has no store yet may accept, and say nothing.
            let connected = tokio::time::timeout(CONNECT_MAX, connect(address, &tls)).await;
            opened.push(connected.context("no handshake")?.context("connect")?);
        }
        Ok(Client { address, connections: opened.into(), next: Arc::default() })
    }

    async fn send(&self, method: &str, path: &str, body: Bytes) -> Result<http::Response<Incoming>> {
        let media = if method == "PATCH" { "application/apply-patch+yaml" } else { "application/json" };
        let request = http::Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.address))
            .header("content-type", media)
            .header("accept", "application/json")
            .body(Full::new(body))?;
        let at = self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len();
        Ok(self.connections[at].clone().send_request(request).await?)
    }

    /// A request and the bytes of its answer, whatever its status.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: Bytes) -> Result<(u16, Bytes)> {
        let response = self.send(method, path, body).await?;
        let status = response.status().as_u16();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }

    /// A request that must succeed.
    pub(crate) async fn must(&self, method: &str, path: &str, body: Bytes) -> Result<Bytes> {
        let (status, answer) = self.ask(method, path, body).await?;
        ensure!(status < 300, "{method} {path}: {status} {}", String::from_utf8_lossy(&answer));
        Ok(answer)
    }

    /// An answer that goes on.
    pub(crate) async fn stream(&self, path: &str) -> Result<Incoming> {
        let response = self.send("GET", path, Bytes::new()).await?;
        ensure!(response.status().is_success(), "GET {path}: {}", response.status());
        Ok(response.into_body())
    }
}

/// What a process has taken of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_mib: f64,
}

impl Usage {
    /// Of one process so far.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields: Vec<&str> = stat.rsplit_once(')').context("stat")?.1.split_whitespace().collect();
        let ticks: f64 = fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
        let pages: f64 = fields[21].parse()?;
        Ok(Usage { cpu_seconds: ticks / 100.0, resident_mib: pages * 4096.0 / f64::from(1 << 20) })
    }
}
