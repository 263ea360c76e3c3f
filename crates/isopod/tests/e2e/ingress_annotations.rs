//! Ingresses of the class `nginx` with ingress-nginx's annotations, reached with curl from outside the cluster.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, Host, run_ok, until};
use serde_json::{Map, json};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const PREFIX: &str = "nginx.ingress.kubernetes.io";
/// Responds with the pod's name, the request's URI and its header `X-User`.
const ECHO: &str = "/cgi-bin/echo";

struct Site {
    cluster: Cluster,
    outside: Host,
}

impl Site {
    /// Creates or updates an Ingress with one rule, `HOST PATH SERVICE:PORT`.
    fn ingress(&self, name: &str, rule: &str, annotations: &[(&str, &str)]) -> Result<()> {
        let [host, path, service, port] = rule.split([' ', ':']).collect::<Vec<_>>()[..] else {
            anyhow::bail!("invalid rule {rule}");
        };
        let annotations: Map<_, _> =
            annotations.iter().map(|(name, value)| (format!("{PREFIX}/{name}"), json!(value))).collect();
        let backend = json!({"service": {"name": service, "port": {"number": port.parse::<u16>()?}}});
        let paths = json!([{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]);
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"ingressClassName": "nginx", "rules": [{"host": host, "http": {"paths": paths}}]}});
        self.cluster.apply(&ingress.to_string())?;
        Ok(())
    }

    /// The response with its headers, in lower case.
    fn get(&self, arguments: &[&str]) -> Result<String> {
        let to = |port| format!("*:{port}:{}", self.cluster.host.address);
        let mut curl = self.outside.command("curl");
        curl.args(["-sik", "--max-time", "10", "--resolve", &to(80), "--resolve", &to(443)]);
        Ok(run_ok(curl.args(arguments))?.to_lowercase())
    }

    /// Repeats a request until the response has a text.
    fn expect(&self, wanted: &str, arguments: &[&str]) -> Result<String> {
        until(&format!("{arguments:?} gives {wanted:?}"), MINUTE, || {
            let response = self.get(arguments)?;
            ensure!(response.contains(wanted), "{response}");
            Ok(response)
        })
    }
}

#[test]
fn the_annotations_of_ingress_nginx_take_effect() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let outside = cluster.lan.host()?;
    cluster.apply(&include_str!("manifests/annotations.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["wait", "pod/blue", "pod/green", "--for=condition=Ready", "--timeout=60s"])?;
    let site = Site { cluster, outside };
    rewrites_and_redirects(&site)?;
    external_authentication(&site)?;
    limits_and_cors(&site)?;
    affinity_and_canaries(&site)?;
    other_backends(&site)
}

fn rewrites_and_redirects(site: &Site) -> Result<()> {
    let annotations =
        [("rewrite-target", "/cgi-bin/$2"), ("app-root", "/app/echo"), ("proxy-buffer-size", "8k")];
    site.ingress("app", "app.test /app(/|$)(.*) blue:80", &annotations)?;
    site.expect("blue uri=/cgi-bin/echo?q=1 ", &["http://app.test/APP/echo?q=1"])?;
    site.expect("location: http://app.test/app/echo\r", &["http://app.test/"])?;
    site.expect("http/1.1 404", &["http://app.test/apple"])?;
    until("the unsupported annotation gets an event", MINUTE, || {
        let events = site.cluster.kubectl(&["events", "--for=ingress/app", "--types=Warning"])?;
        ensure!(events.contains("proxy-buffer-size") && !events.contains("rewrite-target"), "{events}");
        Ok(())
    })?;

    site.ingress("secure", "secure.test / blue:80", &[("force-ssl-redirect", "true")])?;
    let url = format!("http://secure.test{ECHO}");
    site.expect("http/1.1 308", &["-H", "X-Forwarded-Proto: https", &url])?;
    site.expect("blue uri=", &["-L", &url])?;
    Ok(())
}

fn external_authentication(site: &Site) -> Result<()> {
    let annotations = [
        ("auth-url", "http://green.default.svc.cluster.local/cgi-bin/auth"),
        ("auth-signin", "https://login.test/start"),
        ("auth-response-headers", "X-User"),
    ];
    site.ingress("private", "private.test / blue:80", &annotations)?;
    let url = format!("http://private.test{ECHO}");
    site.expect("user=ada.", &["-b", "session=ada", "-H", "X-User: root", &url])?;
    site.expect("location: https://login.test/start?rd=http://private.test%2fcgi-bin%2fecho\r", &[&url])?;
    Ok(())
}

fn limits_and_cors(site: &Site) -> Result<()> {
    let annotations = [
        ("proxy-body-size", "1k"),
        ("proxy-read-timeout", "1"),
        ("enable-cors", "true"),
        ("cors-allow-origin", "https://*.shop.test"),
    ];
    site.ingress("api", "api.test / blue:80", &annotations)?;
    let url = format!("http://api.test{ECHO}");
    site.expect("http/1.1 413", &["-d", &"x".repeat(1025), &url])?;
    site.expect("http/1.1 504", &["http://api.test/cgi-bin/slow"])?;
    let preflight =
        site.expect("http/1.1 204", &["-X", "OPTIONS", "-H", "Origin: https://a.shop.test", &url])?;
    ensure!(preflight.contains("access-control-allow-origin: https://a.shop.test\r"), "{preflight}");
    let foreign = site.expect("blue uri=", &["-H", "Origin: https://other.test", &url])?;
    ensure!(!foreign.contains("access-control-"), "{foreign}");

    site.ingress("rare", "rare.test / blue:80", &[("limit-rpm", "1"), ("limit-burst-multiplier", "1")])?;
    let url = format!("http://rare.test{ECHO}");
    site.expect("blue uri=", &[&url])?;
    site.expect("http/1.1 503", &[&url])?;
    Ok(())
}

fn affinity_and_canaries(site: &Site) -> Result<()> {
    site.ingress("sticky", "sticky.test / both:80", &[("affinity", "cookie")])?;
    let url = format!("http://sticky.test{ECHO}");
    for pod in ["blue uri=", "green uri="] {
        let first = site.expect(pod, &[&url])?;
        let (_, rest) = first.split_once("set-cookie: ingresscookie=").with_context(|| first.clone())?;
        let cookie = format!("INGRESSCOOKIE={}", rest.split(';').next().unwrap_or_default());
        let again = site.get(&["-b", &cookie, &url, &url, &url, &url])?;
        ensure!(again.matches(pod).count() == 4, "{again}");
    }

    let canary = |weight| [("canary", "true"), ("canary-by-header", "X-Next"), ("canary-weight", weight)];
    let url = format!("http://shop.test{ECHO}");
    site.ingress("shop", "shop.test / blue:80", &[])?;
    site.ingress("shop-next", "shop.test / green:80", &canary("0"))?;
    site.expect("green uri=", &["-H", "X-Next: always", &url])?;
    site.expect("blue uri=", &[&url])?;
    site.ingress("shop-next", "shop.test / green:80", &canary("100"))?;
    site.expect("green uri=", &[&url])?;
    site.expect("blue uri=", &["-H", "X-Next: never", &url])?;
    site.cluster.kubectl(&["delete", "ingress/shop-next"])?;
    site.expect("blue uri=", &[&url])?;
    Ok(())
}

/// The cluster's API server is the backend that speaks TLS.
fn other_backends(site: &Site) -> Result<()> {
    site.ingress("alias", "alias.test / alias:80", &[])?;
    site.expect("green uri=", &[&format!("http://alias.test{ECHO}")])?;
    site.ingress("tls", "tls.test / kubernetes:443", &[("backend-protocol", "HTTPS")])?;
    site.expect("gitversion", &["http://tls.test/version"])?;
    site.ingress("through", "through.test / kubernetes:443", &[("ssl-passthrough", "true")])?;
    // The proxy's certificate does not have this name.
    site.expect("dns:kubernetes.default.svc", &["-w", "%{certs}", "https://through.test/version"])?;

    let denied = site.outside.address.to_string();
    let annotations = [("ssl-passthrough", "true"), ("denylist-source-range", denied.as_str())];
    site.ingress("through", "through.test / kubernetes:443", &annotations)?;
    site.expect("address is not allowed", &["http://through.test/version"])?;
    let response = site.get(&["https://through.test/version"]);
    ensure!(response.is_err(), "a denied client's connection is passed through: {response:?}");
    Ok(())
}
