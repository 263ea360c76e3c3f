//! The steps that remain to be taken for an object, and how urgent each is.

use std::fmt::{Debug, Display};
use std::time::Duration;

use isopod_api::Value;
use jiff::Timestamp;

use crate::checks::Violation;
use crate::world::{describe, kind_of};

/// When a step must be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// At once.
    Due,
    /// Before the run ends.
    Eventual,
    /// At this time, which has not come yet.
    Timer(Timestamp),
    /// At most this long after the object's last change. The step may be needed again and again for ever.
    BackOff(Duration),
}

/// A step that has not been taken.
pub(super) struct Finding {
    pub(super) object: Value,
    pub(super) urgency: Urgency,
    pub(super) violation: Violation,
}

/// Collects the findings about one object. The names of its rules start with the object's kind.
pub(super) struct Report<'r> {
    object: &'r Value,
    now: Timestamp,
    findings: &'r mut Vec<Finding>,
}

impl<'r> Report<'r> {
    pub(super) fn new(object: &'r Value, now: Timestamp, findings: &'r mut Vec<Finding>) -> Self {
        Self { object, now, findings }
    }

    pub(super) fn add(&mut self, urgency: Urgency, rule: &str, problem: impl Display) {
        let rule = format!("{}-{rule}", kind_of(self.object).to_lowercase());
        let violation = Violation { rule, detail: format!("{}: {problem}", describe(self.object)) };
        self.findings.push(Finding { object: self.object.clone(), urgency, violation });
    }

    /// A step is due unless the condition holds.
    pub(super) fn require(&mut self, holds: bool, rule: &str, problem: impl Display) {
        if !holds {
            self.add(Urgency::Due, rule, problem);
        }
    }

    /// A step is due from some time on.
    pub(super) fn due_at(&mut self, at: Timestamp, rule: &str, problem: impl Display) {
        self.add(if self.now < at { Urgency::Timer(at) } else { Urgency::Due }, rule, problem);
    }

    /// A field or a condition of the status must equal the truth.
    pub(super) fn status<T: PartialEq + Debug>(&mut self, field: &str, reported: T, truth: T) {
        if reported != truth {
            let problem = format_args!("reports {field} as {reported:?}, but it is {truth:?}");
            self.add(Urgency::Due, &format!("status-{field}"), problem);
        }
    }
}

/// The time so many seconds later.
pub(super) fn after(time: Timestamp, seconds: i64) -> Timestamp {
    time.checked_add(jiff::SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}
