//! Lease-based leader election with upstream's fields and timings, so that isopod and upstream components can compete
//! for the same Lease.
//!
//! A leader that cannot renew within its renew deadline stops itself, before the lease expires for the others.
//! Candidates time the lease from when they observed it change, never from its timestamps, so clock skew is harmless.

use std::future::Future;
use std::time::Duration;

use crate::Api;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::coordination::{Lease, LeaseSpec};
use isopod_api::view::{Time, View};
use isopod_metrics::Target;
use jiff::Timestamp;
use kube::api::PostParams;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::clock::{Clock, SystemClock};
use crate::event_recorder::{EventRecorder, EventType, object_reference};
use crate::failure_log::FailureLog;
use crate::list_watch::jittered;

/// The least time that an attempt gets, however short the configured timings are.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

isopod_metrics::metrics! {
    shared;
    STATUS: IntGaugeVec = Alpha("leader_election_master_status", "1 while this process holds the lease.", ["name"]);
}

/// The Lease, identity and timings of a leader election.
#[derive(Debug, Clone)]
pub struct LeaderElectionConfig {
    /// The lease's namespace.
    pub namespace: String,
    /// The lease's name.
    pub name: String,
    /// This candidate's identity, unique among all candidates.
    pub identity: String,
    /// How long other candidates wait after the last renewal that they observed.
    pub lease_duration: Duration,
    /// How long the leader retries a renewal before it gives up leadership.
    pub renew_deadline: Duration,
    /// The interval between attempts.
    pub retry_period: Duration,
}

impl LeaderElectionConfig {
    /// Upstream's timings: 15 s, 10 s, 2 s.
    pub fn new(namespace: &str, name: &str, identity: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            identity: identity.to_owned(),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

/// Leader election settings from flags or a file; unset fields use the component's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElectionSettings {
    /// Whether leader election is enabled.
    pub leader_elect: Option<bool>,
    /// The lease's namespace.
    pub namespace: Option<String>,
    /// The lease's name.
    pub name: Option<String>,
    /// How long other candidates wait after the last renewal that they observed.
    pub lease_duration: Option<Duration>,
    /// How long the leader retries a renewal.
    pub renew_deadline: Option<Duration>,
    /// The interval between attempts.
    pub retry_period: Option<Duration>,
}

impl ElectionSettings {
    /// Fills unset fields from `others`.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        Self {
            leader_elect: self.leader_elect.or(others.leader_elect),
            namespace: self.namespace.or(others.namespace),
            name: self.name.or(others.name),
            lease_duration: self.lease_duration.or(others.lease_duration),
            renew_deadline: self.renew_deadline.or(others.renew_deadline),
            retry_period: self.retry_period.or(others.retry_period),
        }
    }

    /// Applies these settings to a component's defaults; `None` if leader election is disabled.
    ///
    /// # Errors
    /// When the timings would allow two leaders at once.
    pub fn config(self, part: LeaderElectionConfig) -> Result<Option<LeaderElectionConfig>, TimingError> {
        let config = LeaderElectionConfig {
            namespace: self.namespace.unwrap_or(part.namespace),
            name: self.name.unwrap_or(part.name),
            identity: part.identity,
            lease_duration: self.lease_duration.unwrap_or(part.lease_duration),
            renew_deadline: self.renew_deadline.unwrap_or(part.renew_deadline),
            retry_period: self.retry_period.unwrap_or(part.retry_period),
        };
        if self.leader_elect == Some(false) {
            return Ok(None);
        }
        if config.lease_duration <= config.renew_deadline {
            return Err(TimingError::LeaseDuration);
        }
        if config.renew_deadline <= config.retry_period || config.retry_period.is_zero() {
            return Err(TimingError::RenewDeadline);
        }
        Ok(Some(config))
    }
}

/// Why leader election timings are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// The lease could expire while the leader still tries to renew it.
    #[error("leaseDuration must be greater than renewDeadline")]
    LeaseDuration,
    /// There is no time to retry a renewal.
    #[error("renewDeadline must be greater than retryPeriod, and retryPeriod must be greater than zero")]
    RenewDeadline,
}

/// How a leader election ended.
#[derive(Debug, PartialEq, Eq)]
pub enum ElectionOutcome<T> {
    /// The work finished or was shut down, and the lease was released.
    Finished(T),
    /// Shut down before ever leading.
    NeverLed,
    /// The lease was lost; the work was cancelled. The process should exit, as upstream's do.
    Lost,
}

/// A candidate in a leader election.
pub struct LeaderElector {
    api: Api<Lease>,
    config: LeaderElectionConfig,
    /// The lease as last seen, and when it was seen to change.
    observed: Option<(Lease, Instant)>,
    failures: FailureLog,
    recorder: Option<EventRecorder>,
    target: Target,
}

impl LeaderElector {
    /// A candidate that uses `client`.
    pub fn new(client: crate::Client, config: LeaderElectionConfig) -> Self {
        let api = Api::namespaced(client, &config.namespace);
        Self {
            api,
            config,
            observed: None,
            failures: FailureLog::default(),
            recorder: None,
            target: Target::ControllerManager,
        }
    }

    /// Reports in the metrics of `target` instead of the controller manager's.
    #[must_use]
    pub fn of(self, target: Target) -> Self {
        Self { target, ..self }
    }

    /// Records `LeaderElection` events on the Lease as `component`. Must be called within a tokio runtime.
    #[must_use]
    pub fn recording(mut self, component: &str) -> Self {
        self.recorder = Some(EventRecorder::new(self.api.clone().into_client(), component, ""));
        self
    }

    /// Waits to lead, then runs `work` while the lease can be renewed. The token given to `work` is cancelled when
    /// the lease is lost or `shutdown` is.
    pub async fn run<T, F: Future<Output = T>>(
        mut self,
        shutdown: CancellationToken,
        work: impl FnOnce(CancellationToken) -> F,
    ) -> ElectionOutcome<T> {
        let status = STATUS.of(self.target).with_label_values(&[&self.config.name]);
        status.set(0);
        tokio::select! {
            () = shutdown.cancelled() => return ElectionOutcome::NeverLed,
            () = self.acquire() => {}
        }
        info!(lease = self.config.name, identity = self.config.identity, "acquired the leader lease");
        status.set(1);
        self.record("became leader");
        let stop = shutdown.child_token();
        let mut work = std::pin::pin!(work(stop.clone()));
        let ended = tokio::select! {
            result = &mut work => ElectionOutcome::Finished(result),
            () = self.renew() => ElectionOutcome::Lost,
        };
        status.set(0);
        stop.cancel();
        self.record("stopped leading");
        match &ended {
            ElectionOutcome::Lost => warn!(lease = self.config.name, "lost the leader lease"),
            _ => self.release().await,
        }
        ended
    }

    fn record(&self, what: &str) {
        if let (Some(recorder), Some((lease, _))) = (&self.recorder, &self.observed) {
            let message = format!("{} {what}", self.config.identity);
            recorder.event(object_reference(lease), EventType::Normal, "LeaderElection", message);
        }
    }

    async fn acquire(&mut self) {
        loop {
            if self.try_acquire_or_renew().await {
                return;
            }
            tokio::time::sleep(jittered(self.config.retry_period)).await;
        }
    }

    /// Returns when the lease could not be renewed within the deadline.
    async fn renew(&mut self) {
        let mut renewed = Instant::now();
        let mut attempt = renewed;
        loop {
            tokio::time::sleep_until(attempt + self.config.retry_period).await;
            let deadline = renewed + self.config.renew_deadline;
            attempt = Instant::now();
            match tokio::time::timeout_at(deadline, self.try_acquire_or_renew()).await {
                Ok(true) => renewed = attempt,
                Ok(false) if Instant::now() < deadline => {}
                _ => return,
            }
        }
    }

    async fn try_acquire_or_renew(&mut self) -> bool {
        // One request that is never answered must not use up the whole renew deadline.
        let timeout = (self.config.renew_deadline / 2).max(ATTEMPT_TIMEOUT_MIN);
        let result = tokio::time::timeout(timeout, self.attempt()).await;
        match result.unwrap_or_else(|elapsed| Err(kube::Error::Service(Box::new(elapsed)))) {
            Ok(held) => {
                self.failures.connected();
                self.failures.reset();
                held
            }
            Err(error) => {
                self.failures.failed("acquire or renew the leader lease", &self.config.name, &error);
                false
            }
        }
    }

    async fn attempt(&mut self) -> Result<bool, kube::Error> {
        let now = SystemClock.now();
        // The leader needs no read: the update fails if anyone else has written the Lease.
        if let Some((known, _)) = self.observed.as_ref().filter(|(known, _)| self.holds(known)) {
            let lease = known.clone().with(Lease::SPEC, self.held_spec(Some(known.spec()), now));
            if let Ok(renewed) = self.api.replace(&self.config.name, &PostParams::default(), &lease).await {
                self.observe(renewed);
                return Ok(true);
            }
        }
        let Some(mut lease) = self.api.get_opt(&self.config.name).await? else {
            let lease = Lease::named(&self.config.namespace, &self.config.name)
                .with(Lease::SPEC, self.held_spec(None, now));
            let created = self.api.create(&PostParams::default(), &lease).await?;
            self.observe(created);
            return Ok(true);
        };
        self.observe(lease.clone());
        let holder = lease.spec().holder_identity().unwrap_or_default();
        if !holder.is_empty() && holder != self.config.identity && self.is_valid(lease.spec()) {
            return Ok(false);
        }
        let spec = self.held_spec(Some(lease.spec()), now);
        lease.set(Lease::SPEC, spec);
        let replaced = self.api.replace(&self.config.name, &PostParams::default(), &lease).await?;
        self.observe(replaced);
        Ok(true)
    }

    fn holds(&self, lease: &Lease) -> bool {
        lease.spec().holder_identity() == Some(&self.config.identity)
    }

    /// Remembers when the lease changed, by this process's monotonic clock.
    fn observe(&mut self, lease: Lease) {
        let same = self.observed.as_ref().is_some_and(|(known, _)| known.spec() == lease.spec());
        if !same {
            self.observed = Some((lease, Instant::now()));
        }
    }

    /// Whether another candidate's lease is still valid: it changed within its duration.
    fn is_valid(&self, spec: &LeaseSpec) -> bool {
        let seconds = spec.lease_duration_seconds().and_then(|seconds| u64::try_from(seconds).ok());
        let duration = seconds.map_or(self.config.lease_duration, Duration::from_secs);
        self.observed.as_ref().is_some_and(|(_, changed)| changed.elapsed() < duration)
    }

    fn held_spec(&self, before: Option<&LeaseSpec>, now: Timestamp) -> LeaseSpec {
        let ours = before.filter(|spec| spec.holder_identity() == Some(&self.config.identity));
        let transitions =
            before.map_or(0, |spec| spec.lease_transitions().unwrap_or(0) + i64::from(ours.is_none()));
        let (before, now) = (before.unwrap_or_default(), Time::with_microseconds(now));
        let seconds = i32::try_from(self.config.lease_duration.as_secs()).unwrap_or(i32::MAX);
        LeaseSpec::default()
            .with(LeaseSpec::HOLDER_IDENTITY, &self.config.identity)
            .with(LeaseSpec::LEASE_DURATION_SECONDS, seconds)
            .with(LeaseSpec::ACQUIRE_TIME, ours.and_then(|spec| spec.acquire_time().if_set()).unwrap_or(&now))
            .with(LeaseSpec::RENEW_TIME, &now)
            .with(LeaseSpec::LEASE_TRANSITIONS, transitions)
            .with(LeaseSpec::PREFERRED_HOLDER, before.preferred_holder())
            .with(LeaseSpec::STRATEGY, before.strategy())
    }

    /// Releases the lease, so that another candidate can acquire it immediately.
    async fn release(&mut self) {
        let release = async {
            // A renewal that was in flight at shutdown may have changed the resource version.
            let mut lease = self.api.get(&self.config.name).await?;
            if !self.holds(&lease) {
                return Ok(());
            }
            let now = Time::with_microseconds(SystemClock.now());
            lease
                .spec_mut()
                .set(LeaseSpec::HOLDER_IDENTITY, "")
                .set(LeaseSpec::LEASE_DURATION_SECONDS, 1)
                .set(LeaseSpec::RENEW_TIME, &now)
                .set(LeaseSpec::ACQUIRE_TIME, &now);
            self.api.replace(&self.config.name, &PostParams::default(), &lease).await.map(drop)
        };
        let timeout = self.config.retry_period.max(ATTEMPT_TIMEOUT_MIN);
        if let Ok(Err(error)) = tokio::time::timeout(timeout, release).await {
            let error = &error as &dyn std::error::Error;
            debug!(lease = self.config.name, error, "failed to release the leader lease");
        }
    }
}

#[cfg(test)]
mod tests;
