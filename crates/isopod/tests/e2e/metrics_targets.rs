//! The scrape targets that servers and agents offer while the ServiceMonitor CRD exists.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Host, busybox, run_ok, until};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const MONITORS: &str = "servicemonitors.monitoring.coreos.com";
const CRD: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {plural: servicemonitors, kind: ServiceMonitor}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"#;

/// A Service, the URL of its port on `HOST`, and the start of series that no other target has.
const TARGETS: [(&str, &str, &str); 4] = [
    ("kube-scheduler-metrics", "https://HOST:10259", "\nscheduler_"),
    ("kube-controller-manager-metrics", "https://HOST:10257", "\nworkqueue_depth{"),
    ("kube-proxy-metrics", "https://HOST:10249", "\nkubeproxy_"),
    ("kube-dns-metrics", "http://HOST:9153", "\ncoredns_"),
];

/// The status code, or `000` without a connection, and the body.
fn get(host: &Host, url: &str, token: &str) -> Result<(String, String)> {
    let header = format!("Authorization: Bearer {token}");
    let output =
        host.command("curl").args(["-sk", "-m", "20", "-w", "%{http_code}", "-H", &header, url]).output()?;
    let mut body = String::from_utf8(output.stdout)?;
    Ok((body.split_off(body.len().saturating_sub(3)), body))
}

fn wait_for_addresses(cluster: &Cluster, service: &str, expected: &[&str]) -> Result<()> {
    let label = format!("kubernetes.io/service-name={service}");
    let path = "jsonpath={.items[*].endpoints[*].addresses[*]}";
    until(&format!("{service} has the endpoints {expected:?}"), TIMEOUT, || {
        let found =
            cluster.kubectl(&["-n", "kube-system", "get", "endpointslices", "-l", &label, "-o", path])?;
        let found: Vec<_> = found.split_whitespace().collect();
        ensure!(found.len() == expected.len() && expected.iter().all(|ip| found.contains(ip)), "{found:?}");
        Ok(())
    })
}

fn wait_until_closed(from: &Host, addresses: &[&str]) -> Result<()> {
    for ((_, url, _), address) in
        TARGETS.iter().flat_map(|target| addresses.iter().map(move |ip| (target, ip)))
    {
        let url = format!("{}/metrics", url.replace("HOST", address));
        until(&format!("{url} is closed"), TIMEOUT, || {
            ensure!(get(from, &url, "")?.0 == "000");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn scrape_targets_exist_while_the_crd_does_and_need_credentials() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let _agent = Agent::join(&cluster, host.clone(), "agent", &image)?;
    let (server, agent) = (cluster.host.address.to_string(), host.address.to_string());
    let (server, agent) = (server.as_str(), agent.as_str());
    cluster.kubectl(&["create", "serviceaccount", "prometheus"])?;
    cluster.kubectl(&["create", "serviceaccount", "other"])?;
    cluster.kubectl(&["create", "clusterrole", "scrape", "--verb=get", "--non-resource-url=*"])?;
    let binding = ["create", "clusterrolebinding", "scrape", "--clusterrole=scrape"];
    cluster.kubectl(&[&binding[..], &["--serviceaccount=default:prometheus"]].concat())?;
    let token = cluster.kubectl(&["create", "token", "prometheus"])?.trim().to_owned();
    let other = cluster.kubectl(&["create", "token", "other"])?.trim().to_owned();

    until("the agent has registered", TIMEOUT, || cluster.kubectl(&["get", "node", "agent"]))?;
    wait_until_closed(&host, &[server, agent])?;
    for (path, text) in [
        ("/metrics", "\nkubernetes_build_info{"),
        ("/metrics", "\nkubernetes_feature_enabled{name=\"NodeSwap\",stage=\"\"} 1\n"),
        ("/metrics/slis", "\nprocess_start_time_seconds "),
        ("/metrics/resources", ""),
        ("/flagz", "\nhttps-port=6443\n"),
        ("/statusz", "\nkube-scheduler statusz\n"),
    ] {
        let (code, body) = get(&cluster.host, &format!("https://127.0.0.1:10259{path}"), &token)?;
        ensure!(code == "200" && body.contains(text), "{path}: {code} {body}");
    }
    ensure!(get(&cluster.host, "http://127.0.0.1:10249/flagz", "")?.0 == "404");

    cluster.apply(CRD)?;
    for (index, (service, url, series)) in TARGETS.into_iter().enumerate() {
        let addresses = if index < 2 { vec![server] } else { vec![server, agent] };
        wait_for_addresses(&cluster, service, &addresses)?;
        for address in addresses {
            let url = format!("{}/metrics", url.replace("HOST", address));
            ensure!(get(&host, &url, "")?.0 == "401" && get(&host, &url, &other)?.0 == "403", "{url}");
            let body = until(&format!("{url} has {series}"), TIMEOUT, || {
                let (code, body) = get(&host, &url, &token)?;
                ensure!(code == "200" && body.contains(series), "{code} {body}");
                Ok(body)
            })?;
            let found = TARGETS.iter().filter(|(_, _, series)| body.contains(series)).count();
            ensure!(found == 1 && !body.contains("\napiserver_request"), "{url}: {body}");
        }
    }
    // The ServiceMonitor for kube-proxy verifies the certificate with the CA that pods have.
    until("kube-proxy has a monitor", TIMEOUT, || {
        cluster.kubectl(&["-n", "kube-system", "get", MONITORS, "kube-proxy"])
    })?;
    let ca = cluster.directory.path().join("ca.crt");
    std::fs::write(
        &ca,
        cluster.kubectl(&["get", "configmap", "kube-root-ca.crt", "-o", r"jsonpath={.data.ca\.crt}"])?,
    )?;
    for address in [server, agent] {
        let url = format!("https://{address}:10249/healthz");
        run_ok(cluster.host.command("curl").args(["-sSf", &url, "--cacert"]).arg(&ca))?;
    }

    cluster.kubectl(&["delete", "crd", MONITORS])?;
    wait_until_closed(&host, &[server, agent])?;
    TARGETS.iter().try_for_each(|(service, _, _)| wait_for_addresses(&cluster, service, &[]))
}
