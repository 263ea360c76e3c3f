//! Traffic for the profile of the published binary: pod starts, the ingress, DNS and kube-proxy. It reports no figure.

use crate::binary;
use crate::node::IMAGE;
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, run_ok, sleeper, until};
use std::net::UdpSocket;
use std::time::Duration;

const PODS: [&str; 3] = ["--replicas=60", "--replicas=0", "--replicas=20"];
const REQUESTS: usize = 3000;
const QUERIES: u16 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// In both modes of kube-proxy.
pub(crate) fn traffic() -> Result<()> {
    for mode in ["nftables", "userspace"] {
        let cluster =
            Cluster::start(binary(), &ClusterOptions { flags: vec![format!("--proxy-mode={mode}")] })?;
        cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
        let [deployment, service, _] = sleeper::objects("web", IMAGE, "");
        cluster.apply(&sleeper::manifest([deployment, service]))?;
        cluster.kubectl(&["create", "ingress", "web", "--rule=/*=web:80"])?;
        for replicas in PODS {
            cluster.kubectl(&["scale", "deployment/web", replicas])?;
            cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=5m"])?;
        }
        requests(&cluster)?;
        queries(&cluster)?;
    }
    Ok(())
}

/// The ingress has a fast path for plain HTTP/1.1 requests, and another for those with a body and for HTTP/2.
fn requests(cluster: &Cluster) -> Result<()> {
    let url = format!("http://{}/hostname", cluster.host.address);
    let curl = |arguments: &[&str], url: &str| {
        run_ok(cluster.host.command("curl").arg("-sSf").args(arguments).arg(url))
    };
    until("the Ingress is served", TIMEOUT, || curl(&[], &url))?;
    let many = format!("{url}?[1-{REQUESTS}]");
    curl(&[], &many)?;
    curl(&["--request", "GET", "--data", "body"], &many)?;
    let service = cluster.kubectl(&["get", "service", "web", "-o=jsonpath={.spec.clusterIP}"])?;
    curl(&[], &format!("http://{service}/hostname?[1-{REQUESTS}]")).map(drop)
}

/// Names as a pod's resolver tries them: most do not exist.
fn queries(cluster: &Cluster) -> Result<()> {
    let server = cluster.kubectl(&[
        "get",
        "-n=kube-system",
        "service",
        "kube-dns",
        "-o=jsonpath={.spec.clusterIP}",
    ])?;
    let names =
        ["web.default.svc.cluster.local", "web.default.default.svc.cluster.local", "none.svc.cluster.local"];
    cluster.host.enter(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((server.as_str(), 53))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        for (id, name) in (0..QUERIES).zip(names.iter().cycle()) {
            let mut query = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
            name.split('.')
                .for_each(|label| query.extend([label.len() as u8].into_iter().chain(label.bytes())));
            // The types A and AAAA.
            query.extend([0, 0, if id % 2 == 0 { 1 } else { 28 }, 0, 1]);
            socket.send(&query)?;
            let mut answer = [0; 512];
            socket.recv(&mut answer)?;
            ensure!(answer[..2] == id.to_be_bytes(), "an answer to another query");
        }
        Ok(())
    })
}
