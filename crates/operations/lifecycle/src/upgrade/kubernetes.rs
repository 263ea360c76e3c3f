//! `isopod upgrade --kubernetes-version`: raises the cluster's Kubernetes release by one.
//!
//! Nothing changes until all servers have been asked what the release would break, and a snapshot is saved. The servers
//! then restart in place one at a time, and the agents as soon as they learn of it. The command keeps no state: the
//! same command finishes an interrupted one.

use crate::upgrade::coordinator::Coordinator;
use crate::upgrade::health::{Limits, LocalNode};
use crate::upgrade::plan::Rank;
use crate::upgrade::{UpgradeArgs, quorum, save_snapshot_first};
use anyhow::{Context, Result, anyhow, bail, ensure};
use isopod_api::duration;
use isopod_api::kind::ApiObject;
use isopod_api::release::Release;
use isopod_api::release::cluster::{ClusterVersion, PATH, Report};
use isopod_api::view::discovery::EndpointSlice;
use isopod_cli::wait::poll;
use isopod_client::{Api, Client};
use isopod_installation::admin::{real_nodes, text_of};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The Service whose endpoints are the servers.
const API_SERVICE: &str = "kubernetes";

/// A server, by what it has reported.
struct Server {
    client: Client,
    report: Report,
}

/// The releases that a binary serves, from the output of its `isopod version`.
fn served_by(version: &str) -> Vec<Release> {
    match version.lines().find_map(|line| line.strip_prefix("Kubernetes versions: ")) {
        Some(list) => list.split(' ').filter_map(|release| release.parse().ok()).collect(),
        None => vec![ClusterVersion::UNRECORDED.release],
    }
}

/// Refuses a binary that would serve the cluster's objects in another release, and lose fields of them.
pub(super) async fn check_binary(node: &LocalNode, version: &str, limits: Limits) -> Result<()> {
    let release = poll(limits.patience(), || node.release()).await;
    let release = release.with_context(|| format!("{} is not healthy", node.name))?;
    ensure!(served_by(version).contains(&release), "it does not serve the cluster's Kubernetes {release}");
    Ok(())
}

/// Asks a server for its report, and with a release, to take it.
async fn ask(client: &Client, release: Option<Release>) -> Result<Report> {
    let request = match release {
        Some(release) => http::Request::put(PATH).body(serde_json::to_vec(&release)?)?,
        None => http::Request::get(PATH).body(Vec::new())?,
    };
    match client.request_text(request).await {
        Ok(text) => Ok(serde_json::from_str(&text)?),
        Err(kube::Error::Api(status)) if status.code == 404 => {
            bail!("its isopod has only one Kubernetes version")
        }
        Err(kube::Error::Api(status)) => Err(anyhow!("{}", status.message)),
        Err(error) => Err(error.into()),
    }
}

/// All servers that run, this one first. A skipped one counts too, since it must not fall two releases behind.
async fn servers(cluster: &Coordinator) -> Result<Vec<Server>> {
    let client = cluster.client.clone();
    let slice = Api::<EndpointSlice>::namespaced(client.clone(), "default").get(API_SERVICE).await?;
    let port = slice.ports().iter().find_map(|port| u16::try_from(port.port()?).ok());
    let ips = slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses());
    let addresses: Vec<SocketAddr> =
        ips.filter_map(|ip| Some(SocketAddr::new(ip.parse().ok()?, port?))).collect();
    let report = ask(&client, None).await.with_context(|| format!("failed to ask {}", cluster.local.name))?;
    let (own, mut others) = (Server { client, report }, BTreeMap::new());
    // A single server may listen on loopback only.
    for address in addresses.iter().filter(|_| addresses.len() > 1) {
        let client = cluster.local.admin_client_of(*address)?;
        let report =
            ask(&client, None).await.with_context(|| format!("failed to ask the server at {address}"))?;
        others.insert(report.server.clone(), Server { client, report });
    }
    others.remove(&own.report.server);
    for (name, _) in cluster.nodes.iter().filter(|(_, rank)| **rank == Rank::Server) {
        ensure!(others.contains_key(name), "{name} is not among the endpoints of the Service `kubernetes`");
    }
    Ok([own].into_iter().chain(others.into_values()).collect())
}

/// Fails with everything that stands in the way of raising the release.
fn check(reports: &[&Report], release: Release, ignore_requests: bool) -> Result<()> {
    let stored = reports[0].stored;
    ensure!(release >= stored, "the cluster has Kubernetes {stored}, which cannot be lowered");
    ensure!(
        release <= stored.next(),
        "the cluster has Kubernetes {stored}: upgrade it to {} first",
        stored.next()
    );
    for Report { server, serving, newest, .. } in reports {
        ensure!(
            *newest >= release,
            "the isopod of {server} does not serve {release}: upgrade the binary first"
        );
        ensure!(
            release == stored || *serving == stored,
            "{server} still serves {serving}: finish that upgrade with --kubernetes-version {stored}"
        );
    }
    if release == stored {
        return Ok(());
    }
    let objects = reports[0].objects.iter();
    let objects = objects
        .map(|(resource, count)| format!("it cannot read the stored {resource} ({count}): delete them"));
    let requests = reports.iter().filter(|_| !ignore_requests).flat_map(|report| {
        report.requests.iter().map(|last| {
            let ago = duration::format(Duration::from_secs(last.seconds_ago));
            format!(
                "it has no {}, which {:?} requested from {} {ago} ago: change that client, or pass --ignore-requests",
                last.resource, last.user, report.server
            )
        })
    });
    let problems: Vec<String> = objects.chain(requests).collect();
    ensure!(
        problems.is_empty(),
        "Kubernetes {release} would break this cluster:\n  {}",
        problems.join("\n  ")
    );
    Ok(())
}

/// Has a server store the release and restart, and waits until it is ready.
async fn restart(cluster: &Coordinator, server: &Server, release: Release) -> Result<()> {
    let (name, limits) = (&server.report.server, cluster.limits);
    quorum::wait_until_spare(&cluster.local, name, limits).await?;
    println!("{name}: upgrading from Kubernetes {} to {release}", server.report.serving);
    // Repeating it is harmless, and covers a lost response.
    poll(limits.timeout, || async {
        ensure!(ask(&server.client, Some(release)).await?.serving == release, "it has not restarted");
        let ready = text_of(&server.client, "/readyz").await?;
        ensure!(ready.trim() == "ok", "its API server is not ready");
        Ok(())
    })
    .await
    .with_context(|| format!("{name} does not serve Kubernetes {release}"))
}

/// Waits until isopod's nodes report the release. Upstream's kubelets keep their own.
async fn wait_for_nodes(cluster: &Coordinator, release: Release) -> Result<()> {
    poll(cluster.limits.timeout, || async {
        let nodes = real_nodes(&cluster.client).await?;
        let behind = nodes.iter().filter_map(|node| {
            let (name, version) = (node.name(), node.status().node_info().kubelet_version());
            let is_behind = version.contains("+isopod") && Release::of_version(version) != Some(release);
            (is_behind && cluster.nodes.contains_key(name)).then(|| format!("{name} reports {version}"))
        });
        let behind: Vec<String> = behind.collect();
        ensure!(behind.is_empty(), "{}", behind.join(", "));
        Ok(())
    })
    .await
}

/// Runs the command.
pub(super) async fn raise(
    node: LocalNode,
    release: Release,
    args: &UpgradeArgs,
    limits: Limits,
) -> Result<()> {
    let cluster = Coordinator::connect(node, &args.skip, limits).await?;
    let healthy = cluster.wait_healthy(limits.patience().min(limits.timeout)).await;
    healthy.context("the cluster is not healthy (--skip leaves a node out)")?;
    let servers = poll(Duration::from_secs(10), || servers(&cluster)).await?;
    let reports: Vec<&Report> = servers.iter().map(|server| &server.report).collect();
    check(&reports, release, args.ignore_requests)?;
    if reports[0].stored != release && !args.no_snapshot {
        save_snapshot_first(&cluster.local.data_dir).await?;
    }
    for server in servers
        .iter()
        .filter(|Server { report, .. }| report.serving != release && !args.skip.contains(&report.server))
    {
        restart(&cluster, server, release).await?;
    }
    let followed = wait_for_nodes(&cluster, release).await;
    followed.with_context(|| format!("the servers have Kubernetes {release}, but not all nodes"))?;
    cluster.wait_healthy(limits.timeout).await?;
    println!("the cluster has Kubernetes {release}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::release::cluster::LastRequest;

    #[test]
    fn a_binary_without_a_list_serves_only_1_36() {
        assert_eq!(served_by("isopod 0.1.0\ncommit a\nKubernetes v1.36.3+isopod\n"), [Release::V1_36]);
        assert_eq!(
            served_by("isopod 9\nKubernetes versions: 1.37 1.38\n"),
            [37, 38].map(Release::from_minor)
        );
    }

    #[test]
    fn the_release_rises_by_one_and_only_if_nothing_breaks() {
        let (v35, v36, v37) = (Release::V1_35, Release::V1_36, Release::V1_37);
        let (objects, requests) = (Vec::new(), Vec::new());
        let fine = Report { server: "a".into(), stored: v36, serving: v36, newest: v37, objects, requests };
        let other = Report { server: "b".into(), ..fine.clone() };
        let last = LastRequest { resource: "things.v1beta1.x".into(), user: "ci".into(), seconds_ago: 90 };
        let used = Report { requests: vec![last], ..other.clone() };
        let late = Report { serving: v35, ..other.clone() };
        let stored = Report { objects: vec![("things.x".into(), 2)], ..fine.clone() };
        for (reports, release, ignore, want) in [
            ([&fine, &other], v37, false, ""),
            ([&fine, &other], v35, false, "has Kubernetes 1.36, which cannot be lowered"),
            ([&Report { stored: v35, ..late.clone() }, &other], v37, false, "upgrade it to 1.36 first"),
            (
                [&fine, &Report { newest: v36, ..other.clone() }],
                v37,
                false,
                "the isopod of b does not serve 1.37",
            ),
            ([&fine, &late], v37, false, "b still serves 1.35"),
            ([&stored, &late], v36, false, ""),
            ([&fine, &used], v37, false, "no things.v1beta1.x, which \"ci\" requested from b 1m30s ago"),
            ([&fine, &used], v37, true, ""),
            ([&stored, &other], v37, true, "cannot read the stored things.x (2)"),
        ] {
            let found =
                check(&reports, release, ignore).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(found.contains(want) && found.is_empty() == want.is_empty(), "{want}: {found}");
        }
    }
}
