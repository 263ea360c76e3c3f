//! Stabilization windows and scaling policies of an HPA, with the history they need between passes.
//!
//! Recent recommendations keep a workload from following every dip. Recent scale events keep it from scaling faster
//! than its policies allow.

use std::time::Duration;

use isopod_api::view::View;
use isopod_api::view::autoscaling::{HPAScalingRules, HorizontalPodAutoscalerBehavior};
use jiff::Timestamp;

use super::count;

/// Without scaling policies, one pass may double a workload or scale it up to this many replicas.
const GROWTH_MIN: i32 = 4;

/// A replica count with its timestamp.
#[derive(Clone, Copy, Debug)]
struct Entry {
    replicas: i32,
    at: Timestamp,
}

/// The history of one HPA. As upstream, it is lost on restart.
#[derive(Clone, Debug, Default)]
pub struct ScalingHistory {
    /// Recommendations, before limits were applied.
    recommended: Vec<Entry>,
    /// Scale-up events.
    added: Vec<Entry>,
    /// Scale-down events.
    removed: Vec<Entry>,
    /// The HPA scaled the workload to zero, where it has been since.
    pub(super) is_scaled_to_zero: bool,
    /// Since when nodes hold the new connections of a workload that is about to be scaled to zero.
    pub(super) draining_since: Option<Timestamp>,
    /// When the workload was last scaled to zero.
    pub(super) slept_at: Option<Timestamp>,
}

/// A replica count, with the reason and message for its condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LimitedReplicas {
    pub(super) replicas: i32,
    pub(super) reason: &'static str,
    pub(super) message: &'static str,
}

const fn limited(replicas: i32, reason: &'static str, message: &'static str) -> LimitedReplicas {
    LimitedReplicas { replicas, reason, message }
}

const WITHIN: (&str, &str) = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FAST_UP: (&str, &str) =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: (&str, &str) =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: (&str, &str) =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: (&str, &str) =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

/// `minReplicas` and `maxReplicas`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) min: i32,
    pub(super) max: i32,
}

fn before(now: Timestamp, span: Duration) -> Timestamp {
    now.saturating_sub(span).unwrap_or(Timestamp::MIN)
}

fn seconds(seconds: Option<i64>, default: Duration) -> Duration {
    seconds.map_or(default, |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

impl ScalingHistory {
    /// Seeds the history with the current replicas, so that a new HPA does not scale down immediately.
    pub(super) fn begin(&mut self, replicas: i32, now: Timestamp) {
        if self.recommended.is_empty() {
            self.recommended.push(Entry { replicas, at: now });
        }
    }

    /// The highest recommendation within the stabilization window, including this one.
    pub(super) fn settle(&mut self, wanted: i32, window: Duration, now: Timestamp) -> LimitedReplicas {
        let since = before(now, window);
        self.recommended.retain(|entry| entry.at >= since);
        let highest = self.recommended.iter().map(|entry| entry.replicas).fold(wanted, i32::max);
        self.recommended.push(Entry { replicas: wanted, at: now });
        limited(
            highest,
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        )
    }

    /// Stabilizes with one window per direction: scales up to the lowest recommendation in one, down to the highest in
    /// the other, and keeps the current count if it is between them.
    pub(super) fn settle_by(
        &mut self,
        behavior: &HorizontalPodAutoscalerBehavior,
        current: i32,
        wanted: i32,
        down_default: Duration,
        now: Timestamp,
    ) -> LimitedReplicas {
        let window =
            |rules: &HPAScalingRules, default| seconds(rules.stabilization_window_seconds(), default);
        let up = before(now, window(behavior.scale_up(), Duration::ZERO));
        let down = before(now, window(behavior.scale_down(), down_default));
        self.recommended.retain(|entry| entry.at >= up.min(down));
        let since = |at: Timestamp| self.recommended.iter().filter(move |entry| entry.at > at);
        let lowest = since(up).map(|entry| entry.replicas).fold(wanted, i32::min);
        let highest = since(down).map(|entry| entry.replicas).fold(wanted, i32::max);
        let settled = current.max(lowest).min(highest);
        self.recommended.push(Entry { replicas: wanted, at: now });
        if wanted >= current {
            limited(
                settled,
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            )
        } else {
            limited(
                settled,
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            )
        }
    }

    /// Limits a change to the scaling policies and the replica range.
    pub(super) fn limit_by(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        current: i32,
        wanted: i32,
        range: Range,
        now: Timestamp,
    ) -> LimitedReplicas {
        let bound =
            |rules: &HPAScalingRules, grow| rules.if_set().map(|rules| self.bound(rules, current, grow, now));
        let (replicas, (reason, message)) = if wanted > current {
            let fastest = bound(behavior.scale_up(), true).unwrap_or(i32::MAX).max(current);
            let (most, why) =
                if range.max > fastest { (fastest, TOO_FAST_UP) } else { (range.max, TOO_MANY) };
            if wanted > most { (most, why) } else { (wanted, WITHIN) }
        } else if wanted < current {
            let fastest = bound(behavior.scale_down(), false).unwrap_or(i32::MIN).min(current);
            let (least, why) =
                if range.min < fastest { (fastest, TOO_FAST_DOWN) } else { (range.min, TOO_FEW) };
            if wanted < least { (least, why) } else { (wanted, WITHIN) }
        } else {
            (wanted, WITHIN)
        };
        limited(replicas, reason, message)
    }

    /// The replica count that the policies of one direction currently allow.
    fn bound(&self, rules: &HPAScalingRules, current: i32, grow: bool, now: Timestamp) -> i32 {
        let select = rules.select_policy().unwrap_or("Max");
        if select == "Disabled" {
            return current;
        }
        let bounds = rules.policies().iter().map(|policy| {
            let since = before(now, seconds(Some(policy.period_seconds()), Duration::ZERO));
            let sum = |entries: &[Entry]| {
                let recent = entries.iter().filter(|entry| entry.at > since);
                recent.map(|entry| entry.replicas).fold(0, i32::saturating_add)
            };
            let start = current.saturating_sub(sum(&self.added)).saturating_add(sum(&self.removed));
            let share = f64::from(count(policy.value())) / 100.0;
            match (policy.type_(), grow) {
                ("Percent", true) => (f64::from(start) * (1.0 + share)).ceil() as i32,
                ("Percent", false) => (f64::from(start) * (1.0 - share)) as i32,
                (_, true) => start.saturating_add(count(policy.value())),
                (_, false) => start.saturating_sub(count(policy.value())),
            }
        });
        // The largest change is the highest bound when scaling up, and the lowest when scaling down.
        let bound = if (select == "Min") == grow { bounds.min() } else { bounds.max() };
        bound.unwrap_or(current)
    }

    /// Records a scale event for the longest policy period.
    pub(super) fn changed(
        &mut self,
        behavior: &HorizontalPodAutoscalerBehavior,
        from: i32,
        to: i32,
        now: Timestamp,
    ) {
        if !behavior.is_set() {
            return;
        }
        let rules = [behavior.scale_up(), behavior.scale_down()].into_iter();
        let periods = rules.flat_map(|rules| rules.policies().iter()).map(|policy| policy.period_seconds());
        let since = before(now, seconds(periods.max(), Duration::ZERO));
        let entries = if to > from { &mut self.added } else { &mut self.removed };
        entries.retain(|entry| entry.at >= since);
        entries.push(Entry { replicas: (to - from).abs(), at: now });
    }
}

/// Limits a replica count to the range, and to twice the current count.
pub(super) fn limit(current: i32, wanted: i32, range: Range) -> LimitedReplicas {
    let fastest = current.saturating_mul(2).max(GROWTH_MIN);
    let (most, why) = if range.max > fastest { (fastest, TOO_FAST_UP) } else { (range.max, TOO_MANY) };
    let (replicas, (reason, message)) = if wanted < range.min {
        (range.min, TOO_FEW)
    } else if wanted > most {
        (most, why)
    } else {
        (wanted, WITHIN)
    };
    limited(replicas, reason, message)
}

#[cfg(test)]
mod tests;
