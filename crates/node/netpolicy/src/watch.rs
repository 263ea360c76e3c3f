//! The watch loop: runs [`Enforcer::sync`] when API objects or sandboxes change.

use crate::enforcer::Enforcer;
use crate::sandboxes::{DirtyKeys, Kind, PodWaiter, Sandbox, Shared, is_pod};
use crate::{Config, NotEnforced};
use isopod_api::keys::NETWORK_POLICY_PEERS_MANAGER;
use isopod_api::kind::ApiObject;
use isopod_api::view::core;
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::networking::NetworkPolicy;
use isopod_api::well_known::ENDPOINT_SLICE_MANAGED_BY;
use isopod_backoff::Backoff;
use isopod_client::{EventRecorder, Informer, Informers, ObjectKey, Scope};
use isopod_netfilter::monitor::{self, Monitor};
use isopod_netpolicy_core::{Key, Pod, Ruleset, TABLE};
use kube::api::ListParams;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum interval between syncs. Changes in between are batched into one transaction.
const SYNC_INTERVAL_MIN: Duration = Duration::from_millis(5);

/// Backoff after a failed sync.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// How often to check that the rules still exist, besides when the kernel reports a deletion.
const CHECK_PERIOD: Duration = Duration::from_secs(60);

/// The informers that resolve policy selectors. Started with the first policy.
struct Peers {
    /// The pods of this node.
    pods: Informer<core::Pod>,
    namespaces: Informer<core::Namespace>,
    /// All pods, as published by the network policy peers controller.
    slices: Informer<EndpointSlice>,
}

impl Peers {
    async fn start(config: &Config, informers: &Informers, shared: &Arc<Shared>) -> Self {
        let own = Scope::fields(&format!("spec.nodeName={}", config.node_name));
        let of_peers = Scope::labels(&format!("{ENDPOINT_SLICE_MANAGED_BY}={NETWORK_POLICY_PEERS_MANAGER}"));
        let (pods, namespaces) = (informers.scoped::<core::Pod>(own), informers.get::<core::Namespace>());
        let slices = informers.scoped::<EndpointSlice>(of_peers);
        follow(&pods, shared, Kind::Pod);
        follow(&namespaces, shared, Kind::Namespace);
        follow(&slices, shared, Kind::Peers);
        pods.wait_synced().await;
        namespaces.wait_synced().await;
        slices.wait_synced().await;
        Self { pods, namespaces, slices }
    }
}

fn follow<K: ApiObject>(informer: &Informer<K>, shared: &Arc<Shared>, kind: Kind) {
    let shared = shared.clone();
    informer.on_change(move |change| shared.mark(kind, [change.key()]));
}

struct Follower<'a> {
    shared: &'a Arc<Shared>,
    policies: Informer<NetworkPolicy>,
    peers: Option<Peers>,
    rules: Ruleset,
}

fn key(key: &ObjectKey) -> Key {
    (key.namespace().to_owned(), key.name().to_owned())
}

impl Follower<'_> {
    /// Updates the ruleset with the changed objects.
    fn apply_changes(&mut self, dirty: &DirtyKeys) {
        for name in &dirty.policies {
            self.rules.set_policy(key(name), self.policies.store().get(name).as_deref());
        }
        let Some(peers) = &self.peers else { return };
        for name in &dirty.namespaces {
            let namespace = peers.namespaces.store().get(name);
            let labels = namespace.map(|namespace| namespace.metadata().labels().to_map());
            self.rules.set_namespace(name.name(), labels);
        }
        for name in &dirty.pods {
            let pod = peers.pods.store().get(name);
            if pod.is_none() {
                // The record of an external runtime's sandbox, which nobody detaches.
                self.shared.detached(&name.to_string());
            }
            let pod = pod.and_then(|pod| Pod::local(&pod, self.shared.addresses(&pod)));
            self.rules.set_pod(key(name), pod);
        }
        for name in &dirty.peers {
            let pods = peers.slices.store().get(name).and_then(|slice| Pod::peers(&slice));
            // No pod has a name like this.
            let key = (name.namespace().to_owned(), format!("slice {}", name.name()));
            self.rules.set_pod(key, pods);
        }
    }

    /// Whether the caches have everything that a new pod's rules depend on.
    fn knows(&self, waiting: &PodWaiter) -> bool {
        let has_policies = !self.policies.store().list_namespace(waiting.pod.namespace()).is_empty();
        let known = |peers: &Peers| {
            // A terminated pod gets no rules, and the mirror of a static pod is one until its status is updated.
            let pod = peers.pods.store().get(&waiting.pod);
            pod.is_some_and(|pod| {
                is_pod(&pod, &waiting.sandbox.uid) && Pod::local(&pod, Vec::new()).is_some()
            })
        };
        !has_policies || self.peers.as_ref().is_some_and(known)
    }
}

/// Waits until this node may list policies, which another distribution's control plane may not grant.
async fn permission(config: &Config, informers: &Informers, shared: &Shared) {
    let api = isopod_client::Api::<NetworkPolicy>::all(informers.client());
    let (mut is_logged, mut backoff) = (false, Backoff::new(RETRY_MIN, RETRY_MAX));
    loop {
        match api.list(&ListParams::default().limit(1)).await {
            Ok(_) => break,
            Err(kube::Error::Api(status)) if status.code == 403 => {
                shared.set_forbidden(Some(if config.is_opt_in {
                    Ok(())
                } else {
                    Err(NotEnforced::Forbidden)
                }));
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(
                        why = status.message,
                        "network policies are not enforced: this node is forbidden to list them"
                    );
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
            // The informer notices first that the API server is back, but not that it forbids the list.
            Err(_) => {
                let policies = informers.get::<NetworkPolicy>();
                if tokio::time::timeout(backoff.next_delay(), policies.wait_synced()).await.is_ok() {
                    break;
                }
            }
        }
    }
    shared.set_forbidden(None);
}

/// Answers the waiters whose rules were part of a sync. An `obstacle` concerns only the pods that a policy selects.
fn release(ready: Vec<PodWaiter>, rules: &Ruleset, obstacle: Option<NotEnforced>) {
    let isolated =
        if obstacle.is_some() && !ready.is_empty() { rules.isolated() } else { Default::default() };
    for waiting in ready {
        let own = obstacle.clone().filter(|_| isolated.contains(&key(&waiting.pod)));
        waiting.answer(own.map_or(Ok(()), Err));
    }
}

/// Watches the API and syncs forever.
pub(crate) async fn run(
    config: &Config,
    informers: &Informers,
    recorder: &EventRecorder,
    shared: &Arc<Shared>,
) {
    permission(config, informers, shared).await;
    let policies = informers.get::<NetworkPolicy>();
    follow(&policies, shared, Kind::Policy);
    let mut enforcer = Enforcer::find().await;
    policies.wait_synced().await;
    let rules = Ruleset::new(config.families());
    let mut follower = Follower { shared, policies, peers: None, rules };
    let (mut backoff, mut checked) = (Backoff::new(RETRY_MIN, RETRY_MAX), Instant::now());
    let mut waiting: Vec<PodWaiter> = Vec::new();
    let mut deletions = Monitor::open(monitor::Scope::Deletions(TABLE));
    loop {
        if follower.peers.is_none() && !follower.policies.store().is_empty() {
            follower.peers = Some(Peers::start(config, informers, shared).await);
        }
        let mut dirty = shared.take();
        waiting.append(&mut dirty.waiting);
        waiting.retain(|waiting| !waiting.done.is_closed());
        // Checked before the objects are read, so that everything known at this point is included in this sync.
        let (ready, later): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|waiting| follower.knows(waiting));
        waiting = later;
        for PodWaiter { pod, sandbox, .. } in &ready {
            if follower.peers.is_some() && shared.uses_reported_ips.load(Ordering::Relaxed) {
                // One record for each pod, which its next sandbox replaces.
                shared.attached(Sandbox { id: pod.to_string(), ..sandbox.clone() });
            }
            let policies = follower.policies.store().list_namespace(pod.namespace());
            dirty.policies.extend(policies.iter().map(|policy| ObjectKey::of(&**policy)));
            dirty.pods.insert(pod.clone());
        }
        follower.apply_changes(&dirty);
        let pods = follower.peers.as_ref().map(|peers| peers.pods.store());
        let mut next = checked + CHECK_PERIOD;
        match enforcer.sync(&mut follower.rules, pods.as_ref(), recorder).await {
            Ok(()) => {
                backoff.reset();
                release(ready, &follower.rules, enforcer.obstacle());
            }
            Err(error) => {
                let pause = backoff.next_delay();
                tracing::warn!(%error, retry_in = ?pause, "failed to apply network policies");
                release(ready, &follower.rules, Some(NotEnforced::Rejected(error.to_string())));
                next = next.min(Instant::now() + pause);
            }
        }
        let mut is_suspect = false;
        tokio::select! {
            change = deletions.changed() => {
                enforcer.note(change);
                is_suspect = true;
            }
            () = shared.wake.notified() => tokio::time::sleep(SYNC_INTERVAL_MIN).await,
            () = tokio::time::sleep_until(next) => {}
        }
        if is_suspect || checked.elapsed() >= CHECK_PERIOD {
            checked = Instant::now();
            if !enforcer.check(&mut follower.rules).await {
                tracing::warn!("network policy rules are missing from the kernel, restoring them");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_nftables::Family;
    use serde_json::json;
    use tokio::sync::oneshot;

    #[test]
    fn rejected_rules_hold_back_only_the_pods_that_a_policy_selects() {
        let mut rules = Ruleset::new(vec![Family::V4]);
        let policy = json!({"metadata": {}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}}});
        rules.set_policy(("ns".into(), "deny".into()), Some(&serde_json::from_value(policy).unwrap()));
        let rejected = NotEnforced::Rejected("no memory".into());
        for (name, want) in [("web", Err(rejected.clone())), ("other", Ok(()))] {
            let (pod, labels) = (ObjectKey::new("ns", name), [("app".to_owned(), name.to_owned())].into());
            let ips: Vec<std::net::IpAddr> = vec![[10, 42, 0, 2].into()];
            rules.set_pod(key(&pod), Some(Pod { labels, ips: ips.clone(), ports: Vec::new(), local: true }));
            let sandbox =
                Sandbox { id: name.into(), namespace: "ns".into(), name: name.into(), uid: name.into(), ips };
            let (done, mut completion) = oneshot::channel();
            release(vec![PodWaiter { pod, sandbox, done }], &rules, Some(rejected.clone()));
            assert_eq!(completion.try_recv(), Ok(want));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_may_not_list_policies_starts_pods_only_if_they_are_opt_in() {
        for (is_opt_in, want) in [(false, Err(NotEnforced::Forbidden)), (true, Ok(()))] {
            // The API server is not up yet at the first request.
            let mut codes = [503].into_iter();
            let server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
                let code: u16 = codes.next().unwrap_or(403);
                let status = json!({"kind": "Status", "status": "Failure", "code": code}).to_string();
                let body = kube::client::Body::from(status.into_bytes());
                std::future::ready(http::Response::builder().status(code).body(body))
            });
            let stop = tokio_util::sync::CancellationToken::new();
            let informers = Informers::new(isopod_client::Client::new(server, "default"), stop.clone());
            let config = Config { node_name: "a".into(), cluster_cidrs: Vec::new(), is_opt_in };
            let (shared, name) = (Shared::default(), String::from("web"));
            let sandbox = Sandbox {
                id: name.clone(),
                namespace: "ns".into(),
                uid: name.clone(),
                name,
                ips: Vec::new(),
            };
            let answer = tokio::select! {
                () = permission(&config, &informers, &shared) => None,
                answer = crate::guard::wait_for_rules(&shared, sandbox) => Some(answer),
            };
            assert_eq!(answer, Some(want));
            stop.cancel();
        }
    }
}
