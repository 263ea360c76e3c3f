//! The scheduling queue: active pods by priority, pods in backoff, and unschedulable pods waiting for an event.
//!
//! As upstream, a rejected pod waits for an event that matches a queueing hint of a rejecting plugin, or for at most
//! five minutes, and then for its backoff (1 s, doubling up to 10 s). While no pod is active, pods in backoff are
//! taken early, except after an error or a preemption. Time is passed in as a value.

use crate::PodInfo;
use crate::arrivals::{Arrivals, Destination, Trigger};
use crate::framework::{ClusterEvent, Profile};
use isopod_backoff::Exponential;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// First back-off.
pub const BACKOFF_INITIAL: Duration = Duration::from_secs(1);
/// Longest back-off.
pub const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// How long an unschedulable pod waits for an event before it is retried anyway.
pub const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(5 * 60);

/// The plugin name recorded for rejections by extenders, which have no queueing hints.
pub const EXTENDER: &str = "Extender";

/// Time since a start that the caller chose.
pub type Instant = Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
enum SubQueue {
    Active,
    Backoff(Instant),
    Waiting(Instant),
    Gated,
    InFlight,
}

impl SubQueue {
    fn destination(&self) -> Option<Destination> {
        match self {
            Self::Active => Some(Destination::Active),
            Self::Backoff(_) => Some(Destination::Backoff),
            Self::Waiting(_) | Self::Gated => Some(Destination::Unschedulable),
            Self::InFlight => None,
        }
    }
}

#[derive(Debug)]
struct Entry {
    info: Arc<PodInfo>,
    place: SubQueue,
    /// Orders pods of equal priority: when the pod was last queued.
    order: u64,
    attempts: u32,
    /// The number of attempts that ended in a rejection.
    rejections: u32,
    /// The number of errors since the last rejection.
    errors: u32,
    /// Whether it has just preempted pods, whose deletion must be observed before it is tried again.
    has_preempted: bool,
    refused_by: Vec<&'static str>,
    /// The event count when it was last popped; `None` if the pod itself has changed since.
    events: Option<u64>,
    since: Instant,
}

impl Entry {
    /// Its key in [`Queue::early`], if it belongs there.
    fn early_key(&self) -> Option<(u64, i64, u64, String)> {
        let SubQueue::Backoff(at) = self.place else { return None };
        let key = || (at.as_secs(), -i64::from(self.info.priority), self.order, self.info.uid.clone());
        (self.errors == 0 && !self.has_preempted).then(key)
    }
}

/// The backoff before a rejected pod is retried, which doubles with each rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The backoff after the first rejection.
    pub initial: Duration,
    /// The upper limit.
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { initial: BACKOFF_INITIAL, max: BACKOFF_MAX }
    }
}

impl Backoff {
    fn after(self, attempts: u32) -> Duration {
        Exponential::new(self.initial, self.max).delay(attempts.saturating_sub(1))
    }
}

/// All pending pods. Invariant: every UID is in exactly one sub-queue.
#[derive(Debug, Default)]
pub struct Queue {
    backoff: Backoff,
    /// The number of cluster events so far.
    events: u64,
    entries: HashMap<String, Entry>,
    /// Priority (negated), order, uid.
    active: BTreeSet<(i64, u64, String)>,
    /// Pods in backoff that may be taken early: the second in which it ends, priority (negated), order, uid.
    early: BTreeSet<(u64, i64, u64, String)>,
    timers: BTreeMap<(Instant, String), ()>,
    /// Pods that an event may help, by uid.
    waiting: HashSet<String>,
    counter: u64,
    /// Pods held by gates.
    gated: usize,
    /// Unschedulable pods by plugin and `schedulerName`. Entries remain when they reach zero.
    refusers: BTreeMap<(&'static str, String), usize>,
    arrivals: Arrivals,
}

impl Queue {
    /// An empty queue.
    pub fn new(backoff: Backoff) -> Self {
        Queue { backoff, ..Self::default() }
    }
    /// The number of pods in all sub-queues.
    pub fn len(&self) -> usize {
        self.entries.len()
    }
    /// Whether no pod is in it.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
    /// Pods ready to be tried now.
    pub fn active_len(&self) -> usize {
        self.active.len()
    }
    /// Unschedulable pods, which wait for an event.
    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }
    /// Pods that wait for their back-off to end.
    pub fn backing_off_len(&self) -> usize {
        self.timers.len() - self.waiting.len()
    }
    /// A pod's number of attempts, and when it entered the queue or lost its last scheduling gate.
    pub fn history(&self, uid: &str) -> Option<(u32, Instant)> {
        self.entries.get(uid).map(|entry| (entry.attempts, entry.since))
    }
    /// Pods held by scheduling gates.
    pub fn gated_len(&self) -> usize {
        self.gated
    }
    /// The number of pending pods that each plugin rejected, by `schedulerName`.
    pub fn refusers(&self) -> impl Iterator<Item = (&(&'static str, String), &usize)> {
        self.refusers.iter()
    }
    /// The pods that entered each sub-queue since the last call.
    pub fn take_arrivals(&mut self) -> Arrivals {
        std::mem::take(&mut self.arrivals)
    }
    fn count_arrival(&mut self, place: &SubQueue, trigger: Trigger) {
        if let Some(destination) = place.destination() {
            *self.arrivals.entry((destination, trigger)).or_default() += 1;
        }
    }
    /// Adds a pod to the unschedulable counts, or removes it.
    fn count_refused(&mut self, entry: &Entry, waits: bool) {
        for plugin in &entry.refused_by {
            let key = (*plugin, entry.info.scheduler_name().to_owned());
            let pods = self.refusers.entry(key).or_default();
            debug_assert!(waits || *pods > 0, "a pod leaves only the counts that it entered");
            *pods = if waits { *pods + 1 } else { pods.saturating_sub(1) };
        }
    }

    fn take_out(&mut self, uid: &str) -> Option<Entry> {
        let entry = self.entries.remove(uid)?;
        if let Some(key) = entry.early_key() {
            self.early.remove(&key);
        }
        match entry.place {
            SubQueue::Active => {
                self.active.remove(&(-i64::from(entry.info.priority), entry.order, uid.to_owned()));
            }
            SubQueue::Backoff(at) | SubQueue::Waiting(at) => {
                self.timers.remove(&(at, uid.to_owned()));
                self.waiting.remove(uid);
                self.count_refused(&entry, false);
            }
            SubQueue::Gated => self.gated -= 1,
            SubQueue::InFlight => {}
        }
        self.assert_invariants();
        Some(entry)
    }
    fn put(&mut self, entry: Entry) {
        let uid = entry.info.uid.clone();
        self.early.extend(entry.early_key());
        match entry.place {
            SubQueue::Active => {
                self.active.insert((-i64::from(entry.info.priority), entry.order, uid.clone()));
            }
            SubQueue::Backoff(at) | SubQueue::Waiting(at) => {
                self.timers.insert((at, uid.clone()), ());
                if matches!(entry.place, SubQueue::Waiting(_)) {
                    self.waiting.insert(uid.clone());
                }
                self.count_refused(&entry, true);
            }
            SubQueue::Gated => self.gated += 1,
            SubQueue::InFlight => {}
        }
        let replaced = self.entries.insert(uid, entry);
        debug_assert!(replaced.is_none(), "a pod is taken out before it is put into a sub-queue");
        self.assert_invariants();
    }
    fn assert_invariants(&self) {
        debug_assert!(
            self.active.len() + self.timers.len() + self.gated <= self.entries.len(),
            "a pod is in one sub-queue at most"
        );
        debug_assert!(
            self.waiting.len() + self.early.len() <= self.timers.len(),
            "a pod that waits or backs off has a timer"
        );
    }

    /// Adds or updates an unscheduled pod. `meaningful` is true if more than its status changed.
    pub fn set(&mut self, info: Arc<PodInfo>, meaningful: bool, now: Instant) {
        let gated = !info.gates.is_empty();
        let entry = match self.take_out(&info.uid) {
            None => {
                self.counter += 1;
                let place = if gated { SubQueue::Gated } else { SubQueue::Active };
                self.count_arrival(&place, Trigger::POD_ADD);
                Entry {
                    info,
                    place,
                    order: self.counter,
                    attempts: 0,
                    rejections: 0,
                    errors: 0,
                    has_preempted: false,
                    refused_by: Vec::new(),
                    events: None,
                    since: now,
                }
            }
            Some(mut entry) => {
                let was = entry.place.destination();
                if entry.attempts == 0 && !entry.info.gates.is_empty() {
                    entry.since = now;
                }
                entry.info = info;
                match entry.place {
                    SubQueue::InFlight => entry.events = entry.events.filter(|_| !meaningful),
                    _ if gated => entry.place = SubQueue::Gated,
                    SubQueue::Gated => entry.place = SubQueue::Active,
                    SubQueue::Waiting(_) if meaningful => entry.place = SubQueue::Active,
                    _ => {}
                }
                if entry.place.destination() != was {
                    self.count_arrival(&entry.place, Trigger::POD_UPDATE);
                }
                entry
            }
        };
        self.put(entry);
    }
    /// Holds a pod back, as a scheduling gate would, until it is [released](Queue::release) or changes.
    pub fn hold(&mut self, uid: &str) {
        let is_queued = |place: &SubQueue| !matches!(place, SubQueue::InFlight | SubQueue::Gated);
        self.move_if(uid, is_queued, SubQueue::Gated, Trigger::POD_ADD);
    }
    /// Releases a held pod, unless it has scheduling gates of its own.
    pub fn release(&mut self, uid: &str) {
        if self.entries.get(uid).is_some_and(|entry| entry.info.gates.is_empty()) {
            self.move_if(uid, |place| *place == SubQueue::Gated, SubQueue::Active, Trigger::FORCE_ACTIVATE);
        }
    }
    /// Moves a pod to another sub-queue if its current one matches `from`.
    fn move_if(&mut self, uid: &str, from: impl Fn(&SubQueue) -> bool, to: SubQueue, trigger: Trigger) {
        if self.entries.get(uid).is_some_and(|entry| from(&entry.place))
            && let Some(mut entry) = self.take_out(uid)
        {
            self.count_arrival(&to, trigger);
            entry.place = to;
            self.put(entry);
        }
    }
    /// Pops those of the given pods that can be attempted together with a pod of the same scheduler, even if they would
    /// otherwise wait longer. Returns them in queue order.
    pub fn pop_with<'a>(
        &mut self,
        pod: &PodInfo,
        uids: impl Iterator<Item = &'a String>,
    ) -> Vec<Arc<PodInfo>> {
        let mut ready: Vec<(i64, u64, &String)> = uids
            .filter_map(|uid| Some((self.entries.get(uid)?, uid)))
            .filter(|(entry, _)| !matches!(entry.place, SubQueue::InFlight | SubQueue::Gated))
            .filter(|(entry, _)| entry.info.scheduler_name() == pod.scheduler_name())
            .map(|(entry, uid)| (-i64::from(entry.info.priority), entry.order, uid))
            .collect();
        ready.sort_unstable();
        ready.into_iter().filter_map(|(_, _, uid)| self.mark_in_flight(uid)).collect()
    }
    /// Removes a pod that was bound or deleted.
    pub fn remove(&mut self, uid: &str) {
        self.take_out(uid);
    }
    /// The next pod to schedule: highest priority first, then longest queued.
    pub fn pop(&mut self) -> Option<Arc<PodInfo>> {
        let active = self.active.first().map(|(_, _, uid)| uid);
        let uid = active.or_else(|| self.early.first().map(|(_, _, _, uid)| uid))?.clone();
        if self.active.is_empty() {
            self.count_arrival(&SubQueue::Active, Trigger::POP_FROM_BACKOFF);
        }
        self.mark_in_flight(&uid)
    }
    fn mark_in_flight(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let mut entry = self.take_out(uid)?;
        entry.place = SubQueue::InFlight;
        entry.attempts += 1;
        entry.events = Some(self.events);
        entry.has_preempted = false;
        let info = entry.info.clone();
        self.put(entry);
        Some(info)
    }
    /// Requeues a pod that `plugins` rejected. An empty list means an error, which is retried after the backoff. Events
    /// that occurred during the attempt are taken into account.
    pub fn refused(&mut self, uid: &str, plugins: Vec<&'static str>, now: Instant) {
        let Some(mut entry) = self.take_out(uid) else { return };
        let soon = plugins.is_empty() || entry.events != Some(self.events);
        if plugins.is_empty() {
            entry.errors += 1;
        } else {
            entry.errors = 0;
            entry.rejections += 1;
        }
        self.counter += 1;
        entry.order = self.counter;
        entry.refused_by = plugins;
        entry.place = if soon {
            let failures = if entry.errors > 0 { entry.errors } else { entry.rejections };
            SubQueue::Backoff(now + self.backoff.after(failures))
        } else {
            SubQueue::Waiting(now + UNSCHEDULABLE_MAX)
        };
        self.count_arrival(&entry.place, Trigger::ATTEMPT_FAILURE);
        self.put(entry);
    }
    /// Like [`Queue::refused`], for a pod whose victims have just been deleted.
    pub fn preempted(&mut self, uid: &str, plugins: Vec<&'static str>, now: Instant) {
        if let Some(mut entry) = self.take_out(uid) {
            entry.has_preempted = true;
            self.put(entry);
        }
        self.refused(uid, plugins, now);
    }
    /// Retries a pod that waits for an event after its backoff instead, since its rejection could not be reported.
    pub fn unreported(&mut self, uid: &str, now: Instant) {
        if self.waiting.contains(uid)
            && let Some(mut entry) = self.take_out(uid)
        {
            // After an error, a pod is not taken early.
            entry.errors += 1;
            entry.place = SubQueue::Backoff(now + self.backoff.after(entry.rejections));
            self.count_arrival(&entry.place, Trigger::ATTEMPT_FAILURE);
            self.put(entry);
        }
    }
    /// Moves pods whose wait has expired, and returns when the next one expires.
    pub fn tick(&mut self, now: Instant) -> Option<Instant> {
        while let Some(((at, uid), ())) = self.timers.first_key_value() {
            if *at > now {
                return Some(*at);
            }
            let uid = uid.clone();
            if let Some(mut entry) = self.take_out(&uid) {
                let trigger = match entry.place {
                    SubQueue::Backoff(_) => Trigger::BACKOFF_COMPLETE,
                    _ => Trigger::UNSCHEDULABLE_TIMEOUT,
                };
                entry.place = SubQueue::Active;
                self.count_arrival(&entry.place, trigger);
                self.put(entry);
            }
        }
        None
    }
    /// Wakes the waiting pods for which a rejecting plugin's queueing hint matches the event.
    pub fn event(&mut self, event: &ClusterEvent<'_>, trigger: Trigger, profiles: &[Profile], now: Instant) {
        self.events += 1;
        let hopeful = |entry: &Entry| {
            entry.refused_by.is_empty()
                || entry.refused_by.contains(&EXTENDER)
                || profiles
                    .iter()
                    .filter(|p| p.scheduler_name == entry.info.scheduler_name())
                    .flat_map(|p| &p.plugins)
                    .any(|p| entry.refused_by.contains(&p.plugin.name()) && p.plugin.hint(event, &entry.info))
        };
        let hopeful = |uid: &&String| self.entries.get(*uid).is_some_and(hopeful);
        let woken: Vec<String> = self.waiting.iter().filter(hopeful).cloned().collect();
        for uid in woken {
            let Some(mut entry) = self.take_out(&uid) else { continue };
            let SubQueue::Waiting(until) = entry.place else { continue };
            let refused_at = until.saturating_sub(UNSCHEDULABLE_MAX);
            let ready = refused_at + self.backoff.after(entry.rejections);
            entry.place = if ready <= now { SubQueue::Active } else { SubQueue::Backoff(ready) };
            self.count_arrival(&entry.place, trigger);
            self.put(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::{ProfileOptions, profile};
    use isopod_api::json;
    use isopod_api::view::View;
    use isopod_api::view::core::Pod;

    fn pod(uid: &str, priority: i32, gates: &[&str]) -> Arc<PodInfo> {
        let gates: Vec<_> = gates.iter().map(|g| json!({"name": g})).collect();
        let pod = json!({"metadata": {"name": uid, "uid": uid}, "spec": {"containers": [], "priority": priority, "schedulingGates": gates}});
        Arc::new(PodInfo::new(Arc::new(Pod::from_json(pod))))
    }
    fn at(seconds: u64) -> Instant {
        Duration::from_secs(seconds)
    }
    fn popped(queue: &mut Queue) -> Option<String> {
        queue.pop().map(|p| p.uid.clone())
    }

    #[test]
    fn pods_are_popped_by_priority_then_age() {
        let mut queue = Queue::new(Backoff::default());
        for (uid, priority) in [("a", 0), ("b", 10), ("c", 0)] {
            queue.set(pod(uid, priority, &[]), true, at(0));
        }
        assert_eq!(popped(&mut queue).as_deref(), Some("b"));
        assert_eq!(popped(&mut queue).as_deref(), Some("a"));
        assert_eq!(popped(&mut queue).as_deref(), Some("c"));
        assert_eq!(popped(&mut queue), None);
    }

    #[test]
    fn an_unreported_rejection_is_retried_after_the_backoff() {
        let mut queue = Queue::new(Backoff::default());
        queue.set(pod("a", 0, &[]), true, at(0));
        queue.pop();
        queue.unreported("a", at(0));
        assert_eq!(queue.tick(at(0)), None, "an attempt in progress is left alone");
        for (now, next) in [(0, 1), (1, 3), (3, 7)] {
            queue.refused("a", vec!["NodeResourcesFit"], at(now));
            queue.unreported("a", at(now));
            assert_eq!((queue.tick(at(now)), popped(&mut queue)), (Some(at(next)), None));
            queue.tick(at(next));
            assert_eq!(popped(&mut queue).as_deref(), Some("a"));
        }
    }

    #[test]
    fn unschedulable_pod_waits_for_a_relevant_event_and_its_backoff() {
        let profiles = [profile(&ProfileOptions::default()).expect("a profile")];
        let mut queue = Queue::new(Backoff::default());
        let other = pod("b", 0, &[]);
        queue.set(pod("a", 0, &[]), true, at(0));
        queue.pop();
        queue.refused("a", vec!["NodeResourcesFit"], at(10));
        queue.event(&ClusterEvent::PodAssigned(&other), Trigger::ASSIGNED_POD_ADD, &profiles, at(20));
        assert_eq!(popped(&mut queue), None, "an assigned pod frees nothing");
        queue.event(&ClusterEvent::PodRemoved(&other), Trigger::ASSIGNED_POD_DELETE, &profiles, at(20));
        assert_eq!(popped(&mut queue).as_deref(), Some("a"));
        queue.preempted("a", vec!["NodeResourcesFit"], at(20));
        queue.event(&ClusterEvent::PodRemoved(&other), Trigger::ASSIGNED_POD_DELETE, &profiles, at(21));
        assert_eq!(popped(&mut queue), None, "the second back-off is two seconds");
        assert_eq!(queue.tick(at(21)), Some(at(22)));
        assert_eq!(queue.tick(at(22)), None);
        assert_eq!(popped(&mut queue).as_deref(), Some("a"));
    }

    #[test]
    fn an_idle_scheduler_skips_the_back_off_except_after_errors() {
        let mut queue = Queue::new(Backoff::default());
        for _ in 0..3 {
            queue.set(pod("a", 0, &[]), true, at(0));
            assert_eq!(popped(&mut queue).as_deref(), Some("a"));
            // A change during the attempt counts as an event.
            queue.set(pod("a", 0, &[]), true, at(0));
            queue.refused("a", vec!["TaintToleration"], at(0));
            assert_eq!(queue.backing_off_len(), 1);
        }
        queue.set(pod("b", -1, &[]), true, at(0));
        assert_eq!([popped(&mut queue), popped(&mut queue)], [Some("b".into()), Some("a".into())]);
        queue.refused("a", Vec::new(), at(0));
        assert_eq!((popped(&mut queue), queue.tick(at(0))), (None, Some(at(1))), "errors are counted apart");
    }

    #[test]
    fn retried_pod_queues_behind_pods_of_equal_priority() {
        let mut queue = Queue::new(Backoff::default());
        queue.set(pod("a", 0, &[]), true, at(0));
        queue.set(pod("b", 0, &[]), true, at(0));
        queue.pop();
        queue.refused("a", Vec::new(), at(0));
        queue.tick(at(1));
        assert_eq!(popped(&mut queue).as_deref(), Some("b"));
    }

    #[test]
    fn arrivals_are_counted_by_trigger_and_gated_time_is_not_latency() {
        let profiles = [profile(&ProfileOptions::default()).expect("a profile")];
        let mut queue = Queue::new(Backoff::default());
        queue.set(pod("a", 0, &["x"]), true, at(0));
        queue.set(pod("a", 0, &[]), true, at(5));
        queue.set(pod("a", 0, &[]), false, at(6));
        assert_eq!(queue.history("a"), Some((0, at(5))));
        let running = queue.pop().expect("active");
        queue.refused("a", vec!["NodeResourcesFit"], at(10));
        queue.event(&ClusterEvent::PodRemoved(&running), Trigger::ASSIGNED_POD_DELETE, &profiles, at(10));
        queue.pop().expect("taken early");
        queue.refused("a", Vec::new(), at(10));
        queue.tick(at(11));
        queue.pop().expect("its backoff has ended");
        queue.refused("a", vec!["NodeName"], at(11));
        queue.tick(at(311));
        let line =
            |((to, trigger), pods): ((Destination, Trigger), u64)| format!("{} {trigger} {pods}", to.name());
        assert_eq!(
            queue.take_arrivals().into_iter().map(line).collect::<Vec<_>>(),
            [
                "active BackoffComplete 1",
                "active PopFromBackoffQ 1",
                "active UnschedulableTimeout 1",
                "active UnschedulablePodUpdate 1",
                "backoff ScheduleAttemptFailure 1",
                "backoff AssignedPodDelete 1",
                "unschedulable ScheduleAttemptFailure 2",
                "unschedulable UnschedulablePodAdd 1",
            ]
        );
        assert!(queue.take_arrivals().is_empty());
    }

    #[test]
    fn gated_pod_waits_and_unschedulable_pod_is_retried_after_a_timeout() {
        let mut queue = Queue::new(Backoff::default());
        queue.set(pod("g", 0, &["x"]), true, at(0));
        assert_eq!((popped(&mut queue), queue.gated_len()), (None, 1));
        queue.set(pod("g", 0, &[]), true, at(0));
        assert_eq!(popped(&mut queue).as_deref(), Some("g"));
        queue.refused("g", vec!["NodeName"], at(0));
        queue.tick(at(299));
        assert_eq!(popped(&mut queue), None);
        queue.tick(at(300));
        assert_eq!(popped(&mut queue).as_deref(), Some("g"));
        queue.remove("g");
        assert!(queue.is_empty());
    }
}
