//! `isopod up` on the data directory of a server: waits for the API server and the node.

use crate::background::{Background, step};
use anyhow::{Result, bail};
use futures::future::LocalBoxFuture;
use isopod_installation::admin;
use isopod_membership::VirtualIpLease;
use isopod_rules::node::is_ready;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the API server has to answer, even if `--timeout-seconds` ends before that.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Waits until the API server of the admin `kubeconfig` is ready, and `node` too if the server runs one. Fails as soon
/// as the process exits, if this command has `started` it.
pub fn wait_ready<'a>(
    kubeconfig: &'a Path,
    node: Option<&'a str>,
    begin: Instant,
    timeout_seconds: u64,
    mut started: Option<&'a mut Background>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let until = begin + Duration::from_secs(timeout_seconds);
        let mut reported = 0;
        loop {
            started.as_deref_mut().map_or(Ok(()), Background::check_running)?;
            // Without quorum, the server accepts connections and does not answer.
            let left = until.saturating_duration_since(Instant::now()).max(REQUEST_TIMEOUT_MIN);
            let probed = tokio::time::timeout(left, probe(kubeconfig, node)).await;
            let (done, why) = probed
                .unwrap_or_else(|_| (false, "the API server is not responding: run `isopod status`".into()));
            let reached = match (done, why.as_str()) {
                (true, _) => 3,
                (_, "the node is not Ready") => 2,
                _ => reported,
            };
            if reached >= 2 && reported < 2 {
                step(begin, "API server is ready");
                reported = 2;
            }
            if done {
                step(begin, if node.is_some() { "node is Ready" } else { "control plane is ready" });
                return Ok(());
            }
            if Instant::now() > until {
                bail!("not ready after {timeout_seconds} s: {why}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
}

/// Whether the server is ready, and otherwise why not.
async fn probe(kubeconfig: &Path, node: Option<&str>) -> (bool, String) {
    if !kubeconfig.exists() {
        return (false, "the server has not written its kubeconfig".into());
    }
    let client = match isopod_client::from_kubeconfig(kubeconfig).await {
        Ok(client) => client,
        Err(error) => return (false, format!("kubeconfig: {error}")),
    };
    match admin::text_of(&client, "/readyz").await {
        Ok(text) if text.trim() == "ok" => {}
        Ok(text) => return (false, format!("the API server is not ready: {text}")),
        Err(error) => return (false, format!("the API server is not responding: {error:#}")),
    }
    let Some(name) = node else { return (true, String::new()) };
    match Api::<Node>::all(client).get_opt(name).await {
        Ok(Some(node)) if is_ready(&node) => (true, String::new()),
        Ok(_) => (false, "the node is not Ready".into()),
        Err(error) => (false, format!("the API server is not responding: {error}")),
    }
}

/// Says which of the cluster's virtual IPs this server was started without, since clients that use one may fail.
pub fn warn_of_other_virtual_ips(data_dir: &Path, own: Option<IpAddr>) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let listed = async { anyhow::Ok(VirtualIpLease::list(admin::admin_client(data_dir).await?).await?) };
        let Ok(Ok(leases)) = tokio::time::timeout(REQUEST_TIMEOUT_MIN, listed).await else { return };
        for lease in leases.iter().filter(|lease| Some(lease.address) != own) {
            eprintln!(
                "warning: the cluster has the virtual IP {0}, but this server lacks --api-vip {0}",
                lease.address
            );
        }
    })
}
