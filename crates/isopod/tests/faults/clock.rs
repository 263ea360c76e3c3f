//! Long absences and wrong clocks.
//!
//! All nodes share the machine's wall clock, which no namespace shifts. So these faults change the dates in what a node
//! has stored, and the node finds them as it would after its clock had moved.

use crate::cluster::{TestCluster, VIRTUAL_IP, url};
use crate::plan::other_server;
use crate::{TIMEOUT, reissue};
use anyhow::{Result, ensure};
use isopod_testkit::{eventually, until};
use jiff::{SignedDuration, Timestamp};
use std::fs;

const LEASES: &str = "/apis/coordination.k8s.io/v1";
const THIRTEEN_MONTHS: SignedDuration = SignedDuration::from_hours(396 * 24);
const A_MONTH: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Stops the nodes with their containers, and lets their certificates expire.
pub(crate) fn stop_until_expired(cluster: &mut TestCluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.nodes[*node].down())?;
    reissue(cluster, nodes, Timestamp::now() - THIRTEEN_MONTHS)
}

/// Kills a server and an agent, and leaves their certificates and Leases as if their clocks had been ahead.
pub(crate) fn run_ahead(cluster: &mut TestCluster, nodes: &[usize; 2]) -> Result<()> {
    let future = Timestamp::now() + A_MONTH;
    nodes.iter().for_each(|node| cluster.nodes[*node].kill());
    nodes.iter().try_for_each(|node| renew_leases(cluster, *node, other_server(nodes[0]), future))?;
    reissue(cluster, nodes, future)
}

fn reissue(cluster: &TestCluster, nodes: &[usize], at: Timestamp) -> Result<()> {
    let pki = cluster.nodes[0].pki();
    nodes.iter().map(|node| &cluster.nodes[*node]).try_for_each(|node| match node.is_server {
        true => reissue::server(&node.pki(), at),
        false => reissue::agent(&node.data_dir(), &pki, at),
    })
}

/// Sets the time of the last renewal in all Leases that the node holds, through `server`.
pub(crate) fn renew_leases(cluster: &TestCluster, node: usize, server: usize, at: Timestamp) -> Result<()> {
    let holder = &cluster.nodes[node].name;
    until(&format!("the Leases of {holder} are renewed"), TIMEOUT, || {
        let mut leases = cluster.api.list(server, &format!("{LEASES}/leases"))?;
        leases.retain(|lease| {
            lease["spec"]["holderIdentity"].as_str().is_some_and(|id| id.starts_with(holder))
        });
        ensure!(!leases.is_empty(), "it holds none");
        for mut lease in leases {
            lease["spec"]["renewTime"] = format!("{at:.6}").into();
            let [namespace, name] =
                ["namespace", "name"].map(|key| lease["metadata"][key].as_str().unwrap_or_default());
            let path = format!("{LEASES}/namespaces/{namespace}/leases/{name}");
            cluster.api.send(server, "PUT", &path, Some(&lease.to_string()))?;
        }
        Ok(())
    })
}

/// Starts nodes whose certificates are not valid, servers first. A server needs no help, and an agent needs a token.
///
/// An agent is back once it has a new certificate. Until then it is as absent as before, whatever its Node still says.
pub(crate) fn restart_with_invalid_certificates(cluster: &mut TestCluster, nodes: &[usize]) -> Result<()> {
    for &node in nodes {
        if cluster.nodes[node].is_server {
            cluster.nodes[node].launch(&[])?;
        } else {
            let token = cluster.token(0, node)?;
            cluster.virtual_ip_holder()?;
            let agent = &mut cluster.nodes[node];
            let file = agent.data_dir().join("kubelet/kubelet-client-current.pem");
            let invalid = fs::read(&file)?;
            agent.launch(&["--server", &url(VIRTUAL_IP), "--token", &token])?;
            eventually(&format!("{} gets a new certificate", agent.name), TIMEOUT, || {
                fs::read(&file).is_ok_and(|now| now != invalid)
            })?;
        }
    }
    Ok(())
}
