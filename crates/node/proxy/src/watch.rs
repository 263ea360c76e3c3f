//! The watch loop: runs [`Proxier::sync`] when API objects change.

use crate::Error;
use crate::backend::{self, Mode, PortProblem};
use crate::config::Config;
use crate::convert::{self, NodeInfo};
use crate::health::Health;
use crate::local_dns;
use crate::metrics::{ENDPOINT_CHANGES, SERVICE_CHANGES, TRIGGERS_MAX, Trigger};
use crate::proxier::Proxier;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::networking::ServiceCIDR;
use isopod_backoff::Backoff;
use isopod_client::index_keys::service_of;
use isopod_client::{
    Change, Clock, EventRecorder, EventType, Informer, Informers, ObjectKey, Scope, SystemClock,
    object_reference,
};
use isopod_connections::silent::{self, AddressSet};
use isopod_netfilter::monitor::{self, Monitor};
use isopod_rules::traffic::Activation;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Index of slices by the Service they belong to.
const BY_SERVICE: &str = "proxy-service";

/// Index that holds, under the empty string, the Service with the cluster DNS address.
const HOLDS_DNS_IP: &str = "proxy-holds-dns-ip";

/// Time limit for redirecting DNS to other nodes at shutdown.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Debounce delay after a first change, since a rollout touches several objects at once.
const SETTLE: Duration = Duration::from_millis(1);

/// The next transaction is delayed by this multiple of the last one's duration, at most [`PERIOD_MAX`], which bounds
/// CPU use under a stream of changes.
const PAUSE_FACTOR: u32 = 10;
const PERIOD_MAX: Duration = Duration::from_millis(50);

/// Backoff after a failed sync.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Services to resync. Bounded by the number of Services.
#[derive(Default)]
struct DirtyKeys {
    services: Mutex<BTreeSet<String>>,
    node: Mutex<bool>,
    /// Whether any Service has had an autoscaler's marker.
    has_marker: AtomicBool,
    /// Causes of the EndpointSlice changes that are not programmed yet, oldest first.
    triggers: Mutex<Vec<Trigger>>,
    wake: Notify,
}

struct Sources {
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    /// Not waited for: Services work without them.
    service_cidrs: Informer<ServiceCIDR>,
    dirty: Arc<DirtyKeys>,
}

impl Sources {
    fn start(config: &Config, informers: &Informers, health: &Arc<Health>) -> Self {
        let dirty = Arc::new(DirtyKeys::default());
        let services = informers.get::<Service>();
        let slices = informers.get::<EndpointSlice>();
        let nodes = informers.scoped::<Node>(Scope::fields(&format!("metadata.name={}", config.node_name)));
        slices.add_index(BY_SERVICE, |slice: &EndpointSlice| service_of(slice).into_iter().collect());
        let mark = {
            let (dirty, health) = (dirty.clone(), health.clone());
            move |names: &mut dyn Iterator<Item = String>| {
                dirty.services.lock().extend(names);
                health.queued();
                dirty.wake.notify_one();
            }
        };
        services.on_change({
            let mark = mark.clone();
            move |change| {
                SERVICE_CHANGES.inc();
                mark(&mut std::iter::once(change.key().to_string()));
            }
        });
        if let Some(dns) = &config.local_dns {
            let (indexed, dns, mark) = (dns.clone(), dns.clone(), mark.clone());
            services.add_index(HOLDS_DNS_IP, move |service: &Service| {
                indexed.is_held_by(service).then(String::new).into_iter().collect()
            });
            services.on_change(move |change| {
                let held = matches!(change, Change::Updated { old, .. } if dns.is_held_by(old));
                if held || dns.is_held_by(change.object()) {
                    mark(&mut std::iter::once(local_dns::SERVICE.to_owned()));
                }
            });
        }
        let (pending, started) = (dirty.clone(), SystemClock.now());
        slices.on_change(move |change| {
            let old = match change {
                Change::Updated { old, .. } => Some(old),
                _ => None,
            };
            // A slice that gains the label of another proxy loses its rules.
            let mut ours =
                old.into_iter().chain([change.object()]).filter(|slice| convert::is_ours(slice)).peekable();
            if ours.peek().is_some() {
                ENDPOINT_CHANGES.inc();
                if Activation::of_marker(change.object()).is_some() {
                    pending.has_marker.store(true, Ordering::Relaxed);
                }
                if let Some(trigger) = Trigger::of(change, started) {
                    let mut triggers = pending.triggers.lock();
                    if triggers.len() < TRIGGERS_MAX {
                        triggers.push(trigger);
                    }
                }
                mark(&mut ours.filter_map(|slice| service_of(slice)));
            }
        });
        let mark_node = {
            let dirty = dirty.clone();
            move || {
                *dirty.node.lock() = true;
                dirty.wake.notify_one();
            }
        };
        let service_cidrs = informers.get::<ServiceCIDR>();
        service_cidrs.on_change({
            let mark_node = mark_node.clone();
            move |_| mark_node()
        });
        nodes.on_change(move |_| mark_node());
        Self { services, slices, nodes, service_cidrs, dirty }
    }

    async fn wait_synced(&self) {
        self.services.wait_synced().await;
        self.slices.wait_synced().await;
        self.nodes.wait_synced().await;
    }

    fn all_names(&self, config: &Config) -> impl Iterator<Item = String> + use<> {
        let names = self.services.store().keys().into_iter().map(|key| key.to_string());
        names.chain(config.local_dns.as_ref().map(|_| local_dns::SERVICE.to_owned()))
    }

    /// Hands what changed to the proxier.
    fn drain(&self, config: &Config, proxier: &mut Proxier<'_>) {
        let mut names = std::mem::take(&mut *self.dirty.services.lock());
        if std::mem::take(&mut *self.dirty.node.lock()) {
            let node = self.nodes.store().find("", &config.node_name);
            let mut info = node.as_deref().map(NodeInfo::of).unwrap_or_default();
            for object in self.service_cidrs.store().list() {
                let cidrs = object.spec().cidrs().iter();
                info.service_cidrs.extend(cidrs.filter_map(|cidr| cidr.parse::<ipnet::IpNet>().ok()));
            }
            if proxier.set_node(info) {
                names.extend(self.all_names(config));
            }
        }
        for name in names {
            let mut service = self.services.store().get(&ObjectKey::from(name.as_str()));
            if let Some(dns) = &config.local_dns
                && name == local_dns::SERVICE
                && service.is_none()
                && !proxier.dns_listening.is_empty()
                && self.services.store().by_index(HOLDS_DNS_IP, "").is_empty()
            {
                service = Some(Arc::new(dns.implicit_service()));
            }
            let slices = self.slices.store().by_index(BY_SERVICE, &name);
            proxier.set_service(&name, service.as_deref(), &slices);
        }
    }

    /// Records where the DNS server of this process listens, for the next [`drain`](Self::drain).
    fn set_dns(&self, proxier: &mut Proxier<'_>, listening: Vec<SocketAddr>) {
        proxier.dns_listening = listening;
        self.dirty.services.lock().insert(local_dns::SERVICE.to_owned());
    }

    /// Records which addresses are silent, for the next [`drain`](Self::drain).
    fn set_silent(&self, proxier: &mut Proxier<'_>, silent: &AddressSet) {
        let before = proxier.set_silent(silent.clone());
        let slices = self.slices.store().list();
        let affected = slices.iter().filter(|slice| {
            let addresses = slice.endpoints().iter().filter_map(|endpoint| endpoint.addresses().first());
            addresses.filter_map(isopod_api::ip::parse).any(|ip| before.contains(ip) != silent.contains(ip))
        });
        let names = Vec::from_iter(affected.filter_map(|slice| service_of(slice)));
        self.dirty.services.lock().extend(names);
    }

    /// The nftables rules outlive this process and its DNS server, so they are pointed at other nodes' servers.
    async fn hand_over_dns(&self, config: &Config, proxier: &mut Proxier<'_>) {
        self.set_dns(proxier, Vec::new());
        self.drain(config, proxier);
        match tokio::time::timeout(HAND_OVER_TIMEOUT, proxier.sync()).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "failed to redirect cluster DNS to other nodes"),
            Err(_) => tracing::warn!("timed out redirecting cluster DNS to other nodes"),
        }
    }

    /// Emits Events on the Services whose ports cannot be served.
    fn report(&self, obstacles: Vec<PortProblem>, recorder: &EventRecorder) {
        for PortProblem { service, reason, message } in obstacles {
            tracing::warn!(service = &*service, message, "failed to serve Service port");
            if let Some(object) = self.services.store().get(&ObjectKey::from(&*service)) {
                recorder.event(object_reference(&*object), EventType::Warning, reason, message);
            }
        }
    }
}

/// Runs until `shutdown`.
pub(crate) async fn run(
    config: &Config,
    mode: Mode,
    informers: &Informers,
    recorder: &EventRecorder,
    health: Arc<Health>,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let sources = Sources::start(config, informers, &health);
    let backend = backend::start(mode, NodeInfo::default().view(config)).await?;
    let mut silent = silent::changes();
    let mut proxier = Proxier::new(config, backend, health.clone(), shutdown.clone());
    tokio::select! {
        () = shutdown.cancelled() => return Ok(()),
        () = sources.wait_synced() => {}
    }
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut is_first = true;
    let mut checked = Instant::now();
    let mut deletions = Monitor::open(monitor::Scope::Deletions(isopod_proxy_core::TABLE));
    let mut dns = config.local_dns.as_ref().map(|dns| dns.listening.clone());
    if let Some(dns) = &mut dns {
        sources.set_dns(&mut proxier, dns.borrow_and_update().clone());
    }
    let mut is_metering = false;
    loop {
        if sources.dirty.has_marker.load(Ordering::Relaxed) && !std::mem::replace(&mut is_metering, true) {
            proxier.backend.start_metering().await;
            let names = sources.all_names(config);
            sources.dirty.services.lock().extend(names);
        }
        let started = Instant::now();
        let triggers = sources.dirty.triggers.lock().len();
        sources.drain(config, &mut proxier);
        let mut next_try = None;
        match proxier.sync().await {
            Ok(obstacles) => {
                if std::mem::take(&mut is_first) {
                    started_serving(config, mode, recorder);
                }
                sources.report(obstacles, recorder);
                sources.dirty.triggers.lock().drain(..triggers).for_each(Trigger::programmed);
                health.synced();
                backoff.reset();
            }
            Err(error) => {
                let pause = backoff.next_delay();
                tracing::warn!(error = %error, source = ?std::error::Error::source(&error), retry_in = ?pause,
                    "failed to sync Service rules");
                next_try = Some(Instant::now() + pause);
            }
        }
        let period = sync_period(config.min_sync_period, started.elapsed());
        tokio::select! {
            () = shutdown.cancelled() => break,
            listening = dns_change(&mut dns) => sources.set_dns(&mut proxier, listening),
            Ok(()) = silent.changed() => sources.set_silent(&mut proxier, &silent::current()),
            () = sources.dirty.wake.notified() => {
                let earliest = (started + period).max(Instant::now() + SETTLE);
                tokio::time::sleep_until(earliest).await;
            }
            () = at(next_try) => {}
            () = at(check_due(config, checked)) => {
                checked = Instant::now();
                check(mode, &mut proxier).await;
            }
            // A pending retry is a full resync anyway.
            change = deletions.changed(), if mode == Mode::Nftables && next_try.is_none() => {
                proxier.backend.note(change);
                check(mode, &mut proxier).await;
            }
        }
    }
    // In a restart the queries wait on the local socket.
    if mode == Mode::Nftables
        && !proxier.dns_listening.is_empty()
        && !isopod_connections::handover::is_restarting()
    {
        sources.hand_over_dns(config, &mut proxier).await;
    }
    Ok(())
}

/// Makes the next sync a full one if the kernel has lost rules.
async fn check(mode: Mode, proxier: &mut Proxier<'_>) {
    match proxier.backend.check().await {
        Ok(true) => {}
        Ok(false) => tracing::warn!(%mode, "Service rules are missing from the kernel, restoring them"),
        Err(error) => tracing::warn!(%error, "failed to check Service rules"),
    }
}

/// Runs after the first sync, which has loaded the conntrack module in nftables mode.
fn started_serving(config: &Config, mode: Mode, recorder: &EventRecorder) {
    if mode == Mode::Nftables {
        config.conntrack.apply();
    }
    // As in the kubelet's events, the name stands in for the UID, which is how `kubectl describe node` finds them.
    let mut node = Node::named("", &config.node_name);
    node.metadata_mut().set(ObjectMeta::UID, &config.node_name);
    recorder.action(object_reference(&node), EventType::Normal, "Starting", "StartKubeProxy", "");
}

/// Waits until the DNS server of this process listens elsewhere; forever if there is none.
async fn dns_change(dns: &mut Option<watch::Receiver<Vec<SocketAddr>>>) -> Vec<SocketAddr> {
    if let Some(dns) = dns
        && dns.changed().await.is_ok()
    {
        return dns.borrow_and_update().clone();
    }
    std::future::pending().await
}

/// The interval from the start of a transaction that lasted `took` to the start of the next.
fn sync_period(least: Duration, took: Duration) -> Duration {
    least.max((took * PAUSE_FACTOR).min(PERIOD_MAX))
}

fn check_due(config: &Config, checked: Instant) -> Option<Instant> {
    (!config.check_period.is_zero()).then(|| checked + config.check_period)
}

/// Sleeps until `time`, or forever if it is `None`.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_period_grows_with_transaction_time_within_limits() {
        let period =
            |least, took| sync_period(Duration::from_millis(least), Duration::from_micros(took)).as_millis();
        assert_eq!(period(10, 200), 10);
        assert_eq!(period(10, 3_000), 30);
        assert_eq!(period(10, 650_000), 50);
        assert_eq!(period(1_000, 650_000), 1_000);
    }
}
