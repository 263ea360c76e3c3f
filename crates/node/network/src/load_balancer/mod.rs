//! Announces the addresses that LoadBalancer Services have from the pool, each on one node at a time.
//!
//! The controller manager assigns the addresses, and kube-proxy serves them on every node. This crate only makes the
//! link deliver their packets to one node. The nodes [elect](election) it on the link itself and not with a Lease, so an
//! address stays, and fails over, while the API is down, and agents need no right to write.
//!
//! A node that is cordoned, stops or has a stale [`view`] of the cluster hands its addresses to a node that is better off,
//! which [relays](relay) the open connections back.
//!
//! Until a Service has such an address, this is one handler of an informer that runs anyway.

mod announcer;
mod election;
pub(crate) mod relay;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::{AddressType, EndpointSlice};
use isopod_client::index_keys::service_of;
use isopod_client::{Change, Client, EventRecorder, Informer, Informers, ObjectKey, Scope};
use isopod_connections::handover::{self, Departure};
use isopod_connections::virtual_ip::Rank;
use isopod_netfilter::Protocol;
use isopod_netfilter::conntrack::{self, Translated};
use isopod_netfilter::netlink::Netlink;
use isopod_rules::load_balancer::{is_excluded, is_local, pool_addresses};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use announcer::{Announcer, Candidacy, Part};
use view::ClusterView;

/// How often a node that is stopping looks for open connections.
const DRAIN_POLL: Duration = Duration::from_millis(200);
/// Indexes Services with addresses from the pool under the empty key, and EndpointSlices by their Service.
const INDEX: &str = "load-balancer";

/// This node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name of its Node.
    pub node_name: String,
    /// Its addresses.
    pub node_ips: Vec<IpAddr>,
}

/// Takes part in announcing addresses until `shutdown`. `informers` are kube-proxy's, and may be stale. An answer
/// to `client` shows that they are not.
pub fn run(
    config: Config,
    client: Client,
    informers: Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        shutdown.run_until_cancelled(follow(config, client, informers)).await;
    })
}

fn is_pooled(service: &Service) -> bool {
    !pool_addresses(service).is_empty()
}

async fn follow(config: Config, client: Client, informers: Informers) {
    let (services, changed) = (informers.get::<Service>(), Arc::new(Notify::new()));
    wake_on(&services, &changed, is_pooled);
    changed.notified().await;

    services.add_index(INDEX, |service| is_pooled(service).then(String::new).into_iter().collect());
    let slices = informers.get::<EndpointSlice>();
    slices.add_index(INDEX, |slice| service_of(slice).into_iter().collect());
    let known = services.store();
    wake_on(&slices, &changed, move |slice| {
        let service = service_of(slice).and_then(|key| known.get(&ObjectKey::from(key.as_str())));
        service.is_some_and(|service| is_pooled(&service) && is_local(&service))
    });
    let own = informers.scoped::<Node>(Scope::fields(&format!("metadata.name={}", config.node_name)));
    wake_on(&own, &changed, |_| true);
    tokio::join!(services.wait_synced(), slices.wait_synced(), own.wait_synced());

    let events = EventRecorder::new(client.clone(), "isopod-load-balancer", &config.node_name);
    let events = events.of(isopod_metrics::Target::Proxy);
    let (view, checks) = ClusterView::new(client, &config.node_name);
    // A process that was killed may have left it.
    let _ = isopod_netfilter::tables::remove(relay::TABLE).await;
    let (relays, mut departure) = (Arc::default(), Departure::delay());
    let (mut running, mut tasks) = (BTreeMap::<IpAddr, Running>::new(), JoinSet::new());
    let compete = async {
        loop {
            let rank = own.store().find("", &config.node_name).map_or(Rank::Leaving, |node| rank_of(&node));
            let pooled =
                if rank == Rank::Leaving { Vec::new() } else { services.store().by_index(INDEX, "") };
            let slices_of =
                |service: &Service| slices.store().by_index(INDEX, ObjectKey::of(service).as_str());
            let wanted = candidacies(&pooled, &config.node_name, slices_of);
            running
                .iter()
                .filter(|(address, _)| !wanted.contains_key(address))
                .for_each(|(_, one)| one.leave());
            for (address, service) in wanted {
                let offered = Candidacy { service, rank };
                let start = || {
                    let ((sender, candidacy), (part, receiver)) =
                        (watch::channel(offered.clone()), watch::channel(Part::Standby));
                    let (config, events, view, relays) =
                        (config.clone(), events.clone(), view.clone(), Arc::clone(&relays));
                    tasks.spawn(Announcer { address, config, events, view, relays, candidacy, part }.run());
                    Running { candidacy: sender, part: receiver }
                };
                running.entry(address).or_insert_with(start).candidacy.send_replace(offered);
            }
            tokio::select! {
                () = changed.notified() => {}
                Some(Ok(address)) = tasks.join_next() => drop(running.remove(&address)),
                () = departure.begun() => break,
            }
        }
        hand_over(running).await;
    };
    tokio::select! {
        () = checks => {}
        () = compete => {}
    }
    drop(departure);
    // They answer the new holders until the components stop.
    while tasks.join_next().await.is_some() {}
}

/// The handle of an [`Announcer`].
struct Running {
    candidacy: watch::Sender<Candidacy>,
    part: watch::Receiver<Part>,
}

impl Running {
    fn leave(&self) {
        self.candidacy.send_modify(|candidacy| candidacy.rank = Rank::Leaving);
    }
}

/// What a node's own object says about it. One that reports that it is not Ready is shutting down, or has a fault.
fn rank_of(node: &Node) -> Rank {
    let mut conditions = node.status().conditions().iter();
    let is_unready =
        conditions.any(|condition| condition.type_() == "Ready" && condition.status() == "False");
    match is_excluded(node) {
        true => Rank::Leaving,
        false if node.spec().unschedulable() || is_unready => Rank::Cordoned,
        false => Rank::Fit,
    }
}

/// Gives up all addresses, and lets the connections at those that have a new holder finish.
async fn hand_over(running: BTreeMap<IpAddr, Running>) {
    running.values().for_each(Running::leave);
    let mut lingering = BTreeSet::new();
    for (address, mut one) in running {
        if one.part.wait_for(|part| *part != Part::Holder).await.is_ok_and(|part| *part == Part::Lingering) {
            lingering.insert(address);
        }
    }
    if !lingering.is_empty() {
        let closed = tokio::time::timeout(handover::GRACE, until_closed(Arc::new(lingering)));
        let _ = tokio::join!(closed, handover::finish_requests());
    }
}

/// Waits until kube-proxy's rules forward no TCP connection from one of these addresses.
async fn until_closed(addresses: Arc<BTreeSet<IpAddr>>) {
    let mut netlink = Netlink::default();
    loop {
        let addresses = addresses.clone();
        let open = move |one: Translated| {
            (one.is_open && one.protocol == Protocol::Tcp && addresses.contains(&one.to.ip())).then_some(())
        };
        if netlink
            .with(|channel| conntrack::list_translated(channel, open))
            .await
            .unwrap_or_default()
            .is_empty()
        {
            return;
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

/// Notifies of each change of an object that `matters`, before or after it.
fn wake_on<K>(
    informer: &Informer<K>,
    changed: &Arc<Notify>,
    matters: impl Fn(&K) -> bool + Send + Sync + 'static,
) where
    K: ApiObject,
{
    let changed = changed.clone();
    informer.on_change(move |change| {
        if matters(change.object()) || matches!(change, Change::Updated { old, .. } if matters(old)) {
            changed.notify_one();
        }
    });
}

/// The addresses at which this node can serve every Service that has them, each with the one that gets its events.
fn candidacies(
    services: &[Arc<Service>],
    node: &str,
    slices_of: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
) -> BTreeMap<IpAddr, Arc<Service>> {
    let (mut all, mut unserved) = (BTreeMap::new(), BTreeSet::new());
    for service in services {
        for address in pool_addresses(service) {
            all.insert(address, service.clone());
            if is_local(service) && !slices_of(service).iter().any(|slice| has_endpoint(slice, node, address))
            {
                unserved.insert(address);
            }
        }
    }
    all.retain(|address, _| !unserved.contains(address));
    all
}

/// Whether a slice has a ready endpoint on the node, in the IP family of `address`.
fn has_endpoint(slice: &EndpointSlice, node: &str, address: IpAddr) -> bool {
    slice.address_type() == if address.is_ipv4() { AddressType::IPv4 } else { AddressType::IPv6 }
        && slice.endpoints().iter().any(|endpoint| {
            endpoint.node_name() == Some(node) && endpoint.conditions().ready() != Some(false)
        })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::keys::POOL_ADDRESSES;
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn local_policy_needs_a_ready_endpoint_for_every_service_of_the_address() {
        let service = |name: &str, ip: &str, policy: &str, condition: &str| {
            let condition = json!({"type": condition, "status": "True", "reason": "", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let service = json!({"metadata": {"name": name}, "spec": {"externalTrafficPolicy": policy},
                "status": {"loadBalancer": {"ingress": [{"ip": ip}]}, "conditions": [condition]}});
            Arc::new(Service::from_json(service))
        };
        let services = [
            service("remote", "192.0.2.1", "Cluster", POOL_ADDRESSES),
            service("ready", "192.0.2.2", "Local", POOL_ADDRESSES),
            service("unready", "192.0.2.3", "Local", POOL_ADDRESSES),
            service("ready", "192.0.2.4", "Local", POOL_ADDRESSES),
            service("remote", "192.0.2.4", "Local", POOL_ADDRESSES),
            service("ready", "2001:db8::5", "Local", POOL_ADDRESSES),
            service("ready", "192.0.2.6", "Cluster", "OfAnotherLoadBalancer"),
        ];
        let slices_of = |service: &Service| {
            let name = service.name();
            let endpoint = json!({"addresses": [], "nodeName": if name == "remote" { "b" } else { "a" },
                "conditions": {"ready": name != "unready"}});
            vec![Arc::new(EndpointSlice::from_json(json!({"addressType": "IPv4", "endpoints": [endpoint]})))]
        };
        let addresses: Vec<_> =
            candidacies(&services, "a", slices_of).keys().map(IpAddr::to_string).collect();
        assert_eq!(addresses, ["192.0.2.1", "192.0.2.2"]);
    }
}
