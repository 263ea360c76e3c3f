//! Runs container probes, each in a task with its own timer, and reports the results to the pod worker.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Container, HTTPGetAction, Pod, Probe};
use isopod_client::Clock;
use isopod_cri::{Code, RuntimeService, v1};
use isopod_kubelet_core::env::expand_probe_command;
use isopod_kubelet_core::probe::{Kind, Machine, Outcome};
use isopod_kubelet_core::spec::{self, Role};
use isopod_kubelet_core::{Observed, Op, PodState, plan};
use isopod_rules::messages::kubelet::{PROBE_ERRORED, PROBE_FAILED, PROBE_STATUS};
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::config::Config;
use crate::events::Events;
use crate::hooks;
use crate::http_call::{self, Failure};
use crate::pods::{Pods, name_of};

/// The dependencies of probes.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) events: Events,
}

/// A change in the result of a probe.
pub(crate) struct Verdict {
    pub(crate) container_id: String,
    pub(crate) kind: Kind,
    pub(crate) passed: bool,
}

/// Attempts for a probe that could not be run, as upstream.
const TRIES: u32 = 3;
/// Results queued for the worker. More than one per probe is rare.
const QUEUE: usize = 64;

/// The probe tasks of one pod.
pub(crate) struct Prober {
    tasks: HashMap<(String, &'static str), AbortHandle>,
    tell: mpsc::Sender<Verdict>,
}

impl Prober {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Verdict>) {
        let (tell, receiver) = mpsc::channel(QUEUE);
        (Self { tasks: HashMap::new(), tell }, receiver)
    }

    /// Starts and stops probes to match the running containers. If the pod is terminating (`over`), only readiness
    /// probes run.
    pub(crate) fn sync(
        &mut self,
        cx: &Arc<Context>,
        pod: &Arc<Pod>,
        observed: &Observed,
        memory: &PodState,
        over: bool,
    ) {
        let mut wanted = Vec::new();
        for (role, c) in spec::all(pod) {
            let name = c.name();
            if matches!(role, Role::Init | Role::Ephemeral) {
                continue;
            }
            let Some(o) = observed.latest(name).filter(|o| o.running()) else { continue };
            let probed = memory.probed(&o.id);
            let started = plan::started(c, o, memory);
            let in_hook = plan::has_post_start(c) && memory.busy(&Op::Launch(name.to_owned()));
            let list = [
                (Kind::Startup, c.startup_probe(), probed.startup.is_none() && !over && !in_hook),
                (Kind::Liveness, c.liveness_probe(), started && probed.liveness != Some(false) && !over),
                (Kind::Readiness, c.readiness_probe(), started),
            ];
            for (kind, probe, run) in list {
                let Some(probe) = probe.if_set().filter(|_| run) else { continue };
                let key = (o.id.clone(), kind.name());
                wanted.push(key.clone());
                self.tasks.entry(key).or_insert_with(|| {
                    let work = ProbeTask {
                        cx: cx.clone(),
                        pod: pod.clone(),
                        container: c.clone(),
                        id: o.id.clone(),
                        ip: pod_ip(&cx.config, pod, observed),
                        kind,
                        probe: probe.clone(),
                    };
                    let started_at = o.started_at.unwrap_or_else(|| cx.clock.now());
                    tokio::spawn(work.run(started_at, self.tell.clone())).abort_handle()
                });
            }
        }
        self.tasks.retain(|key, task| {
            let keep = wanted.contains(key);
            if !keep {
                task.abort();
            }
            keep
        });
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
    }
}

/// The address to probe: the pod's, or the node's for pods that share its network.
pub(crate) fn pod_ip(config: &Config, pod: &Pod, observed: &Observed) -> String {
    let sandbox = observed.active_sandbox().and_then(|s| s.ips.first().cloned());
    sandbox
        .filter(|_| !pod.spec().host_network())
        .or_else(|| config.host_ips().into_iter().next())
        .unwrap_or_default()
}

struct ProbeTask {
    cx: Arc<Context>,
    pod: Arc<Pod>,
    container: Container,
    id: String,
    ip: String,
    kind: Kind,
    probe: Probe,
}

impl ProbeTask {
    async fn run(self, started_at: Timestamp, tell: mpsc::Sender<Verdict>) {
        let mut machine = Machine::new(self.kind, &self.probe);
        let counted = machine.first_counted(started_at, self.cx.clock.now());
        // A readiness probe begins once the startup probe has passed, which is a status change like the start.
        let eager_since =
            if self.container.startup_probe().is_set() { self.cx.clock.now() } else { started_at };
        // A startup probe that passes early only helps, so it runs at once as well.
        if self.kind == Kind::Startup {
            self.sleep_until(machine.first(started_at)).await;
            if let outcome @ Outcome::Success(_) = self.once().await {
                self.report(&outcome);
                let _ =
                    tell.send(Verdict { container_id: self.id.clone(), kind: self.kind, passed: true }).await;
                return;
            }
        }
        self.sleep_until(counted).await;
        let period = Duration::try_from(machine.period()).unwrap_or(Duration::from_secs(10));
        let mut timer = tokio::time::interval(period);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            let age = self.cx.clock.now().duration_since(eager_since);
            let outcome = match self.cx.pods.get(self.pod.uid()) {
                Some(pod) => pod.freezes.undisturbed(self.tried()).await,
                None => Some(self.tried().await),
            };
            let Some(outcome) = outcome else { continue };
            self.report(&outcome);
            if let Some(passed) = machine.record(&outcome) {
                let verdict = Verdict { container_id: self.id.clone(), kind: self.kind, passed };
                if tell.send(verdict).await.is_err() {
                    return;
                }
            }
            if machine.done() {
                return;
            }
            if let Some(pause) = machine.early_retry(age) {
                timer.reset_after(pause.unsigned_abs());
            }
        }
    }

    async fn sleep_until(&self, time: Timestamp) {
        if let Ok(wait) = Duration::try_from(time.duration_since(self.cx.clock.now())) {
            tokio::time::sleep(wait).await;
        }
    }

    fn report(&self, outcome: &Outcome) {
        if let Some(shared) = self.cx.pods.get(self.pod.uid()) {
            let result =
                outcome.passed().map_or("unknown", |passed| if passed { "successful" } else { "failed" });
            *shared
                .probe_counts
                .lock()
                .entry((self.container.name().to_owned(), self.kind, result))
                .or_default() += 1;
        }
        let name = self.kind.name();
        let (reason, text) = match outcome {
            Outcome::Success(None) => return,
            Outcome::Success(Some(warning)) => ("ProbeWarning", format!("{name} probe warning: {warning}")),
            Outcome::Failure(text) => ("Unhealthy", PROBE_FAILED.fill([&name, &text])),
            Outcome::Error(text) => ("Unhealthy", PROBE_ERRORED.fill([&name, &text])),
        };
        self.cx.events.pod(&self.pod, Some(self.container.name()), true, reason, text);
    }

    /// Runs the probe, and retries a few times if it could not be run.
    async fn tried(&self) -> Outcome {
        for _ in 1..TRIES {
            match self.once().await {
                Outcome::Error(error) => tracing::debug!(pod = name_of(&self.pod), %error, "probe errored"),
                outcome => return outcome,
            }
        }
        self.once().await
    }

    async fn once(&self) -> Outcome {
        let limit = Duration::from_secs(self.probe.timeout_seconds().max(1).unsigned_abs());
        if let Some(e) = self.probe.exec().if_set() {
            let command = expand_probe_command(e.command(), &self.container);
            return self.exec(command, limit).await;
        }
        if let Some(h) = self.probe.http_get().if_set() {
            return self.http(h, limit).await;
        }
        if let Some(t) = self.probe.tcp_socket().if_set() {
            let port = match http_call::port(t.port(), &self.container) {
                Ok(port) => port,
                Err(e) => return Outcome::Error(e.to_string()),
            };
            let host = Some(t.host()).filter(|h| !h.is_empty()).unwrap_or(&self.ip);
            return match tokio::time::timeout(limit, http_call::connect(host, port)).await {
                Ok(Ok(_)) => Outcome::Success(None),
                Ok(Err(e)) if e.is_local() => Outcome::Error(e.to_string()),
                Ok(Err(e)) => Outcome::Failure(e.to_string()),
                Err(_) => Outcome::Failure(format!("dial tcp {host}:{port}: i/o timeout")),
            };
        }
        if let Some(g) = self.probe.grpc().if_set() {
            let service = g.service().unwrap_or_default().to_owned();
            return crate::grpc_health::check(&self.ip, g.port(), service, limit).await;
        }
        Outcome::Error(format!(
            "missing probe handler for {}:{}",
            spec::describe(&self.pod),
            self.container.name()
        ))
    }

    async fn exec(&self, cmd: Vec<String>, limit: Duration) -> Outcome {
        let request = v1::ExecSyncRequest {
            container_id: self.id.clone(),
            cmd: cmd.clone(),
            timeout: i64::try_from(limit.as_secs()).unwrap_or(1),
        };
        let text = format!(
            "command timed out: {:?} timed out after {}",
            cmd.join(" "),
            isopod_api::duration::format(limit)
        );
        // The runtime enforces the timeout. The margin only guards against one that does not.
        let guard = limit + Duration::from_secs(2);
        match tokio::time::timeout(guard, self.cx.runtime.exec_sync(request)).await {
            Ok(Ok(answer)) if answer.exit_code == 0 => Outcome::Success(None),
            Ok(Ok(answer)) => Outcome::Failure(hooks::output(&answer)),
            Ok(Err(e)) if e.code == Code::DeadlineExceeded => Outcome::Failure(text),
            Ok(Err(e)) => Outcome::Error(e.message),
            Err(_) => Outcome::Failure(text),
        }
    }

    async fn http(&self, h: &HTTPGetAction, limit: Duration) -> Outcome {
        let agent = http_call::agent("kube-probe");
        match http_call::get(h, &self.container, &self.ip, &agent, limit).await {
            Ok(a) => match a.status {
                200..300 => Outcome::Success(None),
                300..400 => {
                    Outcome::Success(Some(format!("Probe terminated redirects, Response body: {}", a.body)))
                }
                status => Outcome::Failure(PROBE_STATUS.fill([&status])),
            },
            Err(Failure::Unclear(e) | Failure::Body(e)) => Outcome::Error(e),
            Err(e) => Outcome::Failure(e.to_string()),
        }
    }
}
