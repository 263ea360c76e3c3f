//! Gives the same keys and certificates to isopod and to Go's `crypto/tls` and `crypto/x509`, in `testdata/peer.go`.

use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::client::ResolvesClientCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
};
use rustls_pki_types::UnixTime;

use crate::der::{self, Reader, SEQUENCE};
use crate::key::{PrivateKey, Scheme};
use crate::tests::{Cases, later};
use crate::tls::{Clients, ServerTrust, certificates, provider};
use crate::x509::{Purpose, Roots};

/// The Go program.
struct Peer {
    process: Child,
    listener: UnixListener,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Peer {
    fn start(cases: &Cases) -> Self {
        let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools");
        let (program, socket) = (cases.directory.path().join("peer"), cases.directory.path().join("socket"));
        let built = Command::new(format!("{tools}/go/bin/go"))
            .args(["build", "-o"])
            .arg(&program)
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/peer.go"))
            .env_clear()
            .envs([
                ("GOCACHE", format!("{tools}/go-cache").as_str()),
                ("CGO_ENABLED", "0"),
                ("GOTOOLCHAIN", "local"),
            ])
            .status();
        assert!(built.expect("Go, which `scripts/install-deps compat` installs").success());
        let listener = UnixListener::bind(&socket).unwrap();
        let mut command = Command::new(program);
        command.env("GODEBUG", "x509negativeserial=1");
        let mut process =
            command.arg(socket).current_dir(&cases.directory).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, listener, answers }
    }

    /// Returns what `talk` returns for the connection, and Go's answer.
    fn ask<T>(&mut self, command: &str, talk: impl FnOnce(&mut UnixStream) -> T) -> (T, bool) {
        let (mut stream, _) = self.listener.accept().unwrap();
        stream.write_all(format!("{:5}{command}", command.len()).as_bytes()).unwrap();
        let own = talk(&mut stream);
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        (own, self.answers.next().unwrap().unwrap() == "true")
    }

    /// Whether the handshake succeeded for isopod, and for Go.
    fn shake(&mut self, command: &str, mut connection: Connection) -> (bool, bool) {
        self.ask(command, |stream| connection.complete_io(stream).is_ok() && !connection.is_handshaking())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[derive(Debug)]
struct Later;

impl TimeProvider for Later {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_secs(later())))
    }
}

type Version = &'static SupportedProtocolVersion;

fn client(version: Version, trust: ServerTrust, pair: &CertifiedKey) -> Connection {
    let own: Arc<dyn ResolvesClientCert> = Arc::new(SingleCertAndKey::from(pair.clone()));
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(Later));
    let builder = builder.with_protocol_versions(&[version]).unwrap().dangerous();
    let config = builder.with_custom_certificate_verifier(Arc::new(trust)).with_client_cert_resolver(own);
    ClientConnection::new(Arc::new(config), "web.test".try_into().unwrap()).unwrap().into()
}

/// `None` if the CAs for clients are unusable.
fn server(version: Version, clients: &Clients, pair: &CertifiedKey) -> Option<Connection> {
    let builder = ServerConfig::builder_with_details(provider(), Arc::new(Later));
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    let builder = builder.with_client_cert_verifier(clients.verifier().ok()?);
    let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.clone())));
    Some(ServerConnection::new(Arc::new(config)).unwrap().into())
}

#[test]
fn keys_certificates_and_handshakes_are_accepted_as_by_go() {
    let cases = Cases::make();
    let mut go = Peer::start(&cases);
    let (usual, mut differences) = (cases.pair("p256").unwrap(), Vec::new());
    for (name, roles) in &cases.expected {
        let mut compare = |what: &str, answers: [bool; 2], expected: bool| {
            if answers != [expected; 2] {
                differences.push(format!("{name}, {what}: isopod and Go say {answers:?}, not {expected}"));
            }
        };
        let pair = cases.pair(name).ok();
        compare("loading", [pair.is_some(), go.ask(&format!("load {name}"), |_| ()).1], roles != "unusable");
        let Some(pair) = pair.filter(|_| roles != "unusable") else { continue };
        let ca_pem = cases.read(&format!("{name}.roots"));
        for version in rustls::ALL_VERSIONS.iter().copied() {
            let trust = ServerTrust::new(Roots::from_pem(ca_pem.as_bytes()));
            let (own, _) = go.shake(&format!("server show {name}"), client(version, trust, &usual));
            let presenting = server(version, &Clients::Anonymous, &pair).unwrap();
            let (_, theirs) = go.shake(&format!("client verify {name}"), presenting);
            compare(&format!("a server in {version:?}"), [own, theirs], roles == "both" || roles == "server");

            let verifying = server(version, &Clients::Required { ca_pem: ca_pem.clone() }, &usual);
            let own = verifying.is_some_and(|server| go.shake(&format!("client show {name}"), server).0);
            let presenting = client(version, ServerTrust::unverified(), &pair);
            let (_, theirs) = go.shake(&format!("server verify {name}"), presenting);
            compare(&format!("a client in {version:?}"), [own, theirs], roles == "both" || roles == "client");
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    compare_changed_chains(&cases, &mut go);
}

/// Changes each byte of a chain that has every extension, signs it again, and compares the verdicts.
///
/// The leaf's key is left alone: Go parses some malformed ones, with which no handshake could succeed.
fn compare_changed_chains(cases: &Cases, go: &mut Peer) {
    let read = |name: &str| certificates(&cases.read(&format!("{name}.crt"))).unwrap()[0].to_vec();
    let chain = ["full-root", "full-middle", "full-leaf"].map(read);
    let key = PrivateKey::from_pem(cases.read("ed25519.key").as_bytes()).unwrap();
    let spki = key.public().to_spki();
    let (mut differences, mut accepted) = (Vec::new(), 0);
    for position in 0..chain.len() {
        let mut parts = Reader(&chain[position]).nested(SEQUENCE).unwrap();
        let (body, algorithm) = (parts.whole(SEQUENCE).unwrap(), parts.whole(SEQUENCE).unwrap());
        let key_at = body.windows(spki.len()).position(|part| part == spki).filter(|_| position == 2);
        let is_compared = |at: &usize| key_at.is_none_or(|start| !(start..start + spki.len()).contains(at));
        for (at, mask) in
            (0..body.len()).filter(is_compared).flat_map(|at| [0x01, 0x02, 0x20, 0x80].map(|mask| (at, mask)))
        {
            let (mut body, mut chain) = (body.to_vec(), chain.clone());
            body[at] ^= mask;
            chain[position] =
                der::sequence(&[&body, algorithm, &der::bits(&key.sign(Scheme::Ed25519, &body).unwrap())]);
            let roots = Roots::from_der([chain[0].as_slice()]);
            let verified = roots.verify(&chain[2], &[chain[1].clone().into()], Purpose::Server, later());
            let own = verified.as_ref().is_ok_and(|leaf| leaf.names().covers("web.test"));
            let command = format!("chain {}", chain.each_ref().map(|der| STANDARD.encode(der)).join(" "));
            accepted += usize::from(own);
            if go.ask(&command, |_| ()).1 != own {
                let near = String::from_utf8_lossy(&body[at.saturating_sub(12)..body.len().min(at + 8)]);
                differences.push(format!("{position}, byte {at} ^ {mask} in {near:?}: {:?}", verified.err()));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(accepted > 100, "only {accepted} chains were valid");
}
