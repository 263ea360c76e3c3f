//! The Gateway API's routes for TCP, UDP and TLS, and client certificates, with real clients.

use crate::ingress_listeners::{
    LABEL, agent_may, certificate, curl, echo, join, service, tls_secret, tls_server,
};
use crate::{cluster, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, Host, eventually, run_ok, shared, until};
use std::io::Write;
use std::net::UdpSocket;
use std::process::Stdio;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const OBJECTS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: streams}
spec:
  gatewayClassName: isopod
  listeners:
  - {name: tcp, port: 5353, protocol: TCP, allowedRoutes: {namespaces: {from: All}}}
  - {name: udp, port: 5353, protocol: UDP, allowedRoutes: {namespaces: {from: All}}}
  - {name: game, port: 7000, protocol: UDP}
  - {name: through, port: 443, protocol: TLS, hostname: through.example.com, tls: {mode: Passthrough}}
  - {name: ends, port: 443, protocol: TLS, hostname: ends.example.com, tls: {mode: Terminate, certificateRefs: [{name: ends}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: dns, namespace: kube-system}
spec:
  parentRefs: [{name: streams, namespace: default, sectionName: tcp}]
  rules: [{backendRefs: [{name: kube-dns, port: 53}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: dns, namespace: kube-system}
spec:
  parentRefs: [{name: streams, namespace: default, sectionName: udp}]
  rules: [{backendRefs: [{name: kube-dns, port: 53}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: game}
spec:
  parentRefs: [{name: streams, sectionName: game}]
  rules: [{backendRefs: [{name: game, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: through}
spec:
  parentRefs: [{name: streams, sectionName: through}]
  hostnames: [through.example.com]
  rules: [{backendRefs: [{name: openssl, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: ends}
spec:
  parentRefs: [{name: streams, sectionName: ends}]
  hostnames: [ends.example.com]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: staff}
spec:
  gatewayClassName: isopod
  tls: {frontend: {default: {validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: clients}]}}}}
  listeners: [{name: https, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: web}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: staff}
spec:
  parentRefs: [{name: staff}]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
";

/// A labelled agent reads a Secret that a Gateway names in another namespace only with a ReferenceGrant.
fn an_agent_needs_a_grant(cluster: &Cluster) -> Result<()> {
    let far = r#"[{"op": "add", "path": "/spec/listeners/0/tls/certificateRefs/-",
        "value": {"name": "far", "namespace": "kube-public"}}]"#;
    cluster.kubectl(&["patch", "gateway/staff", "--type=json", "-p", far])?;
    let may = |name: &str| agent_may(cluster, &format!("watch secrets/{name} -n=kube-public"));
    ensure!(!may("far")?);
    let from =
        serde_json::json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "namespace": "default"});
    let grant = serde_json::json!({"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "ReferenceGrant",
        "metadata": {"name": "all", "namespace": "kube-public"},
        "spec": {"from": [from], "to": [{"group": "", "kind": "Secret"}]}});
    cluster.apply(&grant.to_string())?;
    eventually("the grant applies", MINUTE, || may("far").is_ok_and(|may| may))?;
    ensure!(!may("unnamed")?);
    Ok(())
}

/// A client that keeps its port reaches the Service's new endpoint, although the old one still answers.
fn a_udp_flow_follows_its_service(cluster: &Cluster, outside: &Host) -> Result<()> {
    let client = outside.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    client.connect((cluster.host.address, 7000))?;
    client.set_read_timeout(Some(Duration::from_millis(200)))?;
    for port in [7001_u16, 7002] {
        let server = outside.enter(|| Ok(UdpSocket::bind(("0.0.0.0", port))?))?;
        std::thread::spawn(move || {
            while let Ok((_, peer)) = server.recv_from(&mut [0]) {
                let _ = server.send_to(&port.to_be_bytes(), peer);
            }
        });
        service(cluster, "game", outside, port, "UDP")?;
        until(&format!("port {port} answers"), MINUTE, || {
            let mut answer = [0; 2];
            client.send(b"?")?;
            client.recv(&mut answer)?;
            ensure!(answer == port.to_be_bytes(), "{answer:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn gateways_route_tcp_udp_and_tls_and_verify_client_certificates() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let (outside, node) = (cluster.lan.host()?, cluster.host.address);
    let worker = cluster.lan.host()?;
    let _agent = join(&cluster, &worker)?;
    let definitions = shared("manifests")?.join("gateway-api");
    cluster.kubectl(&["apply", "--server-side", "-f", &definitions.to_string_lossy()])?;
    echo(&cluster, &outside)?;
    let (through, mut server) = tls_server(&cluster, &outside)?;
    let (web, ends) = (tls_secret(&cluster, "web")?, tls_secret(&cluster, "ends")?);
    let (ca, other_ca) = (certificate(&cluster, "ca", None)?, certificate(&cluster, "other-ca", None)?);
    let trust = |[certificate, _]: &[String; 2]| {
        let config_map = serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "clients"},
            "data": {"ca.crt": std::fs::read_to_string(certificate)?}});
        cluster.apply(&config_map.to_string())
    };
    trust(&ca)?;
    until("the objects are accepted", MINUTE, || cluster.apply(OBJECTS))?;
    cluster.kubectl(&[
        "create",
        "ingress",
        "web",
        "--class=isopod",
        "--rule=web.example.com/*=echo:80,tls=web",
    ])?;
    until("the agent is labelled", MINUTE, || {
        cluster.kubectl(&["label", "node/node-2", &format!("{LABEL}=true")])
    })?;

    for (node, transport) in
        [(node, "+notcp"), (node, "+tcp"), (worker.address, "+notcp"), (worker.address, "+tcp")]
    {
        until(&format!("dig {transport} gets an answer"), MINUTE, || {
            let mut dig = outside.command("dig");
            dig.args(["+short", "+time=1", "+tries=1", "-p", "5353", transport, &format!("@{node}")]);
            let answer = run_ok(dig.arg("kubernetes.default.svc.cluster.local"))?;
            ensure!(answer.trim() == "10.43.0.1", "{answer}");
            Ok(())
        })?;
    }
    a_udp_flow_follows_its_service(&cluster, &outside)?;

    // Port 443 serves three names in three ways, each with its own certificate.
    curl(&outside, node, "s_server", &["--cacert", &through, "https://through.example.com/"])?;
    curl(&outside, node, "\nHost: ends.example.com", &["--cacert", &ends, "https://ends.example.com/"])?;
    curl(&outside, node, "x-forwarded-proto: https", &["--cacert", &web, "https://web.example.com/"])?;

    let ada = certificate(&cluster, "ada", Some(&ca))?;
    let eve = certificate(&cluster, "eve", Some(&other_ca))?;
    let staff = |client: Option<&[String; 2]>, wanted| {
        let mut arguments = vec!["--tls-max", "1.2", "--cacert", &web, "https://web.example.com:8443/"];
        arguments
            .extend(client.into_iter().flat_map(|[certificate, key]| ["--cert", certificate, "--key", key]));
        curl(&outside, node, wanted, &arguments)
    };
    let served = "x-forwarded-port: 8443";
    staff(Some(&ada), served)?;
    curl(
        &outside,
        worker.address,
        served,
        &["--cacert", &web, "--cert", &ada[0], "--key", &ada[1], "https://web.example.com:8443/"],
    )?;
    staff(Some(&eve), "unknown ca")?;
    staff(None, "certificate required")?;
    // A connection does not outlive the CA that admitted it, even if it is never idle.
    let mut kept = outside.command("openssl");
    kept.args(["s_client", "-quiet", "-connect", &format!("{node}:8443"), "-cert", &ada[0], "-key", &ada[1]]);
    let answers = cluster.directory.path().join("answers");
    let mut kept =
        kept.stdin(Stdio::piped()).stdout(std::fs::File::create(&answers)?).stderr(Stdio::null()).spawn()?;
    let mut requests = kept.stdin.take().context("no standard input")?;
    let mut request = || requests.write_all(b"GET / HTTP/1.1\r\nhost: web.example.com\r\n\r\n");
    request()?;
    eventually("it is served", MINUTE, || {
        std::fs::read_to_string(&answers).is_ok_and(|text| text.to_lowercase().contains(served))
    })?;
    ensure!(kept.try_wait()?.is_none(), "the connection was not kept");
    trust(&other_ca)?;
    eventually("it is closed", MINUTE, || request().is_err())?;
    staff(Some(&eve), served)?;
    staff(Some(&ada), "unknown ca")?;
    let fallback =
        r#"{"spec":{"tls":{"frontend":{"default":{"validation":{"mode":"AllowInsecureFallback"}}}}}}"#;
    cluster.kubectl(&["patch", "gateway/staff", "--type=merge", "-p", fallback])?;
    staff(Some(&ada), served)?;
    staff(None, served)?;
    server.kill()?;
    an_agent_needs_a_grant(&cluster)
}
