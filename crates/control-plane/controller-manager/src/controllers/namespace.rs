//! Runs the namespace controller: deletes all discovered resources in a terminating namespace, then finalizes it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::StreamExt;
use futures::stream;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Pod};
use isopod_api::view::meta::ObjectMeta;
use isopod_backoff::Exponential;
use isopod_client::{Change, ObjectKey};
use isopod_controller_manager_core::namespace::{
    Report, conclude, delete_content, estimate_seconds, has_stopped, holder_of_pods, is_finalized,
    is_held_by_job, mark_terminating, order, wants_work,
};
use isopod_controller_manager_core::plan::{Action, Plan, Resource, Target};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::{ServedResource, discover};
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::request;

/// Resources of one namespace that are emptied at once.
const RESOURCES_IN_FLIGHT: usize = 8;
/// Content that is slow to go counts as a failure, so the queue's own limit would delay the end of a namespace by minutes.
const RETRY: Exponential = Exponential::new(Duration::from_millis(5), Duration::from_secs(60));

pub(crate) fn register(context: &Context) -> Option<Running> {
    let namespaces = context.informers.get::<Namespace>();
    let pods = context.informers.get::<Pod>();
    let mut control = ControlLoop::new(context, "namespace", "namespace-controller");
    control.workers(context.config.concurrent_syncs.max(10));
    control.retry(RETRY);
    control.on(&namespaces, |queue, change| {
        if change.object().deleting() && !matches!(change, Change::Deleted(_)) {
            queue.add(change.key());
        }
    });
    let all = namespaces.store();
    control.on(&pods, move |queue, change| {
        // Deleting the last pod unblocks the other resources, without waiting for the estimated time.
        // So does its stopping, if a Job holds it.
        let pod = change.object();
        let unblocks = matches!(change, Change::Deleted(_))
            || (has_stopped(pod.metadata()) && is_held_by_job(pod.metadata()));
        if unblocks && all.find("", pod.namespace()).is_some_and(|namespace| namespace.deleting()) {
            queue.add(ObjectKey::new("", pod.namespace()));
        }
    });
    let context = context.clone();
    Some(control.run_async(move |key, executor| {
        let context = context.clone();
        async move { empty(&key, &executor, &context).await }.boxed()
    }))
}

async fn empty(key: &ObjectKey, executor: &Executor, context: &Context) -> SyncResult {
    let target =
        Target { resource: Resource::of::<Namespace>(), namespace: None, name: key.name().to_owned() };
    let mut namespace: Namespace = match request::object(executor.client(), &target).await {
        Ok(namespace) => namespace,
        Err(error) if error.is_not_found() => return SyncResult::default(),
        Err(error) => return SyncResult::failed(error),
    };
    if !wants_work(&namespace) {
        return SyncResult::default();
    }
    if let Some(action) = mark_terminating(&namespace) {
        let finished = run(executor, action).await;
        if finished.failure.is_some() {
            return finished;
        }
        namespace = match request::object(executor.client(), &target).await {
            Ok(namespace) => namespace,
            Err(error) if error.is_not_found() => return SyncResult::default(),
            Err(error) => return SyncResult::failed(error),
        };
    }
    if is_finalized(&namespace) {
        return SyncResult::default();
    }
    let started = context.now();
    let early = isopod_controller_manager_core::namespace::grace_left(&namespace, started);
    if !early.is_zero() {
        return SyncResult { requeue_after: Some(early), ..SyncResult::default() };
    }
    let report = content(key.name(), executor, context).await;
    let report = report
        .unwrap_or_else(|error| Report { discovery_error: Some(error.to_string()), ..Report::default() });
    executor.run(conclude(&namespace, &report, started), &Unobserved).await
}

async fn run(executor: &Executor, action: Action) -> SyncResult {
    let mut plan = Plan::nothing();
    plan.push(action);
    executor.run(plan, &Unobserved).await
}

/// One pass over all content: pods first, the rest only once no pod is left.
async fn content(name: &str, executor: &Executor, context: &Context) -> Result<Report, kube::Error> {
    let found = discover(executor.client()).await?;
    let mut report = Report { discovery_failures: found.failures, ..Report::default() };
    let served: Vec<ServedResource> = found
        .resources
        .into_iter()
        .filter(|served| served.namespaced && (served.can("delete") || served.can("deletecollection")))
        .collect();
    let (pods, rest) = order(served.iter().map(|served| served.resource.clone()).collect());
    let of = |resource: &Resource| served.iter().find(|served| served.resource == *resource);
    if let Some(pods) = pods.as_ref().and_then(of) {
        let now = context.now();
        let cleared = clear(name, pods, executor, now).await;
        let holder = holder_of_pods(&cleared.left);
        cleared.into_report(&mut report);
        if let Some(holder) = holder.as_ref().and_then(of) {
            clear(name, holder, executor, now).await.into_report(&mut report);
        }
        if !report.remaining.is_empty() || !report.content_failures.is_empty() {
            return Ok(report);
        }
    }
    // One resource can be served by several groups (events, ingresses): its objects are gone after the first.
    let now = context.now();
    let work: Vec<_> =
        rest.iter().filter_map(of).map(|served| clear(name, served, executor, now).boxed()).collect();
    let results: Vec<DeletionResult> =
        stream::iter(work).buffer_unordered(RESOURCES_IN_FLIGHT).collect().await;
    results.into_iter().for_each(|cleared| cleared.into_report(&mut report));
    Ok(report)
}

#[derive(Default)]
struct DeletionResult {
    failure: Option<String>,
    remaining: Option<(Resource, usize)>,
    left: Vec<ObjectMeta>,
    estimate_seconds: i64,
}

impl DeletionResult {
    fn into_report(self, report: &mut Report) {
        report.content_failures.extend(self.failure);
        report.remaining.extend(self.remaining);
        for meta in &self.left {
            let names: BTreeSet<String> = meta.finalizers().iter().map(str::to_owned).collect();
            for name in names {
                *report.finalizers.entry(name).or_default() += 1;
            }
        }
        report.estimate_seconds = report.estimate_seconds.max(self.estimate_seconds);
    }
}

/// Deletes the collection of a resource that cannot be listed. As in upstream, nothing is then taken to remain.
async fn delete_unlisted(
    collection: &Target,
    served: &ServedResource,
    executor: &Executor,
) -> DeletionResult {
    let plan = delete_content(collection, &[], served.can("deletecollection"));
    DeletionResult { failure: executor.run(plan, &Unobserved).await.failure, ..DeletionResult::default() }
}

/// Deletes all objects of one resource, and checks what remains.
async fn clear(
    name: &str,
    served: &ServedResource,
    executor: &Executor,
    now: jiff::Timestamp,
) -> DeletionResult {
    let target =
        Target { resource: served.resource.clone(), namespace: Some(name.to_owned()), name: String::new() };
    let mut cleared = DeletionResult::default();
    let client = executor.client();
    if !served.can("list") {
        return delete_unlisted(&target, served, executor).await;
    }
    let before = match request::metadata_list(client, &target).await {
        Ok(items) => items,
        // The resource may have gone since discovery, with its objects.
        Err(error) if error.is_not_found() => return cleared,
        Err(error) if error.code == 405 => return delete_unlisted(&target, served, executor).await,
        Err(error) => return DeletionResult { failure: Some(error.message), ..cleared },
    };
    if before.is_empty() {
        return cleared;
    }
    let plan = delete_content(&target, &before, served.can("deletecollection"));
    let failure = executor.run(plan, &Unobserved).await.failure;
    let left = match request::metadata_list(client, &target).await {
        Ok(items) => items,
        Err(error) if error.is_not_found() => return cleared,
        Err(error) => return DeletionResult { failure: Some(error.message), ..cleared },
    };
    if left.is_empty() {
        return cleared;
    }
    // A failure does not matter if the objects were deleted some other way.
    cleared.failure = failure.filter(|_| left.iter().any(|meta| !meta.is_deleting()));
    cleared.estimate_seconds = estimate_seconds(&left, now);
    if cleared.estimate_seconds == 0 && cleared.failure.is_none() {
        let Resource { group, version, plural } = &served.resource;
        cleared.failure = Some(format!(
            "unexpected items still remain in namespace: {name} for gvr: {group}/{version}, Resource={plural}"
        ));
    }
    cleared.remaining = Some((served.resource.clone(), left.len()));
    cleared.left = left;
    cleared
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_resource_that_cannot_be_listed_is_deleted_as_a_collection() {
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let seen = requests.clone();
        let server = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            seen.lock().push(format!("{} {}", request.method(), request.uri().path()));
            let response = http::Response::new(kube::client::Body::from(b"{}".to_vec()));
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let executor = Executor::new(isopod_client::Client::new(server, "default"), "namespace-controller");
        let served = ServedResource {
            resource: Resource {
                group: "example.com".into(),
                version: "v1".into(),
                plural: "parcels".into(),
            },
            kind: "Parcel".into(),
            namespaced: true,
            verbs: vec!["delete".into(), "deletecollection".into()],
            scalable: false,
        };
        let result = clear("shop", &served, &executor, jiff::Timestamp::UNIX_EPOCH).await;
        assert!(result.failure.is_none() && result.remaining.is_none());
        assert_eq!(*requests.lock(), ["DELETE /apis/example.com/v1/namespaces/shop/parcels"]);
    }
}
