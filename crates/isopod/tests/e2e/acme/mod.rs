//! Certificates by ACME, from pebble.

pub(crate) mod pebble;

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Service, busybox, run, run_ok, until};
use pebble::Pebble;
use serde_json::Value;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const EMAIL: &str = "--acme-email=admin@example.com";
pub(crate) const ASKING: &str = "--annotation=kubernetes.io/tls-acme=true";
pub(crate) const SITE: &str = "site.example.com";
pub(crate) const YEAR_SECONDS: u32 = 365 * 86_400;

/// A cluster whose CA, which is not started, has its directory on `port`.
pub(crate) fn cluster_and_ca(port: u16, flags: &[&str]) -> Result<(Cluster, Pebble)> {
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let pebble = Pebble::new(cluster.lan.host()?, cluster.directory.path())?;
    pebble
        .flags(port)
        .iter()
        .map(String::as_str)
        .chain([EMAIL])
        .chain(flags.iter().copied())
        .for_each(|flag| cluster.add_flag(flag));
    cluster.launch()?;
    cluster.wait_ready()?;
    Ok((cluster, pebble))
}

/// The arguments that create an Ingress whose Secret has its name.
pub(crate) fn ingress(name: &str, host: &str) -> String {
    format!("create ingress {name} --class=isopod --rule={host}/*=web:80,tls={name} {ASKING}")
}

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.kubectl(&line.split_whitespace().collect::<Vec<_>>())
}

fn wait_for_event(cluster: &Cluster, text: &str) -> Result<()> {
    until(text, TIMEOUT, || {
        let events = kubectl(cluster, "events --all-namespaces")?;
        ensure!(events.contains(text), "{events}");
        Ok(())
    })
}

/// Also while a short-lived certificate is about to expire, which fails the command.
fn failures(cluster: &Cluster) -> Result<Value> {
    let status = run(&mut cluster.isopod_command(&["status"], &["-o=json", "--timeout-seconds=20"]), None)?;
    Ok(serde_json::from_str::<Value>(&status.out)?["acmeFailures"].take())
}

fn wait_for_another(pebble: &Pebble, address: std::net::Ipv4Addr, old: &str) -> Result<String> {
    until("a new certificate is served", TIMEOUT, || {
        let serial = pebble.serial(SITE, address)?;
        ensure!(serial != old, "it is still {old}");
        Ok(serial)
    })
}

#[test]
fn certificate_is_issued_once_the_ca_is_up_and_renewed_and_other_secrets_stay() -> Result<()> {
    sandbox!();
    let (mut cluster, pebble) = cluster_and_ca(14000, &[])?;
    // The CA calls an agent, not the server that orders.
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let _agent = Agent::join(&cluster, host.clone(), "node-2", &image)?;
    until("the agent joins", TIMEOUT, || {
        kubectl(&cluster, "label node node-2 node-restriction.kubernetes.io/isopod-ingress=true")
    })?;
    let (certificate, key) = (pebble.path("api.crt"), pebble.path("api.key"));
    kubectl(
        &cluster,
        &format!("create secret tls own --cert={} --key={}", certificate.display(), key.display()),
    )?;
    kubectl(&cluster, "create secret generic opaque")?;
    let own = kubectl(&cluster, "get secret own opaque -o=yaml")?;
    kubectl(&cluster, &ingress("own", "own.example.com"))?;
    kubectl(&cluster, &ingress("opaque", "opaque.example.com"))?;
    // The challenge comes before the redirect and the restriction.
    let closed = "--annotation=isopod.io/https-redirect=true --annotation=nginx.ingress.kubernetes.io/allowlist-source-range=192.0.2.1";
    kubectl(&cluster, &format!("{} {closed}", ingress("site", SITE)))?;

    wait_for_event(&cluster, "Failed to order the certificate of Secret site")?;
    until("status has the failure", TIMEOUT, || {
        let status = cluster.isopod(&["status"], &["--timeout-seconds=20"])?;
        ensure!(
            status.contains("certificate of Secret default/site") && status.contains("failed to connect"),
            "{status}"
        );
        Ok(())
    })?;
    kubectl(&cluster, "create namespace neighbour")?;
    kubectl(&cluster, &format!("-n=neighbour {}", ingress("site", SITE)))?;
    until("the agent serves port 80", TIMEOUT, || {
        run_ok(pebble.host.command("curl").args(["-s", &format!("http://{}/", host.address)]))
    })?;

    let ca = pebble.start(host.address, 15)?;
    let first = wait_for_another(&pebble, host.address, "")?;
    wait_for_another(&pebble, cluster.host.address, &first)?;
    assert_eq!(failures(&cluster)?, Value::Null);
    for text in [
        "Secret own is left as it is",
        "Secret opaque is left as it is",
        "the host belongs to another namespace",
    ] {
        wait_for_event(&cluster, text)?;
    }
    assert_eq!(kubectl(&cluster, "get secret own opaque -o=yaml")?, own);
    assert_eq!(kubectl(&cluster, "-n=neighbour get secrets -o=name")?, "");

    // A CA that has lost the account, and a host that leads elsewhere.
    drop(ca);
    let _ca = pebble.start(pebble.host.address, YEAR_SECONDS)?;
    wait_for_event(&cluster, "the CA could not validate site.example.com")?;
    until("status fails for the certificate that was not renewed", TIMEOUT, || {
        let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=20"]), None)?;
        ensure!(!status.ok && status.out.contains("(Secrets default/site): renew them"), "{status:?}");
        Ok(())
    })
}

#[test]
fn failed_order_is_repeated_on_request_and_a_namespace_cannot_order_for_ever() -> Result<()> {
    sandbox!();
    let (cluster, pebble) = cluster_and_ca(14000, &[])?;
    let wrong = pebble.start(pebble.host.address, YEAR_SECONDS)?;
    kubectl(&cluster, &ingress("site", SITE))?;
    let rejected = |old: &Value| {
        until("an order is rejected", TIMEOUT, || {
            let failure = failures(&cluster)?[0].clone();
            ensure!(failure["cause"] == "rejected" && failure != *old, "{failure}");
            Ok(failure)
        })
    };
    let first = rejected(&Value::Null)?;
    kubectl(&cluster, "annotate ingress site isopod.io/acme-retry=1")?;
    // A retry by the clock would be the second in a row.
    assert_eq!(rejected(&first)?["rejections"], 1);
    drop(wrong);

    let _ca = pebble.start(cluster.host.address, YEAR_SECONDS)?;
    kubectl(&cluster, "-n=kube-system delete configmap isopod-acme")?;
    for _ in 0..4 {
        until("a certificate is issued", TIMEOUT, || kubectl(&cluster, "delete secret site"))?;
    }
    let reason = "its hosts were ordered 4 times within an hour";
    wait_for_event(&cluster, reason)?;
    until("status shows the wait", TIMEOUT, || {
        let failures = failures(&cluster)?;
        ensure!(failures[0]["message"] == reason, "{failures}");
        Ok(())
    })?;
    kubectl(&cluster, "annotate --overwrite ingress site isopod.io/acme-retry=2")?;
    until("a fifth certificate is issued", TIMEOUT, || kubectl(&cluster, "get secret site")).map(drop)
}

/// HAProxy in front of pebble adds what this version lacks: renewal information, or else a rate limit.
fn front(pebble: &Pebble, is_limited: bool) -> Result<Service> {
    let pem = [std::fs::read(pebble.path("api.crt"))?, std::fs::read(pebble.path("api.key"))?].concat();
    std::fs::write(pebble.path("front.pem"), pem)?;
    let url = format!("https://{}:14001", pebble.host.address);
    let limit = if is_limited { "/order-plz" } else { "/nothing" };
    let config = format!(
        r#"defaults
  mode http
  timeout client 10s
  timeout server 10s
  timeout connect 10s
listen ca
  bind :14001 ssl crt front.pem
  http-request return content-type application/json string '{{"newNonce":"{url}/nonce-plz","newAccount":"{url}/sign-me-up","newOrder":"{url}/order-plz","renewalInfo":"{url}/renewal"}}' if {{ path /dir }}
  http-request return content-type application/json string '{{"suggestedWindow":{{"start":"2020-01-01T00:00:00Z","end":"2020-01-02T00:00:00Z"}}}}' hdr Retry-After 3600 if {{ path_beg /renewal/ }}
  http-request return status 429 content-type application/problem+json string '{{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many"}}' hdr Retry-After 7200 if {{ path {limit} }}
  server pebble 127.0.0.1:14000 ssl verify none
"#
    );
    std::fs::write(pebble.path("front.cfg"), config)?;
    Service::start(
        pebble.host.command("haproxy").args(["-f", "front.cfg"]).current_dir(pebble.path("")),
        &pebble.path("front.log"),
    )
}

#[test]
fn renewal_information_is_followed_and_retry_after_outlasts_a_restart() -> Result<()> {
    sandbox!();
    let (mut cluster, pebble) = cluster_and_ca(14001, &[])?;
    let (address, restart) = (cluster.host.address, |cluster: &mut Cluster| {
        cluster.terminate()?;
        cluster.launch()?;
        cluster.wait_ready()
    });
    let (_ca, open) = (pebble.start(address, YEAR_SECONDS)?, front(&pebble, false)?);
    kubectl(&cluster, &ingress("site", SITE))?;
    let first = wait_for_another(&pebble, address, "")?;
    // A server asks when it starts, and the CA wants a certificate for a year renewed at once.
    restart(&mut cluster)?;
    let second = wait_for_another(&pebble, address, &first)?;

    drop(open);
    let limited = front(&pebble, true)?;
    restart(&mut cluster)?;
    let failure = until("the rate limit is recorded", TIMEOUT, || {
        let failure = failures(&cluster)?[0].clone();
        ensure!(failure["cause"] == "rateLimited", "{failure}");
        Ok(failure)
    })?;
    let retry_at: jiff::Timestamp = failure["retryAt"].as_str().unwrap_or_default().parse()?;
    assert!(retry_at.duration_since(jiff::Timestamp::now()).as_mins() > 100, "{failure}");

    drop(limited);
    let _open = front(&pebble, false)?;
    restart(&mut cluster)?;
    // Secrets are taken in the order of their names.
    kubectl(&cluster, &ingress("then", "then.example.com"))?;
    until("another certificate is issued", TIMEOUT, || pebble.serial("then.example.com", address))?;
    assert_eq!((pebble.serial(SITE, address)?, &failures(&cluster)?[0]), (second, &failure));
    Ok(())
}
