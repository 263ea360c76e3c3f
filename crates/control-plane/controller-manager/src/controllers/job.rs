//! Runs the Job controller, and removes the finalizers of pods whose Job is deleted or finished.
//!
//! Unlike upstream, a Job reacts to a pod change at once, for lower latency. The finalizer of an orphaned pod is
//! removed only if the cached pod is current, so that a Job that has just adopted the pod still counts it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::batch::Job;
use isopod_api::view::core::Pod;
use isopod_backoff::Exponential;
use isopod_client::store::controller_uid;
use isopod_client::{Change, ObjectKey};
use isopod_controller_manager_core::job::{
    Backoff, TRACKING, View, finished, is_tracked, reconcile, release_orphan,
};
use isopod_controller_manager_core::plan::{Plan, Resource, Write};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Progress, Running, owner_key};
use crate::metrics;
use crate::selectors::{candidates, index_owners, wake_adopters};

/// Index of the pods with the tracking finalizer, by the UID of their controller.
const TRACKED_BY_JOB: &str = "trackedByJob";
/// Upstream's back-off after a failed request, so that a Job resumes soon after a quota or a webhook lets it.
const API_BACKOFF: Exponential = Exponential::new(Duration::from_secs(1), Duration::from_secs(60));

/// The pod whose tracking finalizer a write removes.
fn released_pod(write: &Write) -> Option<String> {
    let Write::Patch { target, body, .. } = write else { return None };
    if target.resource != Resource::of::<Pod>() {
        return None;
    }
    let patch = body.value();
    let metadata = patch.metadata();
    let removed = &metadata.json()["$deleteFromPrimitiveList/finalizers"][0];
    (removed == TRACKING).then(|| metadata.uid().to_owned())
}

/// Keeps the UID of a pod in `released` while its finalizer is gone and the cache may still show it.
fn record_release(
    released: &Mutex<HashSet<String>>,
    write: &Write,
    progress: Progress,
    cached: impl FnOnce() -> Option<Arc<Pod>>,
) {
    let Some(uid) = released_pod(write) else { return };
    let mut all = released.lock();
    let is_released = match progress {
        Progress::Planned => true,
        Progress::Failed => false,
        // The pod is gone, so it is counted as after a success. Only an event from the cache removes the entry.
        Progress::Tolerated => cached().is_some_and(|pod| pod.uid() == uid && is_tracked(&pod)),
    };
    if is_released {
        all.insert(uid);
    } else {
        all.remove(&uid);
    }
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let jobs = context.informers.get::<Job>();
    let pods = context.informers.get::<Pod>();
    index_owners(&pods);
    let mut control = ControlLoop::new(context, "job", "job-controller");
    // With a stale status and pods that have lost their finalizer, completions would run again.
    control.of_remembering(&jobs);
    control.remembers(&pods);
    control.retry(API_BACKOFF);
    control.owns::<Job, Pod>(&pods, wake_adopters(&jobs));
    // Pods whose finalizer was removed but which the cache still shows with it: they must not be counted again.
    let released: Arc<Mutex<HashSet<String>>> = Arc::default();
    let seen = released.clone();
    control.on(&pods, move |_, change| {
        metrics::jobs::pod_changed(change);
        let pod = change.object();
        if matches!(change, Change::Deleted(_)) || !is_tracked(pod) {
            seen.lock().remove(pod.uid());
        }
    });
    let (ledger, cache) = (released.clone(), pods.store());
    control.on_write(move |write, progress| {
        let target = write.target();
        let cached = || cache.find(target.namespace.as_deref().unwrap_or_default(), &target.name);
        record_release(&ledger, write, progress, cached);
    });
    let orphans = register_orphans(context);
    let (jobs, pods, context) = (jobs.store(), pods.store(), context.clone());
    // With the UID of the Job, since its name can be used again.
    let backoffs: Mutex<HashMap<ObjectKey, (String, Backoff)>> = Mutex::default();
    let pacing = control.pacing();
    let main = control.run(move |key, settled| {
        let remembered = backoffs.lock().remove(key);
        let Some(job) = jobs.get(key).filter(|job| finished(job).is_none()) else { return Plan::nothing() };
        let (pods, released) = {
            // Hold the lock across both reads: an entry is removed when the cache shows the pod without its finalizer.
            let all = released.lock();
            let pods = candidates(&pods, job.as_ref());
            let released =
                pods.iter().filter(|pod| all.contains(pod.uid())).map(|pod| pod.uid().to_owned()).collect();
            (pods, released)
        };
        let mut backoff = remembered.filter(|(uid, _)| uid == job.uid()).unwrap_or_default().1;
        let objects = pods.len();
        let plan = reconcile(&job, View { pods, released, settled }, &mut backoff, context.now());
        pacing.planned(key, objects, settled, &plan);
        backoffs.lock().insert(key.clone(), (job.uid().to_owned(), backoff));
        plan
    });
    Some(Box::pin(async move {
        tokio::join!(main, orphans);
    }))
}

/// Removes the finalizer from pods whose Job is deleted or finished, which nothing else would do.
fn register_orphans(context: &Context) -> Running {
    let jobs = context.informers.get::<Job>();
    let pods = context.informers.get::<Pod>();
    let mut control = ControlLoop::new(context, "job_orphan_pod", "job-controller");
    control.workers(1);
    control.retry(API_BACKOFF);
    let known = jobs.store();
    let decide = move |pod: &Pod| {
        let job = owner_key::<Job, Pod>(pod).and_then(|key| known.get(&key));
        release_orphan(pod, job.as_deref())
    };
    let check = decide.clone();
    control.on(&pods, move |queue, change| {
        let pod = change.object();
        if !matches!(change, Change::Deleted(_)) && is_tracked(pod) && !check(pod).is_idle() {
            queue.add(change.key());
        }
    });
    pods.add_index(TRACKED_BY_JOB, |pod: &Pod| if is_tracked(pod) { controller_uid(pod) } else { vec![] });
    let owned = pods.store();
    control.on(&jobs, move |queue, change| {
        let over = match change {
            Change::Deleted(job) => job,
            Change::Updated { old, new } if old.uid() != new.uid() => old,
            _ if finished(change.object()).is_some() => change.object(),
            _ => return,
        };
        for pod in owned.by_index(TRACKED_BY_JOB, over.uid()) {
            queue.add(ObjectKey::of(pod.as_ref()));
        }
    });
    let pods = pods.store();
    control.run(move |key, _| pods.get(key).map_or_else(Plan::nothing, |pod| decide(&pod)))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn a_pod_that_is_gone_stays_released_while_the_cache_shows_it() {
        let metadata = json!({"namespace": "d", "name": "p", "uid": "u", "finalizers": [TRACKING]});
        let pod = Arc::new(Pod::from_json(json!({"metadata": metadata})));
        let plan = release_orphan(&pod, None);
        let write = &plan.actions().next().unwrap().write;
        for (progress, is_cached, stays) in [
            (Progress::Tolerated, true, true),
            (Progress::Tolerated, false, false),
            (Progress::Failed, true, false),
        ] {
            let released: Mutex<HashSet<String>> = Mutex::default();
            for progress in [Progress::Planned, progress] {
                record_release(&released, write, progress, || is_cached.then(|| pod.clone()));
            }
            assert_eq!(released.lock().contains("u"), stays);
        }
    }
}
