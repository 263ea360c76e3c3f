//! kube-scheduler: watches pods and nodes, selects nodes with `isopod-scheduler-core`, and binds pods.
//!
//! One loop schedules pods sequentially; bindings and evictions run concurrently with it. A scheduled pod counts
//! against its node immediately (it is "assumed") and is removed again if its binding fails.
//!
//! Unlike upstream's, its events go through the core API, so they have `firstTimestamp` and `count` instead of
//! `eventTime` and `series`. Both APIs serve the same events.

mod bind_retries;
mod binding_conditions;
mod config;
mod csi;
mod decisions;
mod devices;
mod extenders;
mod gangs;
mod metrics;
mod plugin_metrics;
mod pre_bind;
mod preemption;
mod report;
mod report_order;
mod resource_metrics;
mod state;
mod taint_rules;
mod volumes;
mod workloads;

pub use config::{Config, ConfigError, Error, leader_election};
pub use extenders::ExtenderConfig;
pub use resource_metrics::ResourceMetrics;

use extenders::Extender;
use futures::future::BoxFuture;
use gangs::Decisions;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_api::view::resource::{DeviceClass, ResourceClaim, ResourceSlice};
use isopod_api::view::scheduling::PodGroup;
use isopod_api::view::storage::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use isopod_client::{Change, Client, EventRecorder, Informer, Informers, LeaderElector, Store};
use isopod_metrics::Target;
use isopod_scheduler_core::PodInfo;
use parking_lot::Mutex;
use report_order::{ReportOrder, Turn};
use state::{Decision, State};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent bindings; each is one small request. With fewer than there are clients creating pods, pods pile
/// up; many more would overflow the API server's flow control queues for the scheduler.
const BINDINGS_MAX: usize = 256;

struct Scheduler {
    client: Client,
    /// By `schedulerName`.
    recorders: HashMap<String, EventRecorder>,
    state: Mutex<State>,
    wake: Notify,
    /// Notified of every change to a PV, PVC or ResourceClaim, and when a PreBind step is cancelled.
    storage_changed: Notify,
    bindings: Arc<Semaphore>,
    reports: ReportOrder,
    extenders: Vec<Extender>,
    /// The Node objects sent to extenders.
    nodes: Store<Node>,
    /// The objects of preemption victims, which the scheduler's cache does not keep.
    pods: Store<Pod>,
    /// Set if gang scheduling is enabled.
    pod_groups: Option<Store<PodGroup>>,
    start: Instant,
}

fn random(below: usize) -> usize {
    rand::random_range(0..below)
}

/// Runs the scheduler until `shutdown`, after winning the Lease if one is configured.
///
/// # Errors
/// When the configuration is invalid or the Lease was lost.
pub fn run(
    config: Config,
    client: Client,
    informers: Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        config.validate()?;
        metrics::register();
        plugin_metrics::register();
        let Some(election) = config.leader_elect.clone() else {
            return lead(config, client, informers, shutdown).await;
        };
        let elector =
            LeaderElector::new(client.clone(), election).of(Target::Scheduler).recording("default-scheduler");
        match elector.run(shutdown, |stop| lead(config, client, informers, stop)).await {
            isopod_client::leader_election::ElectionOutcome::Finished(result) => result,
            isopod_client::leader_election::ElectionOutcome::NeverLed => Ok(()),
            isopod_client::leader_election::ElectionOutcome::Lost => Err(Error::LostLease),
        }
    })
}

async fn lead(
    config: Config,
    client: Client,
    informers: Informers,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let mut profiles = config.profiles()?;
    for profile in &mut profiles {
        plugin_metrics::measure(profile);
        for problem in &profile.warnings {
            tracing::warn!(profile = profile.scheduler_name, problem, "invalid scheduler configuration");
        }
    }
    let extenders = config.extenders.into_iter().map(Extender::new).collect::<Result<_, _>>();
    let (nodes, pods) = (informers.get::<Node>(), informers.get::<Pod>());
    let _reported = config.resource_metrics.report(&pods);
    let pod_groups = config.gang_scheduling.then(|| informers.get::<PodGroup>());
    let recorder =
        |name: &String| (name.clone(), EventRecorder::new(client.clone(), name, "").of(Target::Scheduler));
    let scheduler = Arc::new(Scheduler {
        recorders: profiles.iter().map(|profile| recorder(&profile.scheduler_name)).collect(),
        client,
        state: Mutex::new(State::new(profiles, config.backoff, config.gang_scheduling)),
        wake: Notify::new(),
        storage_changed: Notify::new(),
        bindings: Arc::new(Semaphore::new(BINDINGS_MAX)),
        reports: ReportOrder::default(),
        extenders: extenders.map_err(|error| Error::Config(ConfigError::Extender(error.into())))?,
        nodes: nodes.store(),
        pods: pods.store(),
        pod_groups: pod_groups.as_ref().map(Informer::store),
        start: Instant::now(),
    });
    let _gauges = metrics::StateGauges::new(&scheduler);
    let workloads = workloads::WorkloadInformers::new(&informers);
    let claims = informers.get::<PersistentVolumeClaim>();
    let (volumes, classes) = (informers.get::<PersistentVolume>(), informers.get::<StorageClass>());
    let (drivers, node_drivers) = (informers.get::<CSIDriver>(), informers.get::<CSINode>());
    let (capacities, attachments) =
        (informers.get::<CSIStorageCapacity>(), informers.get::<VolumeAttachment>());
    let device_claims = informers.get::<ResourceClaim>();
    let (device_classes, slices) = (informers.get::<DeviceClass>(), informers.get::<ResourceSlice>());
    let rules = taint_rules::informer(&informers);
    let (namespaces, budgets) = (informers.get::<Namespace>(), informers.get::<PodDisruptionBudget>());
    tokio::select! {
        () = shutdown.cancelled() => return Ok(()),
        () = async {
            nodes.wait_synced().await;
            claims.wait_synced().await;
            volumes.wait_synced().await;
            classes.wait_synced().await;
            drivers.wait_synced().await;
            node_drivers.wait_synced().await;
            capacities.wait_synced().await;
            attachments.wait_synced().await;
            device_claims.wait_synced().await;
            device_classes.wait_synced().await;
            slices.wait_synced().await;
            if let Some(rules) = &rules {
                rules.wait_synced().await;
            }
            namespaces.wait_synced().await;
            budgets.wait_synced().await;
            workloads.wait_synced().await;
        } => {}
    }
    // Pods come last, since scheduling them depends on all other objects.
    scheduler.follow(&namespaces, |state, change, _| state.namespace_changed(change));
    scheduler.follow(&budgets, |state, change, _| state.budget_changed(change));
    workloads.follow(&scheduler);
    scheduler.follow(&classes, State::class_changed);
    scheduler.follow(&drivers, State::driver_changed);
    scheduler.follow(&node_drivers, State::node_drivers_changed);
    scheduler.follow(&capacities, State::capacity_changed);
    scheduler.follow(&attachments, State::attachment_changed);
    scheduler.follow(&volumes, State::volume_changed);
    scheduler.follow(&claims, State::claim_changed);
    scheduler.wake_bindings_on_change(&volumes);
    scheduler.wake_bindings_on_change(&claims);
    scheduler.follow(&device_classes, State::device_class_changed);
    if let Some(rules) = &rules {
        scheduler.follow(rules, State::taint_rule_changed);
    }
    scheduler.follow(&slices, State::slice_changed);
    scheduler.follow(&device_claims, State::device_claim_changed);
    scheduler.wake_bindings_on_change(&device_claims);
    scheduler.follow(&nodes, State::node_changed);
    // PodGroups are not waited for, since the API server may not serve them. Only pods that name one are then blocked.
    if let Some(groups) = &pod_groups {
        scheduler.follow(groups, State::pod_group_changed);
    }
    // The pods that are still being listed are then seen as they arrive, and need not be decoded again.
    isopod_client::batch(|| {
        scheduler.follow(&pods, State::pod_changed);
        scheduler.report_skipped_pods(&pods);
    });
    // Scheduling before all pods are known would overcommit nodes.
    let decide = async {
        pods.wait_synced().await;
        scheduler.clone().decide().await;
    };
    shutdown.run_until_cancelled(decide).await;
    Ok(())
}

impl Scheduler {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn follow<K: ApiObject>(
        self: &Arc<Self>,
        informer: &Informer<K>,
        apply: fn(&mut State, &Change<K>, Duration),
    ) {
        let weak = Arc::downgrade(self);
        informer.on_change(move |change| {
            if let Some(scheduler) = weak.upgrade() {
                scheduler.observe(|state, now| apply(state, change, now));
            }
        });
    }

    /// Records an event for each pod that is deleted before it was scheduled, and that a finalizer keeps.
    fn report_skipped_pods(self: &Arc<Self>, pods: &Informer<Pod>) {
        let weak = Arc::downgrade(self);
        pods.on_change(move |change| {
            if let Change::Updated { old, new } = change
                && new.metadata().is_deleting()
                && !old.metadata().is_deleting()
                && let Some(scheduler) = weak.upgrade()
            {
                scheduler.report_skipped(new);
            }
        });
    }

    /// Wakes the bindings that wait for a claim or volume whenever one changes.
    fn wake_bindings_on_change<K: ApiObject>(self: &Arc<Self>, claims: &Informer<K>) {
        let weak = Arc::downgrade(self);
        claims.on_change(move |_| {
            if let Some(scheduler) = weak.upgrade() {
                scheduler.storage_changed.notify_waiters();
            }
        });
    }

    fn observe<T>(&self, change: impl FnOnce(&mut State, Duration) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state, self.now());
        let has_cancelled = std::mem::take(&mut state.has_cancelled);
        drop(state);
        if has_cancelled {
            self.storage_changed.notify_waiters();
        }
        self.wake.notify_one();
        result
    }

    /// The event recorder of a pod that was popped from the queue.
    fn recorder(&self, pod: &PodInfo) -> &EventRecorder {
        &self.recorders[pod.scheduler_name()]
    }

    /// Schedules the next pod and the rest of its gang. If no pod is ready, returns when one will be.
    async fn decide_next(&self) -> Result<Decisions, Option<Duration>> {
        let (pod, gang) = {
            // Popping and scheduling a pod happen under one lock, unless extenders are called.
            let mut state = self.state.lock();
            let pod = state.next(self.now())?;
            let gang = state.gang_of(&pod);
            if gang.is_none() && !self.ask_extenders(&pod) {
                let decision = state.decide(&pod, self.now(), &mut random);
                return Ok(vec![(pod, decision)]);
            }
            (pod, gang)
        };
        if let Some(pods) = gang {
            return Ok(self.decide_gang(pods).await);
        }
        let decision = self.decide_with_extenders(&pod).await;
        Ok(vec![(pod, decision)])
    }

    async fn decide_one(&self, pod: &Arc<PodInfo>) -> Decision {
        if self.ask_extenders(pod) {
            return self.decide_with_extenders(pod).await;
        }
        self.state.lock().decide(pod, self.now(), &mut random)
    }

    async fn permit(&self) -> OwnedSemaphorePermit {
        self.bindings.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    async fn decide(self: Arc<Self>) {
        loop {
            let mut permit = Some(self.permit().await);
            let began = Instant::now();
            let next = match self.decide_next().await {
                Ok(decisions) => {
                    let took = began.elapsed();
                    for (pod, decision) in decisions {
                        metrics::decided(&decision, pod.scheduler_name(), took);
                        let permit = match permit.take() {
                            Some(permit) => permit,
                            None => self.permit().await,
                        };
                        let turn = self.reports.next(&pod.uid);
                        tokio::spawn(self.clone().carry_out(pod, decision, began, permit, turn));
                    }
                    continue;
                }
                Err(next) => next,
            };
            drop(permit);
            let timer = async {
                match next {
                    Some(at) => tokio::time::sleep_until(self.start + at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.wake.notified() => {}
                () = timer => {}
            }
        }
    }

    /// Most pods need only a binding, so their tasks avoid the larger futures of the other cases.
    async fn carry_out(
        self: Arc<Self>,
        pod: Arc<PodInfo>,
        decision: Decision,
        began: Instant,
        permit: OwnedSemaphorePermit,
        turn: Turn,
    ) {
        let _binding = matches!(decision, Decision::Bind { .. }).then(metrics::Binding::start);
        match decision {
            Decision::Bind { node, volumes } if volumes.is_empty() && !self.has_claims(&pod) => {
                turn.pass().await;
                self.bind(pod, node, began).await;
            }
            decision => Box::pin(self.carry_out_in_steps(pod, decision, began, permit, turn)).await,
        }
    }

    async fn carry_out_in_steps(
        &self,
        pod: Arc<PodInfo>,
        decision: Decision,
        began: Instant,
        permit: OwnedSemaphorePermit,
        turn: Turn,
    ) {
        let (message, nominated, victims, outranked, is_held) = match decision {
            Decision::Bind { node, volumes } => {
                // Provisioning may take minutes, and must not block other bindings.
                drop(permit);
                turn.pass().await;
                return self.prepare_and_bind(pod, node, volumes, began).await;
            }
            Decision::Failed { message } => {
                let nominated = state::nominated(&pod.pod).map(|_| "");
                return self.report_waiting(&pod, "SchedulerError", &message, nominated, turn).await;
            }
            Decision::Wait { message, nominated, victims, outranked, is_held } => {
                (message, nominated, victims, outranked, is_held)
            }
        };
        // Write the nomination before evicting victims, so that it survives a scheduler restart.
        self.report_waiting(&pod, "Unschedulable", &message, nominated.as_deref(), turn).await;
        self.free_devices(&pod).await;
        for other in &outranked {
            self.clear_nomination(other).await;
        }
        let evicted = self.evict_all(&victims, &pod, nominated.as_deref().unwrap_or_default()).await;
        if is_held {
            self.observe(|state, now| state.evicted_for(&pod.uid, evicted, now));
        }
    }
}
