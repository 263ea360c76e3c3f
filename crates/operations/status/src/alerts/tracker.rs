//! Decides from successive checks which alerts begin and end, and which to send. Pure.
//!
//! The list of alerts is also the queue: an alert is in it once, with its latest state, until its end is delivered.

use super::findings::{EXPLAINED, Findings, Identity, Severity};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a finding lasts by default before it fires, and how long it is gone before it is resolved. Restarts take less.
const HOLD: SignedDuration = SignedDuration::from_secs(60);
const BACK_OFF_MIN: SignedDuration = SignedDuration::from_secs(15);
const BACK_OFF_MAX: SignedDuration = SignedDuration::from_mins(5);
/// Bounds the queue. It is for each kind, so that a hundred lost nodes do not hide a failing backup.
const ALERTS_PER_KIND_MAX: usize = 20;

/// A finding that has outlasted the hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Alert {
    pub(super) identity: Identity,
    pub(super) description: String,
    pub(super) starts_at: Timestamp,
    /// `None` while it fires.
    pub(super) ends_at: Option<Timestamp>,
    /// Whether the receiver has accepted this state.
    pub(super) is_delivered: bool,
}

impl Alert {
    pub(super) fn status(&self) -> &'static str {
        if self.ends_at.is_some() { "resolved" } else { "firing" }
    }
}

pub(super) struct Tracker {
    alerts: Vec<Alert>,
    /// Since when every check has contradicted the state of an identity: found but not firing, or the reverse.
    changing: BTreeMap<Identity, Timestamp>,
    /// The time of the last failed delivery, and the pause after it.
    back_off: Option<(Timestamp, SignedDuration)>,
}

impl Tracker {
    /// Continues with the [alerts](Self::alerts) of the previous process.
    pub(super) fn new(alerts: Vec<Alert>) -> Self {
        Self { alerts, changing: BTreeMap::new(), back_off: None }
    }

    /// What must survive a restart.
    pub(super) fn alerts(&self) -> &[Alert] {
        &self.alerts
    }

    pub(super) fn observe(&mut self, findings: &Findings, now: Timestamp) {
        let previous = std::mem::take(&mut self.changing);
        // The minimum is for a clock that was set back.
        let since = |identity: &Identity| previous.get(identity).map_or(now, |since| now.min(*since));
        for (identity, description) in &findings.found {
            let hold =
                findings.holds.get(&(identity.kind, identity.subject.clone())).copied().unwrap_or(HOLD);
            let firing = self.alerts.iter_mut().find(|it| it.identity == *identity && it.ends_at.is_none());
            if let Some(alert) = firing {
                alert.description.clone_from(description);
            } else if hold != EXPLAINED
                && (now.duration_since(since(identity)) < hold
                    || !self.fire(identity, description, since(identity)))
            {
                self.changing.insert(identity.clone(), since(identity));
            }
        }
        // A check that times out now and then must not keep its finding from firing. One that is about other kinds changes
        // nothing.
        for (identity, since) in previous.iter().filter(|(it, _)| !findings.answered.contains(&it.kind)) {
            if !findings.covers(identity.kind)
                || !self.alerts.iter().any(|it| it.identity == *identity && it.ends_at.is_none())
            {
                self.changing.entry(identity.clone()).or_insert(*since);
            }
        }
        for alert in self.alerts.iter_mut().filter(|alert| alert.ends_at.is_none()) {
            let identity = &alert.identity;
            // A warning that has become a problem is not over.
            let worse = Identity { severity: Severity::Critical, ..identity.clone() };
            let is_found = findings.found.contains_key(identity) || findings.found.contains_key(&worse);
            if is_found || !findings.answered.contains(&identity.kind) {
                continue;
            }
            if now.duration_since(since(identity)) < HOLD {
                self.changing.insert(identity.clone(), since(identity));
            } else {
                (alert.ends_at, alert.is_delivered) = (Some(since(identity).max(alert.starts_at)), false);
            }
        }
    }

    /// Returns whether the queue had room. The oldest undelivered end gives way to a beginning.
    fn fire(&mut self, identity: &Identity, description: &str, starts_at: Timestamp) -> bool {
        self.alerts.retain(|alert| alert.identity != *identity);
        let is_alike = |alert: &Alert| alert.identity.kind == identity.kind;
        if self.alerts.iter().filter(|alert| is_alike(alert)).count() >= ALERTS_PER_KIND_MAX {
            let Some(ended) = self.alerts.iter().position(|it| is_alike(it) && it.ends_at.is_some()) else {
                return false;
            };
            self.alerts.remove(ended);
        }
        let (identity, description) = (identity.clone(), description.to_owned());
        self.alerts.push(Alert { identity, description, starts_at, ends_at: None, is_delivered: false });
        true
    }

    /// The alerts to send, in order. With `repeats`, those that were delivered too.
    pub(super) fn due(&self, now: Timestamp, repeats: bool) -> Vec<Alert> {
        if self.back_off.is_some_and(|(failed, pause)| failed <= now && now.duration_since(failed) < pause) {
            return Vec::new();
        }
        self.alerts.iter().filter(|alert| repeats || !alert.is_delivered).cloned().collect()
    }

    pub(super) fn delivered(&mut self, identity: &Identity) {
        self.back_off = None;
        self.alerts.retain_mut(|alert| {
            alert.is_delivered |= alert.identity == *identity;
            !alert.is_delivered || alert.ends_at.is_none()
        });
    }

    /// The alert goes to the end of the queue, so that one which the receiver rejects does not block the others.
    pub(super) fn failed(&mut self, identity: &Identity, now: Timestamp) {
        let pause = self.back_off.map_or(BACK_OFF_MIN, |(_, pause)| (pause * 2).min(BACK_OFF_MAX));
        self.back_off = Some((now, pause));
        self.alerts.sort_by_key(|alert| alert.identity == *identity);
    }
}

#[cfg(test)]
mod tests {
    use super::super::findings::Kind;
    use super::*;

    fn identity(kind: Kind, severity: Severity, subject: &str) -> Identity {
        Identity { kind, severity, subject: subject.into(), instance: String::new() }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Each character is a check, 30 s after the last: `x` finds a problem, `w` a warning, `.` nothing, `?` gets no
    /// answer, and `!` is a restart. Returns the posts of each: `F`iring, `R`esolved, `e`rror, or `-` for none.
    fn posts(checks: &str, repeats: bool, is_down: impl Fn(i64) -> bool) -> String {
        let (mut tracker, mut posts) = (Tracker::new(Vec::new()), String::new());
        for (step, check) in (0..).zip(checks.chars()) {
            let mut findings = Findings::default();
            findings.answered.extend((!"?!".contains(check)).then_some(Kind::BackupFailing));
            let severity = if check == 'w' { Severity::Warning } else { Severity::Critical };
            let found = (identity(Kind::BackupFailing, severity, ""), format!("{step} hours old"));
            findings.found.extend("xw".contains(check).then_some(found));
            if check == '!' {
                let file = serde_json::to_vec(tracker.alerts()).unwrap();
                tracker = Tracker::new(serde_json::from_slice(&file).unwrap());
            }
            tracker.observe(&findings, at(step * 30));
            tracker.observe(&super::super::findings::of_machines(None, None, at(step * 30)), at(step * 30));
            let due = tracker.due(at(step * 30), repeats);
            posts.extend(due.is_empty().then_some('-'));
            for alert in due {
                if is_down(step) {
                    tracker.failed(&alert.identity, at(step * 30));
                    posts.push('e');
                    break;
                }
                tracker.delivered(&alert.identity);
                posts.push(if alert.ends_at.is_some() { 'R' } else { 'F' });
            }
        }
        posts
    }

    #[test]
    fn only_lasting_changes_are_posted_once() {
        for (what, checks, wanted) in [
            ("begins and ends", "xxxx....", "--F---R-"),
            ("too short", "xx.xx.xx", "--------"),
            ("flaps", "xxx..x..x", "--F------"),
            ("no answer is no end", "xxx????..?...", "--F---------R"),
            ("no answer is no fresh start", "x?x", "--F"),
            ("a restart repeats nothing", "xxx!xxx", "--F----"),
            ("a restart keeps the end", "xxx!...", "--F---R"),
            ("a warning gets worse", "wwwxxxx...", "--F--F---RR"),
        ] {
            assert_eq!(posts(checks, false, |_| false), wanted, "{what}");
        }
    }

    #[test]
    fn alertmanager_gets_a_firing_alert_after_every_check() {
        assert_eq!(posts("xxx?....", true, |_| false), "--FFFFR-");
    }

    #[test]
    fn a_failed_post_is_retried_with_back_off_and_after_a_restart() {
        assert_eq!(posts("xxxxxxxxxxxx", false, |step| step < 9), "--eee-e---F-");
        assert_eq!(posts("xxx...!.", false, |step| step == 5), "--F--eR-");
    }

    #[test]
    fn many_alerts_of_one_kind_are_bounded_and_block_no_other() {
        let mut findings = Findings::default();
        let nodes = (0..100).map(|n| identity(Kind::NodeUnhealthy, Severity::Critical, &n.to_string()));
        let backup = identity(Kind::BackupFailing, Severity::Critical, "");
        findings.found.extend(nodes.chain([backup.clone()]).map(|identity| (identity, String::new())));
        let mut tracker = Tracker::new(Vec::new());
        tracker.observe(&findings, at(0));
        tracker.observe(&findings, at(60));
        let due = tracker.due(at(60), false);
        assert_eq!((due.len(), &due[ALERTS_PER_KIND_MAX].identity), (ALERTS_PER_KIND_MAX + 1, &backup));
        tracker.failed(&due[0].identity, at(60));
        assert_eq!(tracker.due(at(90), false)[0], due[1]);
    }
}
