//! A low-overhead client for sharing a machine with the server: HTTP/2 over TLS with pre-encoded bodies.
//! It is cheapest when its connections and their users run on one thread.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::TcpStream;

/// With glibc's allocator the client would use a large share of the CPU.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a connection may take.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// Most that is read from a socket at once.
const READ_BYTES: usize = 128 << 10;

/// What client-go allows a server: bytes under way on a stream and on a connection, and in one frame.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// Headers that ask for JSON.
pub(crate) const JSON: &[(&str, &str)] = &[("accept", "application/json")];

/// The isopod that is measured.
pub(crate) fn binary() -> &'static Path {
    isopod_testkit::product(env!("CARGO_BIN_EXE_isopod"))
}

/// One connection, which a task of the runtime that opened it drives.
#[derive(Clone)]
pub(crate) struct Connection {
    address: SocketAddr,
    sender: SendRequest<Bytes>,
    task: tokio::task::AbortHandle,
}

impl Connection {
    /// `stream_window` is the number of bytes of a response that the server may send before any is read.
    pub(crate) async fn open(
        address: SocketAddr,
        tls: &Arc<rustls::ClientConfig>,
        stream_window: u32,
    ) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // TLS reads only a few kilobytes at a time.
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let name = ServerName::IpAddress(address.ip().into());
        let stream = tokio_rustls::TlsConnector::from(tls.clone()).connect(name, stream).await?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(stream_window)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_BYTES_MAX)
            .handshake(stream);
        let (sender, connection) = handshake.await?;
        Ok(Connection { address, sender, task: tokio::spawn(connection).abort_handle() })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends a request whose body, if it has one, is of the type `media`.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        media: &str,
        body: Bytes,
    ) -> Result<ApiResponse> {
        ensure!(!self.is_closed(), "the connection to {} is closed", self.address);
        let mut request =
            http::Request::builder().method(method).uri(format!("https://{}{path}", self.address));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if !body.is_empty() {
            request = request.header("content-type", media).header("content-length", body.len());
        }
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut rest) = sender.send_request(request.body(())?, body.is_empty())?;
        if !body.is_empty() {
            rest.send_data(body, true)?;
        }
        let (head, body) = response.await?.into_parts();
        Ok(ApiResponse { status: head.status.as_u16(), body })
    }
}

/// The administrator's connections to an API server, used in turn.
#[derive(Clone)]
pub(crate) struct Client {
    #[allow(dead_code, reason = "the differential test reads it")]
    pub(crate) address: SocketAddr,
    connections: Arc<[Connection]>,
    next: Arc<AtomicUsize>,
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
            // A server without a store yet may accept the connection and never respond.
            let connected =
                tokio::time::timeout(CONNECT_MAX, Connection::open(address, &tls, STREAM_WINDOW)).await;
            opened.push(connected.context("no handshake")?.context("connect")?);
        }
        Ok(Client { address, connections: opened.into(), next: Arc::default() })
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<ApiResponse> {
        let media = if method == "PATCH" { "application/apply-patch+yaml" } else { "application/json" };
        let at = self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len();
        self.connections[at].send(method, path, headers, media, body).await
    }

    /// Sends a request, and returns the status and the body.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: Bytes) -> Result<(u16, Bytes)> {
        self.send(method, path, JSON, body).await?.collect().await
    }

    /// A request that must succeed.
    pub(crate) async fn must(&self, method: &str, path: &str, body: Bytes) -> Result<Bytes> {
        let (status, answer) = self.ask(method, path, body).await?;
        ensure!(status < 300, "{method} {path}: {status} {}", String::from_utf8_lossy(&answer));
        Ok(answer)
    }

    /// Sends a request whose response is streamed.
    pub(crate) async fn stream(&self, path: &str, headers: &[(&str, &str)]) -> Result<ApiResponse> {
        let answer = self.send("GET", path, headers, Bytes::new()).await?;
        ensure!(answer.status < 300, "GET {path}: {}", answer.status);
        Ok(answer)
    }
}

/// A response with a streamed body.
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    body: h2::RecvStream,
}

impl ApiResponse {
    /// The status and the whole body.
    pub(crate) async fn collect(mut self) -> Result<(u16, Bytes)> {
        let mut pieces = Vec::new();
        while let Some(piece) = self.next().await? {
            pieces.push(piece);
        }
        Ok((self.status, if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() }))
    }

    /// The next piece of the body; none at its end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        let piece = match self.body.data().await.transpose() {
            Ok(Some(piece)) => piece,
            // A server resets the stream with NO_ERROR if it responds before reading the whole request.
            Err(error) if error.reason() != Some(h2::Reason::NO_ERROR) => return Err(error.into()),
            _ => return Ok(None),
        };
        self.body.flow_control().release_capacity(piece.len())?;
        Ok(Some(piece))
    }
}

/// The resource usage of a process.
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
