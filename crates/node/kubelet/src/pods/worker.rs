//! The pod worker: compares desired and observed state, plans, runs steps concurrently, reports the status, and sleeps
//! until the next change.
//!
//! A worker reads its sandbox's status and removes its containers itself, and retries both; there is no separate
//! garbage collector. So unlike upstream, a failure of the first causes a `FailedSync` event, and one of the second is
//! only logged, without a `ContainerGCFailed` event.

mod admission;
mod outcomes;
mod resize;
mod resume;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodPhase, PodStatus};
use isopod_component_server::traces::Span;
use isopod_cri::Code;
use isopod_kubelet_core::probe::Kind;
use isopod_kubelet_core::spec::Role;
use isopod_kubelet_core::{
    Action, Host, ImageFacts, Input, Observed, Op, Plan, PodState, Progress, conditions, plan, spec, status,
};
use jiff::Timestamp;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::kubelet::Kubelet;
use crate::logs::kept::runs::{self, LogRemoval};
use crate::logs::layout::{PodLogs, PodName};
use crate::observe::Observer;
use crate::pods::launch::{self, Launch};
use crate::pods::publish::{self, Report};
use crate::pods::steps::{self, StepResult};
use crate::pods::{PodShared, mirror, name_of, orphans};
use crate::probes::{self, Prober, Verdict};
use crate::traces::{self, Stage};
use crate::volumes::{self, MountedVolumes};
use crate::{metrics, security};

/// The delay after a failed runtime query.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);
/// The least time that the runtime gets to kill a pod.
const KILL_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// Passes a pod from its source to its worker, which is started if the pod is new.
pub(crate) fn apply(kubelet: &Arc<Kubelet>, pod: Arc<Pod>, is_static: bool) {
    if let Some(shared) = kubelet.pods.upsert(pod, is_static) {
        start(kubelet, shared);
    }
}

fn start(kubelet: &Arc<Kubelet>, shared: Arc<PodShared>) {
    isopod_files::blocking::spawn(run(kubelet.clone(), shared));
}

/// Reconciles a pod until it is fully removed or the kubelet shuts down.
async fn run(kubelet: Arc<Kubelet>, shared: Arc<PodShared>) {
    let (reports, received) = watch::channel(None);
    let publisher =
        tokio::spawn(publish::run(kubelet.client.clone(), kubelet.pods.clone(), shared.clone(), received));
    let (prober, verdicts) = Prober::new();
    let mut worker = Worker {
        pod: shared.pod(),
        memory: PodState::new(kubelet.config.max_container_restart_period.try_into().ok()),
        observed: Observed::default(),
        observer: Observer::default(),
        ops: JoinSet::new(),
        names: HashMap::new(),
        aborts: BTreeMap::new(),
        prober,
        volumes: Arc::default(),
        renew_volumes_at: None,
        refresh: false,
        setup_failures: (0, 0),
        is_unobserved: false,
        kill_deadline: None,
        status: PodStatus::default(),
        reports,
        ending: CancellationToken::new(),
        stored_version: None,
        mirroring: false,
        awaits_mirror: shared.is_static,
        seen: kubelet.now(),
        started: false,
        sync: None,
        resources: resize::Resources::default(),
        kubelet: kubelet.clone(),
        shared: shared.clone(),
    };
    let gone = tokio::select! {
        gone = worker.live(verdicts) => gone,
        () = kubelet.shutdown.cancelled() => false,
    };
    if gone {
        worker.sync = None;
        let span = traces::sync(&kubelet.tracer, Stage::Terminated, &worker.pod);
        span.scope(std::pin::pin!(worker.remove_remaining_files())).await;
        if let Some(returned) = kubelet.pods.retire(&shared.uid) {
            start(&kubelet, returned);
        }
    }
    drop(worker);
    if gone {
        publisher.abort();
    } else {
        // Wait for the last status report.
        let _ = tokio::time::timeout(Duration::from_secs(1), publisher).await;
    }
}

struct Worker {
    kubelet: Arc<Kubelet>,
    shared: Arc<PodShared>,
    pod: Arc<Pod>,
    memory: PodState,
    observed: Observed,
    observer: Observer,
    ops: JoinSet<StepResult>,
    names: HashMap<tokio::task::Id, Op>,
    aborts: BTreeMap<Op, AbortHandle>,
    prober: Prober,
    volumes: Arc<MountedVolumes>,
    renew_volumes_at: Option<Timestamp>,
    refresh: bool,
    /// Consecutive failures of volume setup and of sandbox creation.
    setup_failures: (u32, u32),
    /// The failure to get the pod's status from the runtime has been reported.
    is_unobserved: bool,
    /// When a pod that the kubelet is killing should have stopped.
    kill_deadline: Option<Timestamp>,
    status: PodStatus,
    reports: watch::Sender<Option<Report>>,
    /// Cancelled once the pod is terminating.
    ending: CancellationToken,
    /// The resource version of the API object that the last report was compared with.
    stored_version: Option<String>,
    mirroring: bool,
    /// The status that an earlier kubelet reported for this static pod has not been read yet.
    awaits_mirror: bool,
    seen: Timestamp,
    started: bool,
    /// The span of the steps that are running.
    sync: Option<(Stage, Span)>,
    resources: resize::Resources,
}

impl Worker {
    /// The sync loop. Returns true when the pod is fully removed.
    async fn live(&mut self, mut verdicts: mpsc::Receiver<Verdict>) -> bool {
        // When the current sync began, and its type in the metrics. It ends when no step is left.
        let mut sync = Some((Instant::now(), "create"));
        self.begin().await;
        loop {
            let before = Arc::as_ptr(&self.pod).addr();
            let stale = self.take_desired();
            let is_update = before != Arc::as_ptr(&self.pod).addr();
            sync.get_or_insert_with(|| (Instant::now(), if is_update { "update" } else { "sync" }));
            self.settle_resources();
            if stale && !self.observe().await {
                // Set the flag again, so that the next iteration queries the runtime.
                self.shared.desired.lock().stale = true;
                tokio::time::sleep(RUNTIME_RETRY).await;
                continue;
            }
            let plan = self.plan();
            if let Some((began, kind)) = sync.take_if(|_| self.ops.is_empty()) {
                let kind = if plan.progress.is_over() { "kill" } else { kind };
                metrics::POD_WORKER.with_label_values(&[kind]).observe(began.elapsed().as_secs_f64());
            }
            if plan.progress == Progress::Purged {
                return true;
            }
            if self.ops.is_empty() {
                self.sync = None;
            }
            let wake = self.wake(&plan);
            tokio::select! {
                () = self.shared.wake.notified() => {}
                Some(done) = self.ops.join_next_with_id() => {
                    self.finish(done);
                    while let Some(done) = self.ops.try_join_next_with_id() {
                        self.finish(done);
                    }
                }
                Some(v) = verdicts.recv() => self.record_probe_result(&v),
                () = sleep_until(wake, self.kubelet.now()) => {}
            }
        }
    }

    /// The first sync: observes what already runs, and admits the pod.
    async fn begin(&mut self) {
        if self.shared.is_static {
            self.wait_for_namesake().await;
        }
        let mut backoff = isopod_backoff::Backoff::up_to(RUNTIME_RETRY);
        while !self.observe().await {
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let before = self.pod.status().if_set().cloned().unwrap_or_default();
        self.memory.recall(&before, &self.observed);
        self.memory.amend(&mut self.observed);
        if !self.shared.is_static {
            self.status = before.clone();
        }
        self.trust_readiness(&before);
        self.take_resources_over(&before);
        self.admit().await;
    }

    /// A changed manifest yields a new static pod of the same name, which waits for the old one to terminate.
    async fn wait_for_namesake(&mut self) {
        if !self.kubelet.pods.wait_for_namesakes(&self.shared).await {
            // If its manifest comes back, a new worker waits again.
            self.memory.note_removed();
        }
    }

    /// Takes the desired state. Returns true if the runtime must be queried again.
    fn take_desired(&mut self) -> bool {
        let mut desired = self.shared.desired.lock();
        self.pod = desired.pod.clone();
        if volumes::lacks_volume(&self.pod, &self.volumes) {
            self.memory.note_missing_volume();
        }
        if desired.removed {
            self.memory.note_removed();
        }
        if desired.reclaim {
            self.memory.reclaim_storage();
        }
        self.memory.grace_seconds_max = desired.grace_seconds_max;
        if let Some(ending) = desired.ending.take() {
            if !ending.rejected && self.memory.ending.is_none() {
                let grace = ending.grace_seconds.unwrap_or_else(|| spec::grace_seconds(&self.pod));
                self.kill_deadline = self.kubelet.now().checked_add(kill_timeout(grace)).ok();
            }
            self.memory.terminate(ending);
        }
        if std::mem::take(&mut desired.refresh) {
            self.refresh = true;
            // The change may fix what failed, so retry at once.
            self.memory.prepare_retry_at = None;
            for m in self.memory.containers.values_mut() {
                m.retry_config();
            }
        }
        std::mem::take(&mut desired.stale)
    }

    async fn observe(&mut self) -> bool {
        match self.observer.observe(&self.kubelet.observation, &self.shared.uid).await {
            Ok(mut observed) => {
                self.memory.amend(&mut observed);
                self.observed = observed;
                self.is_unobserved = false;
                true
            }
            Err(error) => {
                tracing::warn!(pod = name_of(&self.pod), %error, "failed to get pod status from the container runtime");
                // A runtime that is down shows in the node's status.
                if error.code != Code::Unavailable && !std::mem::replace(&mut self.is_unobserved, true) {
                    let text = format!("error determining status: {error}");
                    self.kubelet.event(&self.pod, None, true, "FailedSync", text);
                }
                false
            }
        }
    }

    fn plan(&mut self) -> Plan {
        self.resume_from_mirror();
        let pod = self.pod.clone();
        self.memory.note_revival(&pod, &self.status);
        let now = self.kubelet.now();
        let input = Input { pod: &pod, observed: &self.observed, now };
        let mut plan = plan(&input, &mut self.memory);
        if plan.progress.is_over() {
            self.wind_down();
        }
        for n in std::mem::take(&mut plan.notices) {
            self.kubelet.event(&pod, n.container.as_deref(), n.warning, n.reason, n.message);
        }
        if self.kill_deadline.take_if(|at| plan.progress.has_stopped() || *at <= now).is_some()
            && !plan.progress.has_stopped()
        {
            let text = "Container runtime did not kill the pod within specified grace period.";
            self.kubelet.event(&pod, None, true, "ExceededGracePeriod", text.to_owned());
        }
        self.publish(&pod, now, &plan);
        for action in std::mem::take(&mut plan.actions) {
            self.act(action);
        }
        self.apply_resources(&plan, now);
        self.prober.sync(&self.kubelet.probes, &pod, &self.observed, &self.memory, plan.progress.is_over());
        self.renew_volumes(&plan, now);
        self.sync_mirror_pod(&plan);
        plan
    }

    /// Aborts the steps that a terminating pod no longer needs.
    fn wind_down(&mut self) {
        self.ending.cancel();
        let pulls: Vec<Op> = self.aborts.keys().filter(|op| matches!(op, Op::Pull(_))).cloned().collect();
        for op in pulls {
            if let Some(task) = self.aborts.remove(&op) {
                task.abort();
            }
            if self.memory.busy(&op) {
                self.memory.end(&op);
                self.shared.wake.notify_one();
            }
        }
    }

    fn publish(&mut self, pod: &Pod, now: Timestamp, plan: &Plan) {
        self.adopt_foreign_conditions();
        let ips = self.kubelet.config.host_ips();
        let host = Host { ips: &ips, runtime: &self.kubelet.id_prefix };
        let input = Input { pod, observed: &self.observed, now };
        let mut status = status(&input, &self.memory, plan, &host, &self.status);
        self.show_resources(&mut status, now);
        if Gate::ResourceHealthStatus.is_on() {
            self.kubelet.devices.registry.add_health_to_status(pod, &mut status);
        }
        let deleted = self.pod.metadata().is_deleting();
        let finished = plan.progress.is_released() && deleted && !self.shared.is_static;
        let version = self.shared.api_pod().map(|stored| stored.resource_version().to_owned());
        let is_rewritten = version != self.stored_version;
        self.stored_version = version;
        let was_finished = self.reports.borrow().as_ref().is_some_and(|r| r.finished);
        let first = self.reports.borrow().is_none();
        let is_news = first || status != self.status || finished != was_finished || is_rewritten;
        if !self.started && status.phase() == PodPhase::Running {
            self.started = true;
            // A pod that ran before the kubelet started was counted then.
            let is_new = self.status.phase() != PodPhase::Running;
            if is_new && let Ok(took) = Duration::try_from(now.duration_since(self.seen)) {
                metrics::POD_START.observe(took.as_secs_f64());
            }
        }
        metrics::terminated_containers(&self.status, &status);
        self.status = status;
        let mut view = self.shared.view.write();
        view.observed = self.observed.clone();
        view.status = self.status.clone();
        view.lifecycle.advance(plan.progress);
        drop(view);
        self.kubelet.pods.touch();
        if self.memory.is_removed() && !self.shared.is_static {
            // If the API has a pod with this UID again, its status is for the next worker to write.
            self.reports.send_if_modified(|report| report.take().is_some());
        } else if is_news {
            // Once the terminal phase is reported, a replacement pod may arrive and must find the resources free.
            self.reports.send_replace(Some(Report { status: self.status.clone(), finished }));
        }
    }

    /// Conditions that others write come from the API.
    fn adopt_foreign_conditions(&mut self) {
        let owned = |t: &str| conditions::owned(t) || t == "DisruptionTarget";
        let Some(theirs) = self.pod.status().conditions().if_set() else { return };
        let own = self.status.conditions().iter().filter(|c| owned(c.type_()));
        let mut list: Vec<_> = own.chain(theirs.iter().filter(|c| !owned(c.type_()))).cloned().collect();
        if !list.iter().any(|c| c.type_() == "DisruptionTarget") {
            list.extend(theirs.iter().filter(|c| c.type_() == "DisruptionTarget").cloned());
        }
        self.status.set(PodStatus::CONDITIONS, list);
    }

    /// Milliseconds since the pod was first seen.
    fn age(&self) -> i64 {
        self.kubelet.now().as_millisecond() - self.seen.as_millisecond()
    }

    fn spawn(&mut self, op: Op, work: impl Future<Output = StepResult> + Send + 'static) {
        tracing::debug!(pod = name_of(&self.pod), ?op, ms = self.age(), "step started");
        let stage = if self.ending.is_cancelled() { Stage::Terminating } else { Stage::Running };
        self.sync.take_if(|(of, _)| *of != stage);
        let (_, span) =
            self.sync.get_or_insert_with(|| (stage, traces::sync(&self.kubelet.tracer, stage, &self.pod)));
        let task =
            self.ops.spawn(isopod_files::blocking::future(span.scope(futures::FutureExt::boxed(work))));
        self.names.insert(task.id(), op.clone());
        if let Some(old) = self.aborts.insert(op, task) {
            old.abort();
        }
    }

    fn act(&mut self, action: Action) {
        let (kubelet, pod) = (self.kubelet.clone(), self.pod.clone());
        match action {
            Action::Prepare => {
                let ending = self.ending.clone();
                self.spawn(Op::Prepare, async move {
                    StepResult::Prepared(volumes::set_up(&kubelet.volumes, &pod, &ending, false).await)
                });
            }
            Action::CreateSandbox { attempt } => {
                let ending = self.ending.clone();
                self.spawn(Op::CreateSandbox, async move {
                    StepResult::Sandbox(steps::create_sandbox(kubelet, pod, attempt, ending).await)
                });
            }
            Action::StopSandbox { id } => {
                self.spawn(Op::StopSandbox(id.clone()), steps::stop_sandbox(kubelet, pod, id));
            }
            Action::RemoveSandbox { id } => {
                self.spawn(Op::RemoveSandbox(id.clone()), steps::remove_sandbox(kubelet, id));
            }
            Action::Pull { container } => {
                self.spawn(Op::Pull(container.clone()), steps::pull(kubelet, pod, container));
            }
            Action::Look { container } => {
                self.spawn(Op::Pull(container.clone()), steps::check_image(kubelet, pod, container));
            }
            Action::Launch { container, attempt, sandbox, image } => {
                self.launch(container, attempt, sandbox, image);
            }
            Action::PreStop { id, container, grace_seconds, message } => {
                let op = Op::PreStop(id.clone());
                let pod_ip = probes::pod_ip(&kubelet.config, &pod, &self.observed);
                let stop = steps::Stop { id, container, grace_seconds, message, pod_ip, again: false };
                self.spawn(op, steps::pre_stop(kubelet, pod, stop));
            }
            Action::Stop { id, container, grace_seconds, message, hooked } => {
                let op = Op::Stop(id.clone());
                let again = hooked || self.aborts.contains_key(&op);
                let pod_ip = probes::pod_ip(&kubelet.config, &pod, &self.observed);
                let stop = steps::Stop { id, container, grace_seconds, message, pod_ip, again };
                self.spawn(op, steps::stop(kubelet, pod, stop));
            }
            Action::Remove { id } => {
                let removal = self.log_removal(&id);
                self.spawn(Op::Remove(id.clone()), steps::remove_container(kubelet, id, removal));
            }
            // A refresh that is still running could mount a volume again. Its end triggers the next plan.
            Action::Release if self.aborts.contains_key(&Op::Prepare) => self.memory.end(&Op::Release),
            Action::Release => self.spawn(Op::Release, steps::release(kubelet, pod)),
        }
    }

    fn log_removal(&self, id: &str) -> LogRemoval {
        if self.memory.keeps_logs() {
            return LogRemoval::Nothing;
        }
        let run = self.observed.containers.iter().find(|run| run.id == id);
        let Some(run) = run.filter(|_| self.kubelet.kept_logs.is_enabled()) else {
            return LogRemoval::ThisRun;
        };
        LogRemoval::of_run(
            run.attempt,
            self.observed.latest(&run.name).map_or(run.attempt, |newest| newest.attempt),
        )
    }

    /// Removes the logs that have outlived their containers, and are no longer of the last two runs.
    fn remove_held_logs(&self, container: &str, next_attempt: u32) {
        if next_attempt < 2 {
            return;
        }
        let logs = PodLogs::of(&self.kubelet.config);
        let directory = logs.path(&PodName::of(&self.pod).directory()).join(container);
        let exists = |attempt: u32| {
            self.observed.containers.iter().any(|run| run.name == container && run.attempt == attempt)
        };
        runs::remove(logs, &directory, |attempt| attempt < next_attempt - 1 && !exists(attempt));
    }

    fn launch(&mut self, container: String, attempt: u32, sandbox: String, image: ImageFacts) {
        self.remove_held_logs(&container, attempt);
        let (kubelet, pod) = (self.kubelet.clone(), self.pod.clone());
        // The environment and the hosts file read the pod's IPs from the shared view.
        self.shared.view.write().observed = self.observed.clone();
        let target = security::target(&pod, Role::Ephemeral, &container);
        let target_id = target.and_then(|t| self.observed.latest(t)).map(|o| o.id.clone());
        let sandbox_attempt = self.observed.latest_sandbox().map_or(0, |s| s.attempt);
        let l = Launch {
            container: container.clone(),
            attempt,
            sandbox,
            sandbox_attempt,
            image,
            volumes: self.volumes.clone(),
            target_id,
            pod_ip: probes::pod_ip(&kubelet.config, &pod, &self.observed),
            is_static: self.shared.is_static,
            ending: self.ending.clone(),
        };
        self.launching(&container);
        self.spawn(Op::Launch(container.clone()), async move {
            StepResult::Launched(container, launch::launch(kubelet, pod, l).await)
        });
    }

    fn record_probe_result(&mut self, v: &Verdict) {
        let p = self.memory.probes.entry(v.container_id.clone()).or_default();
        match v.kind {
            Kind::Startup => p.startup = Some(v.passed),
            Kind::Liveness => p.liveness = Some(v.passed),
            Kind::Readiness => p.readiness = Some(v.passed),
        }
    }

    /// Refreshes the volumes of a running pod when their sources changed or a token is due for renewal.
    fn renew_volumes(&mut self, plan: &Plan, now: Timestamp) {
        if plan.progress.is_over() || !self.memory.is_prepared() || self.aborts.contains_key(&Op::Prepare) {
            return;
        }
        let old = self.renew_volumes_at.is_some_and(|at| at <= now);
        if !old && !std::mem::take(&mut self.refresh) {
            return;
        }
        self.renew_volumes_at = None;
        let (kubelet, pod) = (self.kubelet.clone(), self.pod.clone());
        let ending = self.ending.clone();
        self.spawn(Op::Prepare, async move {
            StepResult::Refreshed(volumes::set_up(&kubelet.volumes, &pod, &ending, true).await)
        });
    }

    fn sync_mirror_pod(&mut self, plan: &Plan) {
        if !self.shared.is_static
            || self.mirroring
            || plan.progress.is_over()
            || self.kubelet.config.standalone.is_some()
        {
            return;
        }
        let (kubelet, pod, have) = (self.kubelet.clone(), self.pod.clone(), self.shared.mirror());
        if have.as_deref().is_some_and(|m| mirror::fits(&pod, m)) {
            return;
        }
        self.mirroring = true;
        self.ops.spawn(async move {
            mirror::ensure(&kubelet.mirrors, &pod, have.as_deref()).await;
            StepResult::Mirrored
        });
    }

    fn wake(&self, plan: &Plan) -> Option<Timestamp> {
        let busy = self.aborts.contains_key(&Op::Prepare);
        let renew = self.renew_volumes_at.filter(|_| !plan.progress.is_over() && !busy);
        let resize = self.resources.retry_at.filter(|_| !plan.progress.is_over());
        [plan.wake_at, renew, resize, self.kill_deadline].into_iter().flatten().min()
    }

    /// Removes the pod's remaining files from the node.
    async fn remove_remaining_files(&mut self) {
        let uid = &self.shared.uid;
        let logs = vec![PodName::of(&self.pod).directory()];
        if let Err(error) =
            orphans::remove_files(&self.kubelet.orphans, uid, Some(self.pod.clone()), logs.clone()).await
        {
            tracing::warn!(pod = name_of(&self.pod), %error, "failed to remove pod directory, retrying");
            isopod_files::blocking::spawn(orphans::remove_after_worker(
                self.kubelet.orphans.clone(),
                self.shared.clone(),
                logs,
            ));
        }
        if let (true, Some(m)) = (self.shared.is_static, self.shared.mirror()) {
            // The pod's next version must not wait for the API server, which may depend on it.
            let kubelet = self.kubelet.clone();
            tokio::spawn(async move {
                if !mirror::delete(&kubelet.mirrors, &m).await {
                    mirror::delete_orphan(&kubelet.mirrors, &m).await;
                }
            });
        }
        tracing::debug!(pod = name_of(&self.pod), "pod removed");
    }
}

/// How long killing a pod may take before that is reported: as upstream, half as long again as its grace period.
fn kill_timeout(grace_seconds: i64) -> Duration {
    let grace = grace_seconds.unsigned_abs();
    Duration::from_secs(grace.saturating_add(grace / 2)).max(KILL_TIMEOUT_MIN)
}

async fn sleep_until(at: Option<Timestamp>, now: Timestamp) {
    match at {
        None => std::future::pending().await,
        // A past deadline gives a negative duration: plan again at once, but yield first.
        Some(at) => match Duration::try_from(at.duration_since(now)) {
            Ok(wait) => tokio::time::sleep(wait).await,
            Err(_) => tokio::task::yield_now().await,
        },
    }
}
