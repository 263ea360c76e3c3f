//! Deletes the EndpointSlices of lost servers.
//!
//! Each server publishes its own slices for `kube-dns`, the `ingress-*` Services and those of dedicated Gateways. They
//! have no pod behind them, so nothing else withdraws them when the server dies.
//!
//! A server counts as lost when its address has left the `kubernetes` Service, which follows its 15 s lease in the
//! store, or when its Node is Unknown or gone. Neither test needs the lost server's cooperation, so both hold for
//! servers of any version. A server whose store has failed leaves that Service too, but its node keeps running through
//! another server, and keeps its slices.
//!
//! Every server runs this without leader election, which would add its own failover time. A wrong deletion is
//! harmless: a live server recreates its slice.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use isopod_api::keys::{DNS_MANAGER, INGRESS_MANAGER};
use isopod_api::kind::ApiObject;
use isopod_api::view::coordination::Lease;
use isopod_api::view::core::Node;
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::{Api, Change, Client, Clock, Informers, Store, SystemClock};
use isopod_rules::node::is_unreachable;
use kube::api::{DeleteParams, Preconditions};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Values of [`MANAGED_BY`] on the slices that servers publish for themselves.
const MANAGERS: [&str; 2] = [DNS_MANAGER, INGRESS_MANAGER];
/// The index in which those slices have the value [`SERVERS`].
const BY_MANAGER: &str = "lost-endpoints";
const SERVERS: &str = "servers";

/// How long a server must look lost before its slices are deleted, and the pause before a deletion is retried. API
/// servers rewrite the `kubernetes` endpoints at this interval, and can miss a server that has just started until then.
const GRACE: Duration = Duration::from_secs(5);

/// A kubelet renews its Lease every 10 s. That of a dead server is at least 15 s old when its slices are due.
const HEARTBEAT_AGE_MAX: jiff::SignedDuration = jiff::SignedDuration::from_secs(14);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// Runs until `stop`. `client` must be allowed to delete EndpointSlices.
pub fn expire_lost_endpoints(
    informers: Informers,
    client: Client,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        stop.run_until_cancelled(run(informers, client)).await;
    })
}

async fn run(informers: Informers, client: Client) {
    let (slices, nodes) = (informers.get::<EndpointSlice>(), informers.get::<Node>());
    slices.add_index(BY_MANAGER, |slice| Vec::from_iter(publisher(slice).map(|_| SERVERS.to_owned())));
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    slices.on_change(move |change| {
        if publisher(change.object()).is_some() || change.key().as_str() == "default/kubernetes" {
            wake.notify_one();
        }
    });
    let wake = changed.clone();
    nodes.on_change(move |change| {
        let facts = |node: &Node| (is_unreachable(node), addresses(node));
        if !matches!(change, Change::Updated { old, new } if facts(old) == facts(new)) {
            wake.notify_one();
        }
    });
    slices.wait_synced().await;
    nodes.wait_synced().await;
    let mut deadlines = Deadlines::default();
    loop {
        let lost = lost_slices(&slices.store(), &nodes.store());
        for uid in deadlines.update(lost.keys().cloned().collect(), Instant::now()) {
            let node = publisher(&lost[&uid]).and_then(|name| nodes.store().find("", name));
            if !OptionFuture::from(node.map(|node| is_running(&client, node))).await.unwrap_or(false) {
                delete(&client, &lost[&uid]).await;
            }
        }
        match deadlines.next() {
            Some(next) => drop(tokio::time::timeout_at(next, changed.notified()).await),
            None => changed.notified().await,
        }
    }
}

/// The slices of lost servers, by UID.
fn lost_slices(slices: &Store<EndpointSlice>, nodes: &Store<Node>) -> HashMap<String, Arc<EndpointSlice>> {
    let api_servers = slices.find("default", "kubernetes");
    let endpoints = api_servers.iter().flat_map(|slice| slice.endpoints());
    let api_servers: Vec<IpAddr> =
        endpoints.flat_map(|endpoint| endpoint.addresses()).filter_map(|ip| ip.parse().ok()).collect();
    let lost = slices.by_index(BY_MANAGER, SERVERS).into_iter().filter(|slice| {
        publisher(slice).is_some_and(|name| is_lost(nodes.find("", name).as_deref(), &api_servers))
    });
    lost.map(|slice| (slice.uid().to_owned(), slice)).collect()
}

/// The node of the server that published `slice`, if it is such a slice.
fn publisher(slice: &EndpointSlice) -> Option<&str> {
    let manager = slice.metadata().labels().get(MANAGED_BY)?;
    slice.endpoints().first()?.node_name().filter(|_| MANAGERS.contains(&manager))
}

fn is_lost(node: Option<&Node>, api_servers: &[IpAddr]) -> bool {
    let Some(node) = node else { return true };
    let own = addresses(node);
    // An empty list on either side is no evidence.
    let has_left =
        !api_servers.is_empty() && !own.is_empty() && !own.iter().any(|ip| api_servers.contains(ip));
    has_left || is_unreachable(node)
}

/// Whether the kubelet sends heartbeats. Its port tells of a stop sooner than its Lease does.
async fn is_running(client: &Client, node: Arc<Node>) -> bool {
    let lease = Api::<Lease>::namespaced(client.clone(), "kube-node-lease").get(node.name()).await;
    let renewed = lease.ok().and_then(|lease| lease.spec().renew_time().get());
    if renewed.is_none_or(|renewed| SystemClock.now().duration_since(renewed) > HEARTBEAT_AGE_MAX) {
        return false;
    }
    let port = u16::try_from(node.status().daemon_endpoints().kubelet_endpoint().port()).unwrap_or_default();
    let Some(ip) = addresses(&node).first().copied() else { return false };
    matches!(timeout(CONNECT_TIME_MAX, TcpStream::connect((ip, port))).await, Ok(Ok(_)))
}

fn addresses(node: &Node) -> Vec<IpAddr> {
    node.status().addresses().iter().filter_map(|address| address.address().parse().ok()).collect()
}

async fn delete(client: &Client, slice: &EndpointSlice) {
    let api = Api::<EndpointSlice>::namespaced(client.clone(), slice.namespace());
    let (name, node) = (slice.name(), publisher(slice));
    let [uid, resource_version] = [slice.uid(), slice.resource_version()].map(|text| Some(text.to_owned()));
    let params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
    match api.delete(name, &params).await {
        Ok(_) => info!(slice = name, node, "deleted the EndpointSlice of a lost server"),
        // Another server deleted it first, or its owner is back.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
        Err(error) => {
            warn!(slice = name, node, %error, "failed to delete the EndpointSlice of a lost server")
        }
    }
}

/// When each slice of a lost server is to be deleted, by UID.
#[derive(Default)]
struct Deadlines(HashMap<String, Instant>);

impl Deadlines {
    /// Records which slices are `lost` at `now`, and returns those that are due.
    fn update(&mut self, lost: HashSet<String>, now: Instant) -> Vec<String> {
        self.0.retain(|uid, _| lost.contains(uid));
        let mut due = Vec::new();
        for uid in lost {
            let deadline = self.0.entry(uid.clone()).or_insert(now + GRACE);
            if *deadline <= now {
                *deadline = now + GRACE;
                due.push(uid);
            }
        }
        due
    }

    fn next(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn a_server_is_lost_without_its_api_server_or_its_heartbeats() {
        let node = |ready: &str, address: &str| -> Node {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}],
                "addresses": [{"type": "InternalIP", "address": address}]});
            Node::from_json(json!({"metadata": {"name": "a"}, "status": status}))
        };
        let alive = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        for (ready, address, api_servers, lost) in [
            ("True", "192.0.2.1", &alive[..], false),
            ("True", "2001:db8:0::1", &alive, false),
            ("False", "192.0.2.1", &alive, false),
            ("True", "192.0.2.2", &alive, true),
            ("Unknown", "192.0.2.1", &alive, true),
            ("True", "192.0.2.2", &[], false),
            ("True", "a-hostname", &alive, false),
        ] {
            assert_eq!(is_lost(Some(&node(ready, address)), api_servers), lost, "{ready} {address}");
        }
        assert!(is_lost(None, &alive));
    }

    #[test]
    fn only_slices_published_by_servers_expire() {
        for (manager, node) in [
            ("isopod-dns", Some("a")),
            ("isopod-ingress", Some("a")),
            ("endpointslice-controller.k8s.io", None),
        ] {
            let slice = EndpointSlice::from_json(json!({"metadata": {"labels": {MANAGED_BY: manager}},
                "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.1"], "nodeName": "a"}]}));
            assert_eq!(publisher(&slice), node, "{manager}");
        }
    }

    #[test]
    fn slice_is_due_for_deletion_after_an_unbroken_grace_period() {
        let (mut deadlines, start) = (Deadlines::default(), Instant::now());
        let mut due = |lost: &[&str], periods: u32| {
            deadlines.update(lost.iter().map(ToString::to_string).collect(), start + GRACE * periods)
        };
        assert!(due(&["lost", "flaps"], 0).is_empty());
        assert!(due(&["lost"], 0).is_empty());
        assert_eq!(due(&["lost", "flaps"], 1), ["lost"]);
        assert!(due(&["lost"], 1).is_empty(), "a failed deletion is not retried at once");
        assert_eq!(due(&["lost"], 2), ["lost"]);
        assert!(due(&[], 3).is_empty());
        assert_eq!(deadlines.next(), None);
    }
}
