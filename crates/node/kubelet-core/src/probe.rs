//! The state machine of one probe of one container instance: when to probe, and when consecutive results reach a
//! threshold.
//!
//! Initially a startup probe is unknown, a liveness probe counts as passed and a readiness probe as failed. A startup
//! probe is not run again after it succeeds. After a liveness or startup probe fails, probing stops until the container
//! is replaced.
//!
//! A probe that the node cannot send does not count as failed.

use isopod_api::view::core::Probe;
use jiff::{SignedDuration, Timestamp};

/// How long after its start an unready container is probed every second, whatever its period.
const EAGER: SignedDuration = SignedDuration::from_secs(2);

/// The type of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Gates the others.
    Startup,
    /// Failure replaces the container.
    Liveness,
    /// Failure takes the pod out of Services.
    Readiness,
}

impl Kind {
    /// The name in event texts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// The result of one probe run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Passed, possibly with a warning such as a redirect to another host.
    Success(Option<String>),
    /// Failed, with the probe's output.
    Failure(String),
    /// Could not be run, so the container's health is unknown.
    Error(String),
}

impl Outcome {
    /// Whether the probe passed; `None` where nothing is known.
    #[must_use]
    pub fn passed(&self) -> Option<bool> {
        match self {
            Self::Success(_) => Some(true),
            Self::Failure(_) => Some(false),
            Self::Error(_) => None,
        }
    }
}

/// One probe of one container instance.
#[derive(Clone, Debug)]
pub struct Machine {
    kind: Kind,
    delay: SignedDuration,
    period: SignedDuration,
    success_threshold: i64,
    failure_threshold: i64,
    last: Option<bool>,
    run: i64,
    verdict: Option<bool>,
}

impl Machine {
    /// A probe before its first run.
    #[must_use]
    pub fn new(kind: Kind, p: &Probe) -> Self {
        let positive_or = |value: i64, default: i64| if value > 0 { value } else { default };
        Self {
            kind,
            delay: SignedDuration::from_secs(p.initial_delay_seconds().max(0)),
            period: SignedDuration::from_secs(positive_or(p.period_seconds(), 10)),
            success_threshold: positive_or(p.success_threshold(), 1),
            failure_threshold: positive_or(p.failure_threshold(), 3),
            last: None,
            run: 0,
            verdict: None,
        }
    }

    /// When to run first, for a container started at `started`.
    #[must_use]
    pub fn first(&self, started: Timestamp) -> Timestamp {
        started.checked_add(self.delay).unwrap_or(Timestamp::MAX)
    }

    /// When a failure first counts, for a probe that begins at `now`.
    ///
    /// Upstream's timer starts just before the container, and skips the ticks within the initial delay. So a container has
    /// a whole period for each failure that its threshold allows, and manifests rely on that.
    #[must_use]
    pub fn first_counted(&self, started: Timestamp, now: Timestamp) -> Timestamp {
        if self.kind == Kind::Readiness {
            return self.first(started);
        }
        let periods = now.duration_since(started).max(self.delay).as_secs() / self.period.as_secs();
        let age = SignedDuration::from_secs(self.period.as_secs().saturating_mul(periods + 1));
        started.checked_add(age).unwrap_or(Timestamp::MAX)
    }

    /// Time from one run to the next.
    #[must_use]
    pub fn period(&self) -> SignedDuration {
        self.period
    }

    /// A shorter time until the next run, for a container of that age. Upstream probes an unready container at each of
    /// the status updates that follow its start, so that it need not wait a whole period to become ready.
    #[must_use]
    pub fn early_retry(&self, age: SignedDuration) -> Option<SignedDuration> {
        let is_eager = self.kind == Kind::Readiness && self.verdict != Some(true) && age.abs() < EAGER;
        is_eager.then_some(SignedDuration::from_secs(1))
    }

    /// The current verdict; `None` before the first.
    #[must_use]
    pub fn verdict(&self) -> Option<bool> {
        self.verdict
    }

    /// Records one result, and returns the new verdict if it changed. A probe that could not be run is ignored.
    pub fn record(&mut self, outcome: &Outcome) -> Option<bool> {
        let passed = outcome.passed()?;
        if self.last == Some(passed) {
            self.run = self.run.saturating_add(1);
        } else {
            self.last = Some(passed);
            self.run = 1;
        }
        let threshold = if passed { self.success_threshold } else { self.failure_threshold };
        if self.run < threshold || self.verdict == Some(passed) {
            return None;
        }
        self.verdict = Some(passed);
        self.verdict
    }

    /// Whether no further run can change anything.
    #[must_use]
    pub fn done(&self) -> bool {
        match self.kind {
            Kind::Startup => self.verdict.is_some(),
            Kind::Liveness => self.verdict == Some(false),
            Kind::Readiness => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;

    fn verdicts(kind: Kind, failure: i32, success: i32, results: &str) -> String {
        let p =
            Probe::default().with(Probe::FAILURE_THRESHOLD, failure).with(Probe::SUCCESS_THRESHOLD, success);
        let mut m = Machine::new(kind, &p);
        results
            .chars()
            .map(|c| match c {
                '+' => Outcome::Success(None),
                '-' => Outcome::Failure("no".into()),
                _ => Outcome::Error("command missing".into()),
            })
            .map(|outcome| match m.record(&outcome) {
                Some(true) => '+',
                Some(false) => '-',
                None => '.',
            })
            .collect()
    }

    #[test]
    fn probe_result_changes_only_at_its_success_or_failure_threshold() {
        assert_eq!(verdicts(Kind::Readiness, 3, 1, "--+--+---+"), "..+.....-+");
        assert_eq!(verdicts(Kind::Readiness, 1, 2, "+-++-"), ".-.+-");
        assert_eq!(verdicts(Kind::Liveness, 3, 1, "---"), "..-");
        assert_eq!(verdicts(Kind::Liveness, 2, 1, "?-??-?"), "....-.");
    }

    #[test]
    fn a_young_unready_container_is_probed_again_soon() {
        let retries = |m: &Machine, age| m.early_retry(SignedDuration::from_secs(age)).is_some();
        let mut m = Machine::new(Kind::Readiness, &Probe::default());
        assert!(retries(&m, 0) && !retries(&m, 2));
        m.record(&Outcome::Success(None));
        assert!(!retries(&m, 0) && !retries(&Machine::new(Kind::Liveness, &Probe::default()), 0));
    }

    #[test]
    fn a_failure_that_can_kill_counts_from_the_first_period_after_the_initial_delay() {
        let age = |kind, delay: i32, now| {
            let probe = Probe::default().with(Probe::INITIAL_DELAY_SECONDS, delay);
            let now = Timestamp::from_second(now).unwrap();
            Machine::new(kind, &probe).first_counted(Timestamp::UNIX_EPOCH, now).as_second()
        };
        for kind in [Kind::Liveness, Kind::Startup] {
            assert_eq!(
                [age(kind, 0, 0), age(kind, 10, 0), age(kind, 15, 0), age(kind, 0, 47)],
                [10, 20, 20, 50]
            );
        }
        assert_eq!([age(Kind::Readiness, 0, 0), age(Kind::Readiness, 15, 0)], [0, 15]);
    }
}
