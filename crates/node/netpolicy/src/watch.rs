//! The watch loop: runs [`Enforcer::sync`] when API objects or sandboxes change.

use crate::Config;
use crate::enforcer::Enforcer;
use crate::sandboxes::{DirtyKeys, Kind, PodWaiter, Shared, is_pod};
use isopod_backoff::Backoff;
use isopod_client::{EventRecorder, Informer, Informers, ObjectKey, Scope};
use isopod_controller_manager_core::endpointslice::MANAGED_BY;
use isopod_controller_manager_core::network_policy_peers::CONTROLLER;
use isopod_netfilter::monitor::{self, Monitor};
use isopod_netpolicy_core::{Key, Pod, Ruleset, TABLE};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum interval between syncs. Changes in between are batched into one transaction.
const REST: Duration = Duration::from_millis(5);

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
        let told = Scope::labels(&format!("{MANAGED_BY}={CONTROLLER}"));
        let (pods, namespaces) = (informers.scoped::<core::Pod>(own), informers.get::<core::Namespace>());
        let slices = informers.scoped::<EndpointSlice>(told);
        follow(&pods, shared, Kind::Pod);
        follow(&namespaces, shared, Kind::Namespace);
        follow(&slices, shared, Kind::Peers);
        pods.wait_synced().await;
        namespaces.wait_synced().await;
        slices.wait_synced().await;
        Self { pods, namespaces, slices }
    }
}

fn follow<K: kube::Resource + Send + Sync + 'static>(
    informer: &Informer<K>,
    shared: &Arc<Shared>,
    kind: Kind,
) {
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
    fn take_in(&mut self, dirty: &DirtyKeys) {
        for name in &dirty.policies {
            self.rules.set_policy(key(name), self.policies.store().get(name).as_deref());
        }
        let Some(peers) = &self.peers else { return };
        for name in &dirty.namespaces {
            let namespace = peers.namespaces.store().get(name);
            let labels = namespace.map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
            self.rules.set_namespace(name.name(), labels);
        }
        for name in &dirty.pods {
            let pod = peers.pods.store().get(name);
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
            peers.pods.store().get(&waiting.pod).is_some_and(|pod| is_pod(&pod, &waiting.uid))
        };
        !has_policies || self.peers.as_ref().is_some_and(known)
    }
}

/// Waits until this node may list policies. Another distribution's control plane may not grant that; pods then start
/// without enforcement.
async fn permission(informers: &Informers, shared: &Shared) {
    let api = kube::Api::<NetworkPolicy>::all(informers.client());
    let (mut told, mut backoff) = (false, Backoff::new(RETRY_MIN, RETRY_MAX));
    // Connection errors are left to the informers, which retry.
    while let Err(kube::Error::Api(status)) = api.list(&ListParams::default().limit(1)).await
        && status.code == 403
    {
        shared.set_refused(true);
        if !std::mem::replace(&mut told, true) {
            tracing::warn!(
                why = status.message,
                "network policies are not enforced: this node is forbidden to list them"
            );
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    shared.set_refused(false);
}

/// Watches the API and syncs forever.
pub(crate) async fn run(
    config: &Config,
    informers: &Informers,
    recorder: &EventRecorder,
    shared: &Arc<Shared>,
) {
    permission(informers, shared).await;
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
        // Checked before the objects are read, so that everything known at this point is included in this sync.
        let (ready, later): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|waiting| follower.knows(waiting));
        waiting = later;
        for PodWaiter { pod, .. } in &ready {
            let policies = follower.policies.store().list_namespace(pod.namespace());
            dirty.policies.extend(policies.iter().map(|policy| ObjectKey::of(&**policy)));
            dirty.pods.insert(pod.clone());
        }
        follower.take_in(&dirty);
        let pods = follower.peers.as_ref().map(|peers| peers.pods.store());
        let mut next = checked + CHECK_PERIOD;
        match enforcer.sync(&mut follower.rules, pods.as_ref(), recorder).await {
            Ok(()) => {
                backoff.reset();
                for waiting in ready {
                    // The waiter may have timed out.
                    let _ = waiting.done.send(());
                }
            }
            Err(error) => {
                let pause = backoff.next_delay();
                tracing::warn!(%error, retry_in = ?pause, "failed to apply network policies");
                waiting.extend(ready);
                next = next.min(Instant::now() + pause);
            }
        }
        let mut is_suspect = false;
        tokio::select! {
            () = deletions.changed() => is_suspect = true,
            () = shared.wake.notified() => tokio::time::sleep(REST).await,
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
