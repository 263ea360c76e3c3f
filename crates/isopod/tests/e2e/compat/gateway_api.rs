//! The Gateway API with its published CRDs and admission policy.
//!
//! The Gateway API's own conformance suite is not run here. Its results in docs/gateway-api.md are from one node, with
//! dedicated Gateways of type `ClusterIP`, the echo server built from source and a small DNS server in place of
//! CoreDNS. The suite needs the experimental CRDs, because it tests retries and writes TCPRoutes and UDPRoutes as
//! `v1alpha2`. With shared Gateways, `HTTPRouteMultipleGateways`, `TLSRouteHostnameIntersection` and the four tests of
//! client certificate validation fail, because the suite expects each Gateway to have its own address.

use crate::admission_policies::apply;
use crate::ingress::{answers, delete_and_release_ports, serve_ingress};
use crate::{acme, cluster_with, local_control_plane, sandbox, scale_to_zero};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, published_manifests, run_ok, shared, sleeper, until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

const GATEWAY: &str = r#"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: isopod
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: https, port: 443, protocol: HTTPS, hostname: gate.example.com, tls: {certificateRefs: [{name: web}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: web}]
  hostnames: [gate.example.com]
  rules:
  - matches: [{path: {value: /app}}]
    filters:
    - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: x-route, value: web}]}}
    backendRefs: [{name: echo, port: 80}]
  - filters: [{type: RequestRedirect, requestRedirect: {scheme: https, path: {type: ReplaceFullPath, replaceFullPath: /app}}}]
"#;

fn install_crds(cluster: &Cluster) -> Result<()> {
    let definitions = shared("manifests/gateway-api")?;
    cluster.kubectl(&["apply", "--server-side", "-f", &definitions.to_string_lossy()]).map(drop)
}

#[test]
fn first_request_through_a_gateway_wakes_a_workload() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&sleeper::FLAGS)?;
    let outside = cluster.lan.host()?;
    install_crds(&cluster)?;
    scale_to_zero::deploy(&cluster, "web", scale_to_zero::CONNECTIONS, "ClusterIP")?;
    let objects = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web},
        spec: {gatewayClassName: isopod, listeners: [{name: http, port: 80, protocol: HTTP}]}}\n---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{name: web}],
        rules: [{backendRefs: [{name: web, port: 80}], timeouts: {request: 50s}}]}}";
    until("the objects are accepted", MINUTE, || cluster.apply(&format!("---\n{objects}")))?;
    cluster.kubectl(&["wait", "gateway/web", "--for=condition=Programmed", "--timeout=60s"])?;
    scale_to_zero::sleeps(&cluster, "web")?;
    scale_to_zero::wakes(&outside, "web", &cluster.host.address.to_string())?;
    scale_to_zero::sleeps(&cluster, "web")
}

#[test]
fn an_http_route_reaches_pods_alongside_an_ingress() -> Result<()> {
    sandbox!();
    let (cluster, outside) = serve_ingress()?;
    // The Gateway API is served from when its definitions are there.
    install_crds(&cluster)?;
    until("there is a class", MINUTE, || cluster.kubectl(&["get", "gatewayclass", "isopod"]))?;
    cluster.kubectl(&["wait", "gatewayclass/isopod", "--for=condition=Accepted", "--timeout=60s"])?;
    until("a Gateway is taken", MINUTE, || cluster.apply(GATEWAY))?;
    cluster.kubectl(&["wait", "gateway/web", "--for=condition=Programmed", "--timeout=60s"])?;
    let accepted = "--for=jsonpath={.status.parents[0].conditions[?(@.type==\"Accepted\")].status}=True";
    cluster.kubectl(&["wait", "httproute/web", accepted, "--timeout=60s"])?;
    answers(&cluster, &outside, "x-route: web", &["https://gate.example.com/app/"])?;
    answers(&cluster, &outside, "echo-", &["http://gate.example.com/app"])?;
    answers(&cluster, &outside, "location: https://gate.example.com/app", &["http://gate.example.com/"])?;
    // Both at once, on the same ports.
    answers(&cluster, &outside, "echo-", &["https://web.example.com/"])?;

    delete_and_release_ports(&cluster, &["gateway/web", "httproute/web", "ingress/web"])
}

/// A dedicated Gateway on port 80 whose route answers with a header that names it.
fn dedicated_gateway(name: &str, extra: &str) -> String {
    let header = format!("{{set: [{{name: x-gateway, value: {name}}}]}}");
    format!(
        "apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: {name}}}
spec: {{gatewayClassName: internal, listeners: [{{name: http, port: 80, protocol: HTTP}}], {extra}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}}}
spec:
  parentRefs: [{{name: {name}}}]
  rules:
  - filters: [{{type: ResponseHeaderModifier, responseHeaderModifier: {header}}}]
    backendRefs: [{{name: echo, port: 80}}]
"
    )
}

const CLASS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: internal, annotations: {isopod.io/service-type: ClusterIP}}
spec: {controllerName: isopod.io/gateway-controller}
";

#[test]
fn dedicated_gateways_have_addresses_of_their_own() -> Result<()> {
    sandbox!();
    let (cluster, outside) = serve_ingress()?;
    install_crds(&cluster)?;
    until("the class is created", MINUTE, || cluster.apply(CLASS))?;
    cluster.kubectl(&["create", "service", "clusterip", "taken-isopod", "--tcp=81"])?;
    for (name, extra) in [
        ("one", "infrastructure: {labels: {team: a}}"),
        ("two", "addresses: [{value: 10.43.0.77}]"),
        ("taken", ""),
        ("unusable", "addresses: [{value: 198.51.100.1}]"),
    ] {
        until("a Gateway is created", MINUTE, || cluster.apply(&dedicated_gateway(name, extra)))?;
    }
    cluster.kubectl(&[
        "wait",
        "gateway/one",
        "gateway/two",
        "--for=condition=Programmed",
        "--timeout=60s",
    ])?;
    let one = cluster.kubectl(&["get", "services", "-l=team=a", "-o=jsonpath={.items[0].spec.clusterIP}"])?;
    let serves = |gateway: &str, address: &str| {
        until(&format!("{gateway} answers at {address}"), MINUTE, || {
            let answer = run_ok(cluster.host.command("curl").args(["-si", "--max-time", "3", address]))?;
            ensure!(answer.contains(&format!("X-Gateway: {gateway}")), "{answer}");
            Ok(())
        })
    };
    serves("one", &one)?;
    serves("two", "10.43.0.77")?;
    answers(&cluster, &outside, "HTTP/1.1 404", &["http://other.example.com/"])?;
    for (gateway, reason) in
        [("gateway/taken", "AddressNotAssigned"), ("gateway/unusable", "AddressNotUsable")]
    {
        let wanted =
            format!("--for=jsonpath={{.status.conditions[?(@.type==\"Programmed\")].reason}}={reason}");
        cluster.kubectl(&["wait", gateway, &wanted, "--timeout=60s"])?;
    }
    assert_eq!(cluster.kubectl(&["get", "service/taken-isopod", "-o=jsonpath={.spec.ports[*].port}"])?, "81");

    let features =
        || cluster.kubectl(&["get", "gatewayclass/internal", "-o=jsonpath={.status.supportedFeatures}"]);
    let standard = features()?;
    ensure!(
        standard.contains("GatewayStaticAddresses") && !standard.contains("HTTPRouteRetry"),
        "{standard}"
    );
    cluster.kubectl(&["delete", "validatingadmissionpolicybindings", "--all"])?;
    until("the experimental channel adds retries", MINUTE, || {
        let channel = "gateway.networking.k8s.io/channel=experimental";
        cluster.kubectl(&[
            "annotate",
            "--overwrite",
            "crd/gatewayclasses.gateway.networking.k8s.io",
            channel,
        ])?;
        ensure!(features()?.contains("HTTPRouteRetry"), "it is not listed");
        Ok(())
    })?;

    cluster.apply(&dedicated_gateway("two", "addresses: [{value: 10.43.0.78}]"))?;
    serves("two", "10.43.0.78")?;
    cluster.kubectl(&["delete", "gateways", "--all"])?;
    until("their Services are gone", MINUTE, || {
        let left = cluster.kubectl(&[
            "get",
            "services,endpointslices",
            "-l=isopod.io/dedicated-gateway",
            "-o=name",
        ])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

/// The Gateway API ships a policy that keeps old and experimental definitions out.
#[test]
fn the_safe_upgrades_policy_is_enforced() -> Result<()> {
    sandbox!();
    let cluster = &local_control_plane()?;
    let manifests = published_manifests()?;
    let of = |name: &str| -> Result<&str> {
        let found = manifests
            .iter()
            .find(|(path, _)| path.ends_with(format!("gateway.networking.k8s.io_{name}.yaml")));
        Ok(found.context(name.to_owned())?.1.as_str())
    };
    let definition = of("httproutes")?.replace("v0.0.0-dev", "v1.5.0");
    ensure!(definition.contains("v1.5.0") && definition.contains("channel: standard"), "it is another one");
    cluster.apply(&definition)?;
    let output = apply(cluster, of("vap_safeupgrades")?)?;
    ensure!(output.ok && output.err.is_empty(), "{output:?}");

    let old = definition.replace("v1.5.0", "v1.2.0");
    until("old definitions are refused", MINUTE, || {
        // A dry run: once stored, the definition would be unchanged for every later try.
        let refused = isopod_testkit::run(
            &mut cluster.kubectl_command(&["apply", "--dry-run=server", "-f", "-"]),
            Some(&old),
        )?;
        let why = "denied request: Installing CRDs with version before v1.5.0 is prohibited by default.";
        ensure!(!refused.ok && refused.err.contains(why), "{refused:?}");
        Ok(())
    })?;
    let refused = apply(cluster, &definition.replace("channel: standard", "channel: experimental"))?;
    let why = "Installing experimental CRDs on top of standard channel CRDs is prohibited by default.";
    ensure!(!refused.ok && refused.err.contains(why), "{refused:?}");
    cluster.apply(&definition.replace("v1.5.0", "v1.6.0"))?;
    Ok(())
}

#[test]
fn a_gateway_gets_an_address_from_the_pool_and_a_certificate_by_acme() -> Result<()> {
    sandbox!();
    let address = std::net::Ipv4Addr::new(192, 168, 77, 100);
    let (cluster, pebble) = acme::cluster_and_ca(14000, &["--load-balancer-pool=192.168.77.100/30"])?;
    let _ca = pebble.start(address, acme::YEAR_SECONDS)?;
    install_crds(&cluster)?;
    let asking =
        GATEWAY.replacen("{name: web}", "{name: web, annotations: {kubernetes.io/tls-acme: 'true'}}", 1);
    until("a Gateway is taken", MINUTE, || cluster.apply(&asking))?;
    until("its certificate is served", MINUTE, || pebble.serial("gate.example.com", address))?;
    let service = cluster.kubectl(&[
        "get",
        "service/web-isopod",
        "-o=jsonpath={.status.loadBalancer.ingress[*].ip}",
    ])?;
    assert_eq!(service, address.to_string());
    Ok(())
}
