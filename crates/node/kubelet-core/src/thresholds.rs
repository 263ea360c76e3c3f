//! Eviction thresholds, the node conditions they set, and which of them trigger an eviction.
//!
//! As in upstream's eviction manager, a hard threshold applies at once and a soft one after its grace period. A
//! threshold stays met until its minimum reclaim is free as well. A condition remains for a transition period after its
//! cause is gone.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;

use isopod_api::quantity::{self, Format, Quantity};
use jiff::{SignedDuration, Timestamp};

use crate::admit::Pressure;
use crate::evict::Resource;

/// An eviction signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "their names say it")]
pub enum Signal {
    MemoryAvailable,
    /// Available memory within node allocatable.
    AllocatableMemoryAvailable,
    NodefsAvailable,
    NodefsInodesFree,
    ImagefsAvailable,
    ImagefsInodesFree,
    PidAvailable,
}

const SIGNALS: [(Signal, &str, Resource); 7] = [
    (Signal::MemoryAvailable, "memory.available", Resource::Memory),
    (Signal::AllocatableMemoryAvailable, "allocatableMemory.available", Resource::Memory),
    (Signal::NodefsAvailable, "nodefs.available", Resource::Disk),
    (Signal::NodefsInodesFree, "nodefs.inodesFree", Resource::Inodes),
    (Signal::ImagefsAvailable, "imagefs.available", Resource::Disk),
    (Signal::ImagefsInodesFree, "imagefs.inodesFree", Resource::Inodes),
    (Signal::PidAvailable, "pid.available", Resource::Pids),
];

impl Signal {
    fn row(self) -> (Signal, &'static str, Resource) {
        SIGNALS.into_iter().find(|(signal, ..)| *signal == self).unwrap_or(SIGNALS[0])
    }

    /// The name in configurations.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// The resource that the signal measures.
    #[must_use]
    pub fn resource(self) -> Resource {
        self.row().2
    }

    /// The signal of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        SIGNALS.into_iter().find(|row| row.1 == name).map(|row| row.0)
    }
}

/// Why eviction thresholds are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// No eviction signal has this name.
    #[error("unsupported eviction signal {0}")]
    UnknownSignal(String),
    /// A percentage is malformed or out of range.
    #[error("eviction percentage threshold {signal} must be {expected}: {text}")]
    InvalidPercentage {
        /// The eviction signal.
        signal: String,
        /// The value as written.
        text: String,
        /// The violated constraint.
        expected: &'static str,
    },
    /// An amount is not a quantity.
    #[error("{signal}: {text:?}: {reason}")]
    InvalidQuantity {
        /// The eviction signal.
        signal: String,
        /// The value as written.
        text: String,
        /// The parse error.
        reason: quantity::ParseError,
    },
    /// An amount is negative.
    #[error("eviction threshold {signal} must be positive: {text}")]
    NegativeQuantity {
        /// The eviction signal.
        signal: String,
        /// The value as written.
        text: String,
    },
    /// A grace period is not a duration.
    #[error(transparent)]
    InvalidGracePeriod(Box<dyn Error + Send + Sync>),
    /// This grace period is negative.
    #[error("invalid eviction grace period specified: {0}, must be a positive value")]
    NegativeGracePeriod(String),
    /// The soft threshold of this signal has no grace period.
    #[error("grace period must be specified for the soft eviction threshold {0}")]
    MissingGracePeriod(String),
}

/// An absolute amount or a percentage of capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    /// In bytes, inodes or PIDs.
    QuantityString(i64),
    /// From 0 to 100.
    Percent(f32),
}

impl Value {
    /// The absolute amount for a capacity.
    #[must_use]
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        reason = "a share is no exact number"
    )]
    pub fn of(self, capacity: i64) -> i64 {
        match self {
            Self::QuantityString(amount) => amount,
            Self::Percent(percent) => (capacity as f64 * f64::from(percent / 100.0)) as i64,
        }
    }

    /// Parses `100Mi` or `10%`.
    ///
    /// # Errors
    /// The text is malformed or out of range.
    pub fn parse(signal: &str, text: &str) -> Result<Self, ParseError> {
        if let Some(number) = text.strip_suffix('%') {
            let bad = |expected| ParseError::InvalidPercentage {
                signal: signal.to_owned(),
                text: text.to_owned(),
                expected,
            };
            let percent: f32 = number.parse().map_err(|_| bad("a percentage"))?;
            return match percent {
                p if p < 0.0 => Err(bad(">= 0%")),
                p if p <= 100.0 => Ok(Self::Percent(p)),
                _ => Err(bad("<= 100%")),
            };
        }
        let quantity: Quantity = text.parse().map_err(|reason| ParseError::InvalidQuantity {
            signal: signal.to_owned(),
            text: text.to_owned(),
            reason,
        })?;
        match quantity.signum() {
            -1 => Err(ParseError::NegativeQuantity { signal: signal.to_owned(), text: text.to_owned() }),
            _ => Ok(Self::QuantityString(quantity.value())),
        }
    }

    /// False for zero and 100%, which disable a threshold.
    #[must_use]
    pub fn is_limit(self) -> bool {
        match self {
            Self::QuantityString(amount) => amount > 0,
            Self::Percent(percent) => percent > 0.0 && percent < 100.0,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::QuantityString(amount) => Quantity::from_value(*amount, Format::BinarySi).fmt(f),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// An eviction threshold.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    /// The signal that it applies to.
    pub signal: Signal,
    /// The minimum that must be available.
    pub value: Value,
    /// How long the threshold must be met before a pod is evicted, in milliseconds; zero for a hard threshold.
    pub grace_ms: i64,
    /// The minimum reclaim: how much above the threshold must be available before evictions stop.
    pub reclaim: Option<Value>,
}

impl Threshold {
    /// A hard threshold.
    #[must_use]
    pub fn hard(signal: Signal, value: Value) -> Self {
        Self { signal, value, grace_ms: 0, reclaim: None }
    }

    /// Whether it has no grace period.
    #[must_use]
    pub fn is_hard(&self) -> bool {
        self.grace_ms == 0
    }

    fn is_met(&self, seen: &Observation, with_reclaim: bool) -> bool {
        let more = self.reclaim.filter(|_| with_reclaim).map_or(0, |value| value.of(seen.capacity));
        self.value.of(seen.capacity) + more > seen.available
    }
}

/// A measurement of one signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The available amount.
    pub available: i64,
    /// The total capacity.
    pub capacity: i64,
}

/// Measurements by signal. Signals that could not be measured are absent.
pub type Observations = BTreeMap<Signal, Observation>;

/// The result of checking the thresholds.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// Conditions of the node.
    pub pressure: Pressure,
    /// The thresholds that require an eviction, most urgent first.
    pub due: Vec<Threshold>,
}

/// The state that is kept between checks.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    since: Vec<(Threshold, Timestamp)>,
    due: Vec<Threshold>,
    /// When memory, disk and PID pressure were last observed.
    short: [Option<Timestamp>; 3],
}

fn condition(resource: Resource) -> usize {
    match resource {
        Resource::Memory => 0,
        Resource::Disk | Resource::Inodes => 1,
        Resource::Pids => 2,
    }
}

/// The thresholds that are met, or whose minimum reclaim is not reached yet.
fn met(thresholds: &[Threshold], seen: &Observations, with_reclaim: bool) -> Vec<Threshold> {
    let is_met = |t: &&Threshold| seen.get(&t.signal).is_some_and(|seen| t.is_met(seen, with_reclaim));
    thresholds.iter().filter(is_met).copied().collect()
}

/// Whether enough is available that no pod needs to be evicted.
#[must_use]
pub fn relieved(thresholds: &[Threshold], seen: &Observations) -> bool {
    met(thresholds, seen, true).is_empty()
}

impl Watch {
    /// Checks the observations against the thresholds. Conditions remain for `hold` after their cause is gone.
    pub fn look(
        &mut self,
        thresholds: &[Threshold],
        seen: &Observations,
        hold: SignedDuration,
        now: Timestamp,
    ) -> Verdict {
        let mut all = met(thresholds, seen, false);
        for left in met(&self.due, seen, true) {
            if !all.contains(&left) {
                all.push(left);
            }
        }
        let before = std::mem::take(&mut self.since);
        let since = |t: &Threshold| before.iter().find(|(known, _)| known == t).map_or(now, |(_, at)| *at);
        self.since = all.iter().map(|t| (*t, since(t))).collect();
        for threshold in &all {
            self.short[condition(threshold.signal.resource())] = Some(now);
        }
        let on = |at: Option<Timestamp>| at.is_some_and(|at| at == now || now.duration_since(at) < hold);
        let [memory, disk, pids] = self.short.map(on);
        let ripe = |(t, at): &(Threshold, Timestamp)| {
            (now.duration_since(*at) >= SignedDuration::from_millis(t.grace_ms)).then_some(*t)
        };
        self.due = self.since.iter().filter_map(ripe).collect();
        let mut due = self.due.clone();
        due.sort_by_key(|t| t.signal.resource() != Resource::Memory);
        Verdict { pressure: Pressure { memory, disk, pids }, due }
    }
}

/// Pairs of a signal's name and a value, as flags and files have them.
pub type Pairs = [(String, String)];

/// Parses upstream's fields `evictionHard`, `evictionSoft`, `evictionSoftGracePeriod` and `evictionMinimumReclaim`.
/// `period` parses a grace period to milliseconds.
///
/// # Errors
/// A signal is unknown, a value is invalid, or a soft threshold has no grace period.
pub fn parse<E: Into<Box<dyn Error + Send + Sync>>>(
    hard: &Pairs,
    soft: &Pairs,
    grace: &Pairs,
    reclaim: &Pairs,
    period: impl Fn(&str) -> Result<i64, E>,
) -> Result<Vec<Threshold>, ParseError> {
    let known = |name: &str| Signal::named(name).ok_or_else(|| ParseError::UnknownSignal(name.to_owned()));
    let mut periods = BTreeMap::new();
    for (name, text) in grace.iter().filter(|(name, _)| !is_copy(name)) {
        let ms = period(text).map_err(|error| ParseError::InvalidGracePeriod(error.into()))?;
        if ms < 0 {
            return Err(ParseError::NegativeGracePeriod(text.clone()));
        }
        periods.insert(known(name)?, ms);
    }
    let mut more = BTreeMap::new();
    for (name, text) in reclaim.iter().filter(|(name, _)| !is_copy(name)) {
        more.insert(known(name)?, Value::parse(name, text)?);
    }
    let mut out = Vec::new();
    for (is_soft, (name, text)) in hard.iter().map(|p| (false, p)).chain(soft.iter().map(|p| (true, p))) {
        if is_copy(name) {
            continue;
        }
        let signal = known(name)?;
        let value = Value::parse(name, text)?;
        let grace_ms = match periods.get(&signal) {
            _ if !is_soft => 0,
            Some(ms) => *ms,
            None => {
                return Err(ParseError::MissingGracePeriod(name.clone()));
            }
        };
        if value.is_limit() {
            out.push(Threshold { signal, value, grace_ms, reclaim: more.get(&signal).copied() });
        }
    }
    Ok(out)
}

/// Whether this is a containerfs signal, which uses the thresholds of nodefs or imagefs because writable layers are on
/// one of those.
#[must_use]
pub fn is_copy(name: &str) -> bool {
    ["containerfs.available", "containerfs.inodesFree"].contains(&name)
}

/// Adds an `allocatableMemory.available` threshold for each hard `memory.available` threshold.
#[must_use]
pub fn with_allocatable(mut thresholds: Vec<Threshold>) -> Vec<Threshold> {
    let of_memory = thresholds.iter().filter(|t| t.signal == Signal::MemoryAvailable && t.is_hard());
    let same: Vec<_> =
        of_memory.map(|t| Threshold { signal: Signal::AllocatableMemoryAvailable, ..*t }).collect();
    thresholds.extend(same);
    thresholds
}

#[cfg(test)]
mod tests;
