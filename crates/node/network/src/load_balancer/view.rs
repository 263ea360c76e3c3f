//! Checks on request that this node learns of changes in the cluster.
//!
//! A watch proves nothing by its silence. A consistent read does: it needs a reachable API server whose store has a quorum
//! and whose cache is current. Only nodes that hold an address, or are about to, ask for checks.

use isopod_api::view::core::Node;
use isopod_client::{Api, Client};
use kube::api::ListParams;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// How long checks must fail. The election of a Raft leader takes up to two seconds.
const STALE_AFTER: Duration = Duration::from_millis(2500);
const CHECK_TIME_MAX: Duration = Duration::from_secs(5);
/// The shortest interval between checks, however many addresses ask for them.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The result of the checks so far.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Currency {
    pub(super) is_stale: bool,
    /// When the last check that passed was started.
    pub(super) confirmed: Option<Instant>,
}

/// A handle to the checks.
#[derive(Clone)]
pub(super) struct ClusterView {
    wanted: Arc<Notify>,
    pub(super) currency: watch::Receiver<Currency>,
}

impl ClusterView {
    /// Also returns the task that runs the checks, which never ends.
    pub(super) fn new(client: Client, node: &str) -> (Self, impl Future<Output = ()> + use<>) {
        let (wanted, (results, currency)) = (Arc::new(Notify::new()), watch::channel(Currency::default()));
        let (nodes, own) =
            (Api::<Node>::all(client), ListParams::default().fields(&format!("metadata.name={node}")));
        let view = Self { wanted: wanted.clone(), currency };
        (view, async move {
            loop {
                wanted.notified().await;
                let go_stale = async {
                    tokio::time::sleep(STALE_AFTER).await;
                    results.send_modify(|currency| currency.is_stale = true);
                    std::future::pending().await
                };
                let confirmed = tokio::select! {
                    biased;
                    started = until_answered(&nodes, &own) => started,
                    never = go_stale => never,
                };
                results.send_replace(Currency { is_stale: false, confirmed: Some(confirmed) });
                sleep_until(confirmed + INTERVAL_MIN).await;
            }
        })
    }

    /// Asks for a check.
    pub(super) fn check(&self) {
        self.wanted.notify_one();
    }
}

/// Returns when the request that succeeded was sent.
async fn until_answered(nodes: &Api<Node>, own: &ListParams) -> Instant {
    loop {
        let started = Instant::now();
        if let Ok(Ok(_)) = timeout(CHECK_TIME_MAX, nodes.list_metadata(own)).await {
            return started;
        }
        sleep_until(started + INTERVAL_MIN).await;
    }
}
