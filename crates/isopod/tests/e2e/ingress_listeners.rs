//! Where Ingresses are reached: on agents, by IPv6, and through load balancers.

use crate::{BUSYBOX, cluster_with, control_plane, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, Host, busybox, run, run_ok, until};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const LABEL: &str = "node-restriction.kubernetes.io/isopod-ingress";
const AS_AGENT: [&str; 2] = ["--as=system:node:node-2", "--as-group=system:nodes"];

/// Creates a Service with port 80, which leads to a port of a host.
pub(crate) fn service(cluster: &Cluster, name: &str, host: &Host, port: u16, protocol: &str) -> Result<()> {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"ports": [{"port": 80, "protocol": protocol}]}});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}, "addressType": "IPv4",
        "endpoints": [{"addresses": [host.address]}], "ports": [{"name": "", "port": port, "protocol": protocol}]});
    cluster
        .apply(&json!({"apiVersion": "v1", "kind": "List", "items": [service, slice]}).to_string())
        .map(drop)
}

/// Creates the Service `echo`, whose backend on a host responds with the head of the request.
pub(crate) fn echo(cluster: &Cluster, host: &Host) -> Result<()> {
    let listener = host.listen("0.0.0.0:8080")?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).map(|line| line + "\n").collect();
            let length = head.len();
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{head}"
            );
        }
    });
    service(cluster, "echo", host, 8080, "TCP")
}

/// Writes a certificate for `NAME.example.com` and its key, signed by `ca` or by itself, and returns their paths.
pub(crate) fn certificate(cluster: &Cluster, name: &str, ca: Option<&[String; 2]>) -> Result<[String; 2]> {
    let files = ["crt", "key"].map(|end| format!("{}/{name}.{end}", cluster.directory.path().display()));
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split(' '));
    openssl.args([
        "-subj",
        &format!("/CN={name}"),
        "-addext",
        &format!("subjectAltName=DNS:{name}.example.com"),
    ]);
    if let Some([certificate, key]) = ca {
        openssl.args(["-CA", certificate, "-CAkey", key, "-addext", "basicConstraints=CA:FALSE"]);
    }
    run_ok(openssl.args(["-out", &files[0], "-keyout", &files[1]]))?;
    Ok(files)
}

/// Creates a TLS Secret for `NAME.example.com`, and returns the path of its certificate.
pub(crate) fn tls_secret(cluster: &Cluster, name: &str) -> Result<String> {
    let [certificate, key] = certificate(cluster, name, None)?;
    cluster.kubectl(&["create", "secret", "tls", name, "--cert", &certificate, "--key", &key])?;
    Ok(certificate)
}

/// Creates the Service `openssl`, whose backend on a host has a certificate for `through.example.com`. Returns the path
/// of that certificate.
pub(crate) fn tls_server(cluster: &Cluster, host: &Host) -> Result<(String, Child)> {
    let [certificate, key] = certificate(cluster, "through", None)?;
    service(cluster, "openssl", host, 8443, "TCP")?;
    let mut server = host.command("openssl");
    server.args(["s_server", "-www", "-accept", "8443", "-cert", &certificate, "-key", &key]);
    Ok((certificate, server.stdout(Stdio::null()).spawn()?))
}

/// Runs curl on `from`, connecting to the IP `to`, until the response or the error has a text.
pub(crate) fn curl(from: &Host, to: impl std::fmt::Display, wanted: &str, arguments: &[&str]) -> Result<()> {
    until(&format!("{arguments:?} at {to} gives {wanted:?}"), MINUTE, || {
        let mut curl = from.command("curl");
        curl.args(["-sSi", "--noproxy", "*", "--max-time", "3", "--connect-to", &format!("::{to}:")]);
        let finished = run(curl.args(arguments), None)?;
        let has = |text: &str| text.to_lowercase().contains(&wanted.to_lowercase());
        ensure!(has(&finished.out) || has(&finished.err), "{finished:?}");
        Ok(())
    })
}

/// Starts the agent `node-2` on a host.
pub(crate) fn join(cluster: &Cluster, host: &Host) -> Result<Agent> {
    Agent::join(cluster, host.clone(), "node-2", &busybox(BUSYBOX)?.write(cluster.directory.path())?)
}

/// Whether `node-2` is allowed a request, given as for `kubectl auth can-i`.
pub(crate) fn agent_may(cluster: &Cluster, request: &str) -> Result<bool> {
    let words: Vec<&str> = ["auth", "can-i"].into_iter().chain(request.split(' ')).chain(AS_AGENT).collect();
    let answer = cluster.kubectl_try(&words)?;
    ensure!(answer.out.starts_with("yes") || answer.out.starts_with("no"), "{answer:?}");
    Ok(answer.out.starts_with("yes"))
}

fn has_addresses(cluster: &Cluster, wanted: &[String]) -> Result<()> {
    until("the Ingress has its addresses", MINUTE, || {
        let path = "jsonpath={.status.loadBalancer.ingress[*].ip}";
        let found = cluster.kubectl(&["get", "ingress/web", "-o", path])?;
        let is_listed = |address: &String| found.split(' ').any(|found| found == address);
        ensure!(found.split_whitespace().count() == wanted.len() && wanted.iter().all(is_listed), "{found}");
        Ok(())
    })
}

#[test]
fn a_labelled_agent_serves_dual_stack_ingresses() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&[
        "--cluster-cidr=10.42.0.0/16,fd42::/48",
        "--service-cluster-ip-range=10.43.0.0/16,fd43::/108",
    ])?;
    let (worker, outside) = (cluster.lan.host()?, cluster.lan.host()?);
    let _agent = join(&cluster, &worker)?;
    echo(&cluster, &outside)?;
    let ca = tls_secret(&cluster, "web")?;
    tls_secret(&cluster, "unused")?;
    cluster.kubectl(&["create", "secret", "generic", "users", "--from-literal=auth=ada:{PLAIN}secret"])?;
    // As an earlier release left it: with one family.
    let old = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "ingress-443", "namespace": "kube-system",
            "labels": {"app.kubernetes.io/managed-by": "isopod-ingress"}},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"name": "http", "port": 443}]}});
    cluster.apply(&old.to_string())?;
    let auth = ["auth-type=basic", "auth-secret=users"]
        .map(|it| format!("--annotation=nginx.ingress.kubernetes.io/{it}"));
    let rule = "--rule=web.example.com/*=echo:80,tls=web";
    cluster.kubectl(&["create", "ingress", "web", "--class=isopod", rule, &auth[0], &auth[1]])?;
    let addresses = |host: &Host| [host.address.to_string(), host.ipv6.to_string()];
    let serves = |host: &Host| {
        let request = ["--cacert", &ca, "-u", "ada:secret", "https://web.example.com/"];
        curl(&outside, host.address, &format!("x-real-ip: {}\n", outside.address), &request)?;
        curl(&outside, format!("[{}]", host.ipv6), &format!("x-real-ip: {}\n", outside.ipv6), &request)
    };
    has_addresses(&cluster, &addresses(&cluster.host))?;
    serves(&cluster.host)?;

    let needed = ["watch secrets/web", "watch secrets/users", "list ingresses"];
    let choose = format!("{LABEL}=true");
    until("the agent registers", MINUTE, || cluster.kubectl(&["get", "node/node-2"]))?;
    let own = cluster.kubectl_try(&[&["label", "node/node-2", &choose][..], &AS_AGENT].concat())?;
    ensure!(own.err.contains("is not allowed to modify labels"), "{own:?}");
    for request in needed {
        ensure!(!agent_may(&cluster, request)?, "{request}");
    }

    cluster.kubectl(&["label", "node/node-2", &choose])?;
    has_addresses(&cluster, &[addresses(&cluster.host), addresses(&worker)].concat())?;
    serves(&worker)?;
    for request in
        ["get secrets/unused", "list secrets", "update secrets/web", "create endpointslices -n=kube-system"]
    {
        ensure!(!agent_may(&cluster, request)?, "{request}");
    }
    // The agent follows a new Ingress to its Secret.
    let later = tls_secret(&cluster, "later")?;
    cluster.kubectl(&["create", "ingress", "later", "--rule=later.example.com/*=echo:80,tls=later"])?;
    curl(&outside, worker.address, "host: later", &["--cacert", &later, "https://later.example.com/"])?;

    cluster.kubectl(&["label", "node/node-2", &format!("{LABEL}-")])?;
    has_addresses(&cluster, &addresses(&cluster.host))?;
    until("the agent stops listening", MINUTE, || {
        let sockets = run_ok(worker.command("ss").arg("-ltn"))?;
        ensure!(!sockets.contains(":20443"), "{sockets}");
        Ok(())
    })?;
    for request in needed {
        ensure!(!agent_may(&cluster, request)?, "{request}");
    }

    // An administrator can go back to one family.
    for service in ["service/ingress-80", "service/ingress-443"] {
        cluster.kubectl(&[
            "patch",
            "-n=kube-system",
            service,
            "-p",
            r#"{"spec":{"ipFamilyPolicy":"SingleStack"}}"#,
        ])?;
    }
    has_addresses(&cluster, &[cluster.host.address.to_string()])
}

#[test]
fn an_agent_serves_ingresses_for_a_server_without_a_node() -> Result<()> {
    sandbox!();
    let mut cluster = control_plane()?;
    let (worker, outside) = (cluster.lan.host()?, cluster.lan.host()?);
    let _agent = join(&cluster, &worker)?;
    echo(&cluster, &outside)?;
    cluster.kubectl(&["create", "ingress", "web", "--class=isopod", "--rule=web.example.com/*=echo:80"])?;
    let classes = cluster.kubectl(&["get", "ingressclasses", "-o=name"])?;
    ensure!(classes.is_empty(), "{classes}");
    until("the agent is labelled", MINUTE, || {
        cluster.kubectl(&["label", "node/node-2", &format!("{LABEL}=true")])
    })?;
    has_addresses(&cluster, &[worker.address.to_string()])?;
    curl(&outside, worker.address, "host: web.example.com", &["http://web.example.com/"])
}

#[test]
fn only_trusted_proxies_report_client_addresses() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(crate::binary(), &Default::default())?;
    let (balancer, office, outside) = (cluster.lan.host()?, cluster.lan.host()?, cluster.lan.host()?);
    cluster.add_flag(&format!("--ingress-trusted-proxies={}", balancer.address));
    cluster.add_flag("--ingress-proxy-protocol");
    cluster.launch()?;
    cluster.wait_ready()?;
    let node = cluster.host.address;
    let configuration = format!(
        "defaults\n  mode tcp\n  timeout client 9s\n  timeout server 9s\n  timeout connect 9s\n\
         listen v1\n  bind :80\n  server node {node}:80 send-proxy\n\
         listen v2\n  bind :443\n  server node {node}:443 send-proxy-v2 proxy-v2-options crc32c\n"
    );
    let file = cluster.directory.path().join("haproxy.cfg");
    std::fs::write(&file, configuration)?;
    let mut haproxy = balancer.command("/usr/sbin/haproxy").args(["-db", "-f"]).arg(&file).spawn()?;
    echo(&cluster, &outside)?;
    let ca = tls_secret(&cluster, "web")?;
    let allowed =
        format!("--annotation=nginx.ingress.kubernetes.io/allowlist-source-range={}", office.address);
    cluster.kubectl(&[
        "create",
        "ingress",
        "web",
        "--class=isopod",
        "--rule=web.example.com/*=echo:80,tls=web",
        &allowed,
    ])?;
    cluster.kubectl(&["create", "ingress", "open", "--class=isopod", "--rule=open.example.com/*=echo:80"])?;

    let (open, web) = ("http://open.example.com/", "https://web.example.com/");
    let is = |host: &Host| format!("x-real-ip: {}\n", host.address);
    let claim = format!("x-forwarded-for: {}", office.address);
    curl(&office, balancer.address, &is(&office), &["--cacert", &ca, web])?;
    for way in [balancer.address, node] {
        curl(&outside, way, &is(&outside), &["-H", &claim, open])?;
        curl(&outside, way, "address is not allowed", &["--cacert", &ca, "-H", &claim, web])?;
    }
    // The header is required of the load balancer, and not understood from anybody else.
    curl(&outside, node, "HTTP/1.1 400", &["--haproxy-protocol", open])?;
    curl(&balancer, node, "Connection reset", &[open])?;
    // A trusted address in the header is a proxy whose X-Forwarded-For counts.
    curl(&balancer, node, &is(&office), &["--haproxy-protocol", "-H", &claim, open])?;

    // Source ranges also apply where TLS is passed through.
    let (through, mut server) = tls_server(&cluster, &outside)?;
    let passthrough = "--annotation=nginx.ingress.kubernetes.io/ssl-passthrough=true";
    let rule = "--rule=through.example.com/*=openssl:80";
    cluster.kubectl(&["create", "ingress", "through", "--class=isopod", rule, passthrough, &allowed])?;
    let request = ["--cacert", &through, "https://through.example.com/"];
    curl(&office, balancer.address, "s_server", &request)?;
    curl(&outside, balancer.address, "curl: (35)", &request)?;
    server.kill()?;
    haproxy.kill()?;
    Ok(())
}
