//! Creates and reconciles the built-in objects: namespaces, roles, priority classes, flow schemas, the `kubernetes`
//! Service, the authentication ConfigMap and this server's identity Lease.
//!
//! Several API servers can do this concurrently.

mod authentication_config;
mod compact;
pub(crate) mod identity_lease;
mod kubernetes_service;
mod priority_classes;
mod rbac;
pub(crate) mod warm_up;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_client::clock::Clock;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::flow::{self, Flow};
use crate::objects::Objects;
use crate::registry::Registry;
use crate::services::{self, Allocator};
use crate::store_space::is_insufficient_storage;

/// Namespaces that exist in every cluster.
const NAMESPACES: &[&str] = &["default", "kube-system", "kube-public", "kube-node-lease"];

/// The ConfigMap that records when legacy token tracking began.
const TOKEN_TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";

/// The longest time between attempts to write the built-in objects to a full store.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Attempts at startup while the store is unavailable, as during a leader election, and the time between them.
const START_ATTEMPTS: u32 = 6;
const START_RETRY: Duration = Duration::from_secs(1);

/// How often deleted built-in objects are looked for, in the watch cache.
const RESTORE_INTERVAL: Duration = Duration::from_secs(10);

/// The parts of the server that bootstrapping needs.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) allocator: Allocator,
    pub(crate) flow: Arc<Flow>,
    pub(crate) shutdown: CancellationToken,
    /// Cancelled when shutdown begins.
    pub(crate) draining: CancellationToken,
}

/// Creates and reconciles the built-in objects, then starts the background tasks that run until shutdown.
pub(crate) async fn run(tools: Tools) -> Result<(), Status> {
    let Tools { clock, registry, objects, allocator, flow, shutdown, .. } = tools.clone();
    let published = authentication_config::own(&tools.config.authentication);
    if let Err(status) = retry_while_unavailable(|| ensure(&tools)).await {
        // An existing cluster has to be served while its store is full: deletes are the way out.
        if !is_insufficient_storage(&status)
            || objects.get_latest("", "namespaces", "", "kube-system").await?.is_none()
        {
            return Err(status);
        }
        tracing::warn!("the store is full, built-in objects will be reconciled once it has space");
        tokio::spawn(ensure_later(tools.clone()));
    }
    tokio::spawn(rbac::keep_aggregated(Arc::clone(&objects), shutdown.clone()));
    tokio::spawn(services::repair::run(allocator, Arc::clone(&clock), shutdown.clone()));
    tokio::spawn(flow::configure::keep(flow, objects, clock, shutdown.clone()));
    tokio::spawn(identity_lease::keep(tools.clone()));
    tokio::spawn(keep_present(tools.clone(), published));
    tokio::spawn(kubernetes_service::keep(tools));
    for feed in registry.stores.all() {
        tokio::spawn(compact::run(Arc::clone(feed), shutdown.clone()));
    }
    Ok(())
}

async fn retry_while_unavailable<F>(mut attempt: impl FnMut() -> F) -> Result<(), Status>
where
    F: Future<Output = Result<(), Status>>,
{
    let mut attempts = 1;
    loop {
        match attempt().await {
            Err(status) if status.code == 503 && attempts < START_ATTEMPTS => {
                tracing::warn!(error = status.message, "failed to reconcile the built-in objects, retrying");
            }
            result => return result,
        }
        attempts += 1;
        tokio::time::sleep(START_RETRY).await;
    }
}

/// Retries [`ensure`] until it succeeds or the server stops.
async fn ensure_later(tools: Tools) {
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY_MAX);
    loop {
        tokio::select! {
            () = tools.shutdown.cancelled() => return,
            () = tokio::time::sleep(backoff.next_delay()) => {}
        }
        match ensure(&tools).await {
            Ok(()) => return tracing::info!("reconciled the built-in objects"),
            Err(status) if is_insufficient_storage(&status) => {}
            Err(status) => tracing::warn!(error = status.message, "failed to reconcile the built-in objects"),
        }
    }
}

/// Recreates deleted objects that the cluster cannot work without, and publishes changed CAs, until shutdown.
async fn keep_present(tools: Tools, mut published: Value) {
    loop {
        tokio::select! {
            () = tools.shutdown.cancelled() => return,
            () = tokio::time::sleep(RESTORE_INTERVAL) => {}
        }
        if let Err(status) = restore(&tools).await {
            tracing::warn!(error = status.message, "failed to recreate a built-in object");
        }
        let (config, now) = (&tools.config.authentication, tools.clock.now());
        if let Err(status) = authentication_config::follow(config, &*tools.objects, &mut published, now).await
        {
            tracing::warn!(error = status.message, "failed to publish the client CAs");
        }
    }
}

async fn restore(tools: &Tools) -> Result<(), Status> {
    let objects = &*tools.objects;
    let mut is_complete = true;
    for name in NAMESPACES {
        is_complete &= objects.get("", "namespaces", "", name).await?.is_some();
    }
    if !is_complete {
        ensure_namespaces(tools).await?;
    }
    if objects.get("", "services", "default", "kubernetes").await?.is_none()
        || objects.get("networking.k8s.io", "servicecidrs", "", "kubernetes").await?.is_none()
    {
        kubernetes_service::create(tools).await?;
    }
    if objects.get("", "configmaps", "kube-system", TOKEN_TRACKING).await?.is_none() {
        ensure_tracking(tools).await?;
    }
    Ok(())
}

async fn ensure_namespaces(tools: &Tools) -> Result<(), Status> {
    for name in NAMESPACES {
        tools.objects.ensure("", "namespaces", "", json!({"metadata": {"name": name}})).await?;
    }
    Ok(())
}

async fn ensure_tracking(tools: &Tools) -> Result<(), Status> {
    // Upstream's legacy token cleaner needs to know when tracking began.
    let since = tools.clock.now().strftime("%Y-%m-%d").to_string();
    let tracking = json!({"metadata": {"name": TOKEN_TRACKING}, "data": {"since": since}});
    tools.objects.ensure("", "configmaps", "kube-system", tracking).await
}

async fn ensure(tools: &Tools) -> Result<(), Status> {
    let Tools { config, objects, flow, .. } = tools;
    let objects = &**objects;
    ensure_namespaces(tools).await?;
    priority_classes::ensure(objects).await?;
    let config_maps = async {
        ensure_tracking(tools).await?;
        authentication_config::ensure(&config.authentication, objects, tools.clock.now()).await
    };
    match config_maps.await {
        // They may be encrypted with a key that is missing. `keep_present` tries again.
        Err(status) if status.code == 500 => {
            tracing::warn!(error = status.message, "failed to reconcile the built-in ConfigMaps");
        }
        result => result?,
    }
    tokio::try_join!(rbac::reconcile(objects), flow::configure::ensure(flow, objects))?;
    kubernetes_service::create(tools).await
}

#[cfg(test)]
mod tests {
    use isopod_kv::Error;

    use super::*;
    use crate::registry::storage::store_error;

    /// Whether the start succeeds, and after how many attempts, if the first `failures` fail with `error`.
    async fn start(failures: u32, error: Error) -> (bool, u32) {
        let mut attempts = 0;
        let result = retry_while_unavailable(|| {
            attempts += 1;
            std::future::ready(if attempts > failures { Ok(()) } else { Err(store_error(&error)) })
        })
        .await;
        (result.is_ok(), attempts)
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_survives_a_store_that_is_briefly_unavailable() {
        assert_eq!(start(2, Error::Timeout).await, (true, 3));
        assert_eq!(start(u32::MAX, Error::Timeout).await, (false, START_ATTEMPTS));
        assert_eq!(start(2, Error::NoSpace).await, (false, 1));
    }
}
