//! Reconciles the bootstrap roles and bindings at startup, and aggregated ClusterRoles when roles change.

use std::collections::HashMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt, TryStreamExt};
use isopod_api::Value;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::rbac::ClusterRole;
use isopod_apiserver_core::rbac::GROUP;
use isopod_apiserver_core::rbac::aggregate::aggregated_rules;
use isopod_apiserver_core::rbac::bootstrap::policy;
use isopod_apiserver_core::rbac::reconcile::{BindingPlan, reconcile_binding, reconcile_role};
use tokio_util::sync::CancellationToken;

use crate::objects::Objects;
use crate::pace::Pace;

/// Concurrent writes, which lets them share the store's fsyncs.
const CONCURRENT_MAX: usize = 32;

/// Creates missing bootstrap roles and bindings, and reconciles those that differ.
pub(super) async fn reconcile(objects: &dyn Objects) -> Result<(), Status> {
    let policy = policy();
    let kinds = [
        ("clusterroles", policy.cluster_roles),
        ("clusterrolebindings", policy.cluster_role_bindings),
        ("roles", policy.roles),
        ("rolebindings", policy.role_bindings),
    ];
    for (resource, expected) in kinds {
        let existing = objects.list(GROUP, resource, "").await?;
        let key =
            |object: &Value| (object.metadata().namespace().to_owned(), object.metadata().name().to_owned());
        let existing: HashMap<_, _> = existing.into_iter().map(|object| (key(&object), object)).collect();
        let work = expected.into_iter().map(|expected| {
            let existing = existing.get(&key(&expected)).cloned();
            reconcile_one(objects, resource, existing, expected)
        });
        stream::iter(work).buffer_unordered(CONCURRENT_MAX).try_collect::<()>().await?;
    }
    Ok(())
}

async fn reconcile_one(
    objects: &dyn Objects,
    resource: &'static str,
    existing: Option<Value>,
    expected: Value,
) -> Result<(), Status> {
    let (namespace, name) =
        (expected.metadata().namespace().to_owned(), expected.metadata().name().to_owned());
    let Some(existing) = existing else { return objects.ensure(GROUP, resource, &namespace, expected).await };
    let reconciled = if resource.ends_with("bindings") {
        match reconcile_binding(existing.view(), expected.view()) {
            BindingPlan::Keep => None,
            BindingPlan::Update(binding) => Some(binding),
            BindingPlan::Recreate => {
                objects.delete(GROUP, resource, &namespace, &name).await?;
                return objects.ensure(GROUP, resource, &namespace, expected).await;
            }
        }
    } else {
        reconcile_role(existing.view(), expected.view())
    };
    if reconciled.is_none() {
        return Ok(());
    }
    let mut change = |current: Value| {
        Ok(if resource.ends_with("bindings") {
            match reconcile_binding(current.view(), expected.view()) {
                BindingPlan::Update(binding) => Some(binding),
                _ => None,
            }
        } else {
            reconcile_role(current.view(), expected.view())
        })
    };
    objects.update(GROUP, resource, &namespace, &name, &mut change).await.map(|_| ())
}

/// Recomputes aggregated ClusterRoles whenever a ClusterRole changes, until shutdown.
pub(super) async fn keep_aggregated(objects: Arc<dyn Objects>, shutdown: CancellationToken) {
    let (mut done, mut pace) = (-1, Pace::new(&*objects, GROUP, &["clusterroles"]));
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = pace.next() => {}
        }
        let Ok(revision) = objects.revision(GROUP, "clusterroles").await else { continue };
        if revision == done {
            pace.settle();
            continue;
        }
        match aggregate(&*objects).await {
            Ok(()) => done = revision,
            Err(status) => {
                tracing::debug!(error = status.message, "failed to reconcile aggregated ClusterRoles")
            }
        }
    }
}

async fn aggregate(objects: &dyn Objects) -> Result<(), Status> {
    let all = objects.list(GROUP, "clusterroles", "").await?;
    for role in all.iter().filter(|role| ClusterRole::of(role).aggregation_rule().is_set()) {
        if aggregated_rules(role, &all).is_none() {
            continue;
        }
        let mut change = |mut current: Value| {
            Ok(aggregated_rules(&current, &all).map(|rules| {
                ClusterRole::of_mut(&mut current).set(ClusterRole::RULES, rules);
                current
            }))
        };
        objects.update(GROUP, "clusterroles", "", role.metadata().name(), &mut change).await?;
    }
    Ok(())
}
