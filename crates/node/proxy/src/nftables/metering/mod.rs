//! The Services on which autoscalers scale: their connections are [counted](counting), and [held](holding) while they
//! wait for a pod. Neither adds anything to the path of a Service that has ready pods.

mod counting;
mod holding;

use isopod_netfilter::queue::{self, Queue};
use isopod_nftables::QueueSupport;
use isopod_proxy_core::model::{Port, Tuple};
use isopod_proxy_core::{Family, Frontend, FrontendConfig, FrontendTable, HOLD_QUEUE, Protocol};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::task::JoinSet;

/// The frontends as the kernel has them, each with its Service.
#[derive(Debug, Default)]
pub(super) struct Applied(HashMap<Frontend, (Arc<str>, Arc<FrontendConfig>)>);

impl Applied {
    /// The frontend at the destination of a packet, in the order of the rules.
    fn find(&self, protocol: Protocol, to: SocketAddr) -> Option<&(Arc<str>, Arc<FrontendConfig>)> {
        let (ip, port) = (to.ip(), to.port());
        let node_port = || self.0.get(&Frontend::NodePort(Port { family: Family::of(ip), protocol, port }));
        self.0.get(&Frontend::Ip(Tuple { protocol, ip, port })).or_else(node_port)
    }
}

#[derive(Default)]
struct Shared {
    /// Locked during a transaction, so that a packet is never judged by other frontends than those of the rules.
    applied: Arc<Mutex<Applied>>,
    /// Held packets may have become free to go.
    release: Notify,
    /// Connections have to be counted now.
    count: Notify,
}

/// The metered frontends, and the tasks that serve them.
pub(super) struct Metering {
    pub(super) frontends: FrontendTable,
    shared: Arc<Shared>,
    /// Why connections cannot be held.
    obstacle: Option<String>,
    _tasks: JoinSet<()>,
}

impl Metering {
    /// Also returns how rules can queue packets.
    pub(super) async fn start() -> (Self, Option<QueueSupport>) {
        let (shared, mut tasks) = (Arc::<Shared>::default(), JoinSet::new());
        tasks.spawn(counting::run(shared.clone()));
        let support = match queue::support()
            .await
            .map(|support| (support, Queue::bind(HOLD_QUEUE, isopod_traffic::ALL_HELD_MAX)))
        {
            Some((support, Ok(queue))) => {
                tasks.spawn(holding::run(queue, shared.clone()));
                Ok(support)
            }
            Some((_, Err(error))) => Err(format!("failed to bind netfilter queue {HOLD_QUEUE}: {error}")),
            None => Err("the kernel lacks nft_queue".to_owned()),
        };
        let (frontends, obstacle) = (FrontendTable::default(), support.clone().err());
        (Self { frontends, shared, obstacle, _tasks: tasks }, support.ok())
    }

    /// Call before a transaction.
    pub(super) async fn pause(&self) -> OwnedMutexGuard<Applied> {
        self.shared.applied.clone().lock_owned().await
    }

    /// Call after a transaction has succeeded. Returns the frontends that should hold connections and cannot, each with
    /// its Service and the reason.
    pub(super) fn resume(
        &mut self,
        mut applied: OwnedMutexGuard<Applied>,
    ) -> Vec<(Arc<str>, Frontend, String)> {
        let mut problems = Vec::new();
        for change in self.frontends.take_changes() {
            let before = applied.0.remove(&change.at).map(|(_, offer)| offer);
            if before.as_ref().is_some_and(|offer| offer.is_held) {
                self.shared.release.notify_one();
            }
            let Some((service, offer)) = change.offer else { continue };
            // If it is held, the autoscaler is about to delete the pods, unless it hears of a connection.
            if !offer.serving.is_empty() && (offer.is_held || before.is_none_or(|old| old.serving.is_empty()))
            {
                self.shared.count.notify_one();
            }
            if let Some(why) = self.obstacle.as_ref().filter(|_| offer.is_held) {
                let why = format!("connections do not wake the workload, because {why}");
                problems.push((service.clone(), change.at, why));
            }
            applied.0.insert(change.at, (service, offer));
        }
        problems
    }
}
