//! Flags that only a real server process shows: TLS settings, the shutdown delay, the audit webhook and an external
//! cloud provider.

use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_client::{Clock, SystemClock};
use isopod_pki::tls::{Clients, ServingCertificate, server_config};
use isopod_pki::{Identity, Leaf};
use isopod_testkit::{Cluster, ClusterOptions, eventually, run, run_ok};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The ports of the API server and the kubelet.
const PORTS: [u16; 2] = [6443, 10250];

fn options(flags: &[&str]) -> ClusterOptions {
    ClusterOptions { flags: flags.iter().map(ToString::to_string).collect() }
}

/// The response headers that curl gets with these TLS arguments; `None` if the handshake fails.
fn headers(cluster: &Cluster, port: u16, tls: &[&str]) -> Option<String> {
    let mut curl = cluster.host.command("curl");
    curl.args(["--silent", "--insecure", "--include", "--noproxy", "*", "--max-time", "30"]).args(tls);
    let finished = run(curl.arg(format!("https://127.0.0.1:{port}/healthz")), None).ok()?;
    finished.ok.then_some(finished.out)
}

#[test]
fn tls_flags_restrict_the_api_server_and_the_kubelet() -> Result<()> {
    sandbox!();
    let flags = [
        "--tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        "--strict-transport-security-directives=max-age=60,preload",
    ];
    let mut cluster = Cluster::start(binary(), &options(&flags))?;
    let listed = ["--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-CHACHA20-POLY1305"];
    let unlisted = ["--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES128-GCM-SHA256"];
    for port in PORTS {
        eventually("the listed suite is served", MINUTE, || headers(&cluster, port, &listed).is_some())?;
        ensure!(headers(&cluster, port, &unlisted).is_none(), "port {port} serves an unlisted suite");
    }
    let response = headers(&cluster, PORTS[0], &[]).context("no response")?;
    ensure!(response.contains("strict-transport-security: max-age=60; preload"), "{response}");
    cluster.terminate()?;
    cluster.add_flag("--tls-min-version=VersionTLS13");
    cluster.launch()?;
    for port in PORTS {
        eventually("TLS 1.3 is served", MINUTE, || headers(&cluster, port, &["--tlsv1.3"]).is_some())?;
        ensure!(headers(&cluster, port, &listed).is_none(), "port {port} serves TLS 1.2");
    }
    Ok(())
}

#[test]
fn a_stopping_server_is_unready_but_serves_until_a_second_signal() -> Result<()> {
    sandbox!();
    let mut cluster =
        Cluster::start(binary(), &options(&["--disable-agent", "--shutdown-delay-duration=1h"]))?;
    // A server that is still starting stops at once.
    eventually("the controllers run", MINUTE, || {
        cluster.kubectl(&["get", "serviceaccount", "default"]).is_ok()
    })?;
    run_ok(Command::new("kill").arg(cluster.pid()?.to_string()))?;
    eventually("readiness fails", MINUTE, || cluster.kubectl(&["get", "--raw", "/readyz"]).is_err())?;
    ensure!(cluster.kubectl(&["get", "--raw", "/livez"])? == "ok");
    cluster.kubectl(&["create", "configmap", "while-stopping"])?;
    cluster.terminate()
}

/// Answers one POST, and passes on its body.
fn receive(stream: TcpStream, tls: &Arc<rustls::ServerConfig>, bodies: &SyncSender<Value>) -> Result<()> {
    let mut stream =
        BufReader::new(rustls::StreamOwned::new(rustls::ServerConnection::new(tls.clone())?, stream));
    let mut length = 0;
    for line in stream.by_ref().lines() {
        let line = line?.to_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    bodies.send(serde_json::from_slice(&body)?)?;
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    Ok(stream.get_mut().flush()?)
}

/// Starts an HTTPS server, and returns the JSON bodies that it receives.
fn audit_backend(listener: TcpListener) -> Result<Receiver<Value>> {
    let identity = Identity::server("audit", ["audit".to_owned()], []);
    let leaf = Leaf::self_signed(&identity, MINUTE * 60, SystemClock.now())?;
    let tls = server_config(ServingCertificate::new(&leaf)?, &Clients::Anonymous, &["http/1.1"])?;
    let (bodies, received) = sync_channel(1000);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The API server retries a failed request.
            let _ = receive(stream, &tls, &bodies);
        }
    });
    Ok(received)
}

#[test]
fn the_audit_webhook_gets_the_waiting_events_at_shutdown() -> Result<()> {
    sandbox!();
    let mut cluster =
        Cluster::prepare(binary(), &options(&["--disable-agent", "--audit-webhook-batch-max-wait=1h"]))?;
    let listener = cluster.host.listen("127.0.0.1:0")?;
    let server = format!("{{server: 'https://{}/', insecure-skip-tls-verify: true}}", listener.local_addr()?);
    let batches = audit_backend(listener)?;
    let kubeconfig = cluster.directory.path().join("audit.kubeconfig");
    let context = "current-context: c\ncontexts: [{name: c, context: {cluster: a}}]";
    std::fs::write(&kubeconfig, format!("{context}\nclusters: [{{name: a, cluster: {server}}}]\n"))?;
    cluster.add_flag(&format!("--audit-webhook-config-file={}", kubeconfig.display()));
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["create", "configmap", "audited"])?;
    cluster.terminate()?;
    let is_created = |event: &Value| event["verb"] == "create" && event["objectRef"]["name"] == "audited";
    let is_sent =
        batches.try_iter().any(|list| list["items"].as_array().into_iter().flatten().any(is_created));
    ensure!(is_sent, "{}", cluster.log_tail());
    Ok(())
}

#[test]
fn an_external_cloud_provider_has_to_initialize_the_node() -> Result<()> {
    sandbox!();
    let cluster =
        Cluster::start(binary(), &options(&["--cloud-provider=external", "--provider-id=test://1"]))?;
    let node = cluster.kubectl(&[
        "get",
        "node",
        "node-1",
        "-o",
        "jsonpath={.spec.providerID} {.spec.taints[*].key}",
    ])?;
    ensure!(
        node.starts_with("test://1 ") && node.contains("node.cloudprovider.kubernetes.io/uninitialized"),
        "{node}"
    );
    Ok(())
}
