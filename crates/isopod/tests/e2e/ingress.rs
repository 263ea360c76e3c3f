//! Ingresses created with kubectl and reached from outside the cluster.

use crate::{BUSYBOX, cluster, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, Host, run_ok, until};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Asks from another machine, where names of example.com lead to the node, until the answer has a text.
pub(crate) fn answers(cluster: &Cluster, from: &Host, wanted: &str, arguments: &[&str]) -> Result<()> {
    let to = |port| format!("*:{port}:{}", cluster.host.address);
    let certificate = cluster.directory.path().join("web.crt");
    until(&format!("{arguments:?} answers"), MINUTE, || {
        let mut curl = from.command("curl");
        curl.args(["-si", "--max-time", "3", "--resolve", &to(80), "--resolve", &to(443), "--cacert"]);
        let answer = run_ok(curl.arg(&certificate).args(arguments))?;
        ensure!(answer.to_lowercase().contains(&wanted.to_lowercase()), "{answer}");
        Ok(())
    })
}

/// A cluster that serves an Ingress with TLS, and a host outside of it.
pub(crate) fn serve_ingress() -> Result<(Cluster, Host)> {
    let mut cluster = cluster()?;
    let outside = cluster.lan.host()?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let file = |name: &str| cluster.directory.path().join(name).to_string_lossy().into_owned();
    let (certificate, key) = (file("web.crt"), file("web.key"));
    let names = "subjectAltName=DNS:web.example.com,DNS:gate.example.com";
    run_ok(
        Command::new("openssl").args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]).args([
            "-subj",
            "/CN=web",
            "-addext",
            names,
            "-keyout",
            &key,
            "-out",
            &certificate,
        ]),
    )?;
    cluster.kubectl(&["create", "secret", "tls", "web", "--cert", &certificate, "--key", &key])?;
    cluster.kubectl(&["create", "ingress", "web", "--rule=web.example.com/*=echo:http,tls=web"])?;

    let address = cluster.host.address.to_string();
    let wanted = format!("--for=jsonpath={{.status.loadBalancer.ingress[0].ip}}={address}");
    cluster.kubectl(&["wait", "ingress/web", &wanted, "--timeout=60s"])?;
    let class = cluster.kubectl(&["get", "ingress", "web", "-o", "jsonpath={.spec.ingressClassName}"])?;
    ensure!(class == "isopod", "the class is the default one: {class}");
    until("the port's Service has Endpoints", MINUTE, || {
        let port = cluster.kubectl(&[
            "-n=kube-system",
            "get",
            "endpoints",
            "ingress-80",
            "-o=jsonpath={.subsets[0].ports[0].name}",
        ])?;
        ensure!(port == "http", "{port}");
        Ok(())
    })?;
    answers(&cluster, &outside, "echo-", &["http://web.example.com/"])?;
    answers(&cluster, &outside, "echo-", &["https://web.example.com/"])?;
    answers(&cluster, &outside, "HTTP/1.1 404", &["http://other.example.com/"])?;

    Ok((cluster, outside))
}

#[test]
fn an_ingress_with_tls_reaches_pods() -> Result<()> {
    sandbox!();
    let (cluster, _) = serve_ingress()?;
    delete_and_release_ports(&cluster, &["ingress/web"])
}

/// The proxy connects as the node, which the pod's own packet filter always admits.
#[test]
fn an_ingress_obeys_network_policies_across_namespaces() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let outside = cluster.lan.host()?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    cluster.kubectl(&["create", "namespace", "tenant"])?;
    cluster.kubectl(&["create", "ingress", "own", "--class=isopod", "--rule=own.test/*=echo:80"])?;
    let ip = cluster.kubectl(&["get", "service", "echo", "-o", "jsonpath={.spec.clusterIP}"])?;
    for (name, target) in [("name", "echo.default.svc"), ("ip", ip.as_str())] {
        let rule = format!("--rule={name}.test/*={name}:80");
        cluster.kubectl(&[
            "-n",
            "tenant",
            "create",
            "service",
            "externalname",
            name,
            "--external-name",
            target,
        ])?;
        cluster.kubectl(&["-n", "tenant", "create", "ingress", name, "--class=isopod", &rule])?;
    }
    let tenant_gets = |wanted: &str| {
        ["http://name.test/", "http://ip.test/"]
            .into_iter()
            .try_for_each(|url| answers(&cluster, &outside, wanted, &[url]))
    };
    let allow = |rules: Value| {
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "echo"}, "spec": {"podSelector": {}, "ingress": rules}});
        cluster.apply(&policy.to_string())
    };
    tenant_gets("echo-")?;
    allow(json!([]))?;
    tenant_gets("HTTP/1.1 503")?;
    answers(&cluster, &outside, "echo-", &["http://own.test/"])?;
    allow(
        json!([{"from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "tenant"}}}]}]),
    )?;
    tenant_gets("echo-")
}

/// Nothing is left when nobody needs it.
pub(crate) fn delete_and_release_ports(cluster: &Cluster, objects: &[&str]) -> Result<()> {
    cluster.kubectl(&[&["delete"], objects].concat())?;
    until("the ports are let go", MINUTE, || {
        let services = cluster.kubectl(&["get", "services", "-n", "kube-system", "-o", "name"])?;
        ensure!(!services.contains("ingress-"), "{services}");
        Ok(())
    })
}

/// Without a packet filter; and what is left when it is switched off.
#[test]
fn ingress_works_in_userspace_mode_and_can_be_disabled() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--proxy-mode=userspace"])?;
    let outside = cluster.lan.host()?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    cluster.kubectl(&["create", "ingress", "web", "--class=isopod", "--rule=web.example.com/*=echo:80"])?;
    until("the Ingress answers", MINUTE, || {
        let url = format!("http://{}/", cluster.host.address);
        let answer = run_ok(outside.command("curl").args([
            "-sf",
            "--max-time",
            "3",
            "-H",
            "host: web.example.com",
            &url,
        ]))?;
        ensure!(answer.starts_with("echo-"), "{answer}");
        Ok(())
    })?;
    // Who brings another controller switches this one off, and its class is gone.
    cluster.terminate()?;
    cluster.add_flag("--ingress=false");
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the class and the Service are gone", MINUTE, || {
        let left = cluster.kubectl(&["get", "ingressclasses,services", "-A", "-o", "name"])?;
        ensure!(!left.contains("ingressclass") && !left.contains("service/ingress-"), "{left}");
        Ok(())
    })
}

#[test]
fn an_ingress_with_access_annotations_is_not_served_to_everyone() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let (office, outside) = (cluster.lan.host()?, cluster.lan.host()?);
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["create", "secret", "generic", "users", "--from-literal=auth=ada:{PLAIN}secret"])?;
    cluster.kubectl(&["create", "ingress", "open", "--class=isopod", "--default-backend=echo:80"])?;
    cluster.kubectl(&[
        "create",
        "ingress",
        "admin",
        "--class=isopod",
        "--rule=admin.example.com/*=echo:80",
    ])?;
    let annotate = |annotation: &str| {
        cluster.kubectl(&["annotate", "ingress/admin", &format!("nginx.ingress.kubernetes.io/{annotation}")])
    };
    annotate("auth-type=basic")?;
    annotate("auth-secret=users")?;
    annotate(&format!("whitelist-source-range={}/32", office.address))?;
    let (url, login) = ("http://admin.example.com/", ["-u", "ada:secret", "http://admin.example.com/"]);
    answers(&cluster, &office, "echo-", &login)?;
    answers(&cluster, &office, "HTTP/1.1 401", &[url])?;
    answers(&cluster, &outside, "address is not allowed", &login)?;

    annotate("enable-modsecurity=true")?;
    answers(&cluster, &office, "HTTP/1.1 403", &login)?;
    until("the Ingress has a Warning event", MINUTE, || {
        let events = cluster.kubectl(&["events", "--for=ingress/admin", "--types=Warning"])?;
        ensure!(events.contains("AccessDenied") && events.contains("enable-modsecurity"), "{events}");
        Ok(())
    })
}

#[test]
fn the_api_server_and_the_ingress_accept_raw_characters_in_a_query() -> Result<()> {
    sandbox!();
    let (cluster, outside) = serve_ingress()?;
    for scheme in ["http", "https"] {
        answers(
            &cluster,
            &outside,
            "echo-",
            &["-g", &format!("{scheme}://web.example.com/?query=up{{job=\"a\"}}>1")],
        )?;
    }
    cluster.kubectl(&["label", "namespace", "default", "size=2"])?;
    let list = cluster.kubectl(&["get", "--raw", "/api/v1/namespaces?labelSelector=size>1"])?;
    ensure!(list.contains(r#""name":"default""#) && !list.contains("kube-system"), "{list}");
    Ok(())
}
