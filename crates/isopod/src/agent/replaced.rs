//! Node components that a CNI plugin such as Cilium may replace: kube-proxy and NetworkPolicy enforcement.
//!
//! Both leave their rules in the kernel when they exit. A node that starts without one therefore removes them, since
//! stale rules would go on redirecting or dropping packets.

use crate::flags::ComponentFlags;
use anyhow::{Context, Result};
use isopod_client::{Client, Informers};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Runs kube-proxy or, with `--disable-kube-proxy`, removes its rules.
pub(super) fn run_proxy(
    flags: &ComponentFlags,
    config: isopod_proxy::Config,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let (is_disabled, stop) = (flags.disable_kube_proxy, shutdown.clone());
    parts.spawn(async move {
        if !is_disabled {
            return isopod_proxy::run_shared(config, client, &informers, stop).await.context("kube-proxy");
        }
        isopod_proxy::purge().await.context("failed to remove the kube-proxy rules")?;
        info!("kube-proxy is disabled: Services need another implementation on this node");
        stop.cancelled().await;
        Ok(())
    });
}

/// Removes the rules of NetworkPolicies, for `--disable-network-policy`.
pub(super) async fn remove_policies() -> Result<()> {
    isopod_netpolicy::purge().await.context("failed to remove the NetworkPolicy rules")?;
    warn!("NetworkPolicies are not enforced on this node, unless its CNI plugin enforces them");
    Ok(())
}
