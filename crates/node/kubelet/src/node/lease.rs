//! The node's heartbeat: its Lease, renewed four times within its duration.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::coordination::{Lease, LeaseSpec};
use isopod_api::view::core::Node;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Time, View};
use isopod_client::recovery::{self, Remedy};
use isopod_client::{Api, Client, Clock};
use kube::api::PostParams;
use tokio::sync::{Notify, watch};

use crate::config::Config;
use crate::node::conditions::Conditions;

const NAMESPACE: &str = "kube-node-lease";
const RETRY: Duration = Duration::from_millis(500);
/// The timeout of a renewal. It leaves time for another one before the node counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The dependencies of the heartbeat.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) conditions: Arc<Conditions>,
}

impl Context {
    /// The Node as last written or seen.
    fn node(&self) -> Arc<Node> {
        self.node.borrow().clone()
    }
}

/// Renews the lease until shutdown. Notifies `changed` when the node's view of the cluster has become stale.
pub(crate) async fn run(cx: Arc<Context>, changed: Arc<Notify>) {
    let api: Api<Lease> = Api::namespaced(cx.client.clone(), NAMESPACE);
    let mut held: Option<Lease> = None;
    let mut acknowledged = None;
    loop {
        let renewal = tokio::time::timeout(TIMEOUT, renew(&cx, &api, held.take(), &mut acknowledged));
        match renewal.await.unwrap_or_else(|late| Err(kube::Error::Service(late.into()))) {
            Ok(lease) => {
                acknowledged = version(&lease);
                if cx.conditions.view.renewed(cx.config.lease_renew) {
                    changed.notify_one();
                }
                held = Some(lease);
                tokio::time::sleep(cx.config.lease_renew).await;
            }
            Err(error) => {
                cx.conditions.view.failed();
                tracing::debug!(error = &error as &dyn std::error::Error, "failed to renew node lease");
                tokio::time::sleep(RETRY.min(cx.config.lease_renew)).await;
            }
        }
    }
}

fn version(lease: &Lease) -> Option<u64> {
    lease.resource_version().parse().ok()
}

/// Updates the cached Lease. Fetches it first if there is none or another writer changed it. `acknowledged` is the
/// version of the last renewal.
async fn renew(
    cx: &Context,
    api: &Api<Lease>,
    held: Option<Lease>,
    acknowledged: &mut Option<u64>,
) -> Result<Lease, kube::Error> {
    let name = &cx.config.node_name;
    let params = PostParams::default();
    let mut lease = match held {
        Some(lease) => lease,
        None => {
            let stored = api.get_opt(name).await?;
            // This shows a restored store even if its revision has overtaken those of the watches meanwhile.
            if stored.as_ref().and_then(version) < acknowledged.take() {
                tracing::warn!("node lease is missing or older than its last renewal, relisting all watches");
                recovery::request(Remedy::Relist);
            }
            match stored {
                Some(lease) => lease,
                None => return api.create(&params, &fill(cx, Lease::named(NAMESPACE, name))).await,
            }
        }
    };
    lease = fill(cx, lease);
    lease.metadata_mut().remove(ObjectMeta::MANAGED_FIELDS);
    api.replace(name, &params, &lease).await
}

fn fill(cx: &Context, mut lease: Lease) -> Lease {
    let (name, node) = (&cx.config.node_name, cx.node());
    if !node.uid().is_empty() {
        lease
            .metadata_mut()
            .set(ObjectMeta::OWNER_REFERENCES, [crate::objects::owner("Node", name, node.uid())]);
    }
    lease
        .spec_mut()
        .set(LeaseSpec::HOLDER_IDENTITY, name)
        .set(LeaseSpec::LEASE_DURATION_SECONDS, cx.config.lease_duration_seconds)
        .set(LeaseSpec::RENEW_TIME, Time::with_microseconds(cx.clock.now()));
    lease
}
