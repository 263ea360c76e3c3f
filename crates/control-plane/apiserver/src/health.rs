//! The `/healthz`, `/livez` and `/readyz` endpoints, each a list of named checks.
//!
//! A store that is out of space fails none of the three: all servers would fail at once, load balancers probe `/readyz`
//! or `/healthz`, and the deletes that free space must get through. It appears as a warning in verbose output, and
//! fails `/readyz/etcd-space` and `/healthz/etcd-space`, which are meant for alerts.
//!
//! A single member whose disk has failed or stalled still answers reads, so the store's checks also ask for its status.

use std::borrow::Cow;
use std::time::Duration;

use http::Response;
use isopod_kv::{LOG_FAILED, LOG_STALLED};
use tokio::time::timeout;

use crate::body::Body;
use crate::cache::Feed;
use crate::context::Ctx;
use crate::registry::encryption::PluginErrors;
use crate::server::ApiServer;
use crate::{respond, store_space};

/// The store must answer a trivial read within this time.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a check looks at.
#[derive(Clone, Copy)]
enum Check {
    /// Always passes while the server runs.
    Running,
    /// The store at this position answers; 0 is the default store.
    Store(usize),
    /// The watches of all stores are established.
    CacheSynced,
    /// The built-in objects have been created.
    Bootstrapped,
    /// The KMS plugins are healthy.
    Kms,
    /// The server is not shutting down.
    Shutdown,
}

/// All checks, with upstream's names and order. Many of upstream's post-start hooks map to the same check.
const CHECKS: &[(&str, Check)] = &[
    ("ping", Check::Running),
    ("log", Check::Running),
    (STORE, Check::Store(0)),
    (STORE_READY, Check::Store(0)),
    ("informer-sync", Check::CacheSynced),
    ("poststarthook/start-apiserver-admission-initializer", Check::Running),
    ("poststarthook/generic-apiserver-start-informers", Check::Running),
    ("poststarthook/priority-and-fairness-config-consumer", Check::Running),
    ("poststarthook/priority-and-fairness-filter", Check::Running),
    ("poststarthook/storage-object-count-tracker-hook", Check::Running),
    ("poststarthook/start-apiextensions-informers", Check::Running),
    ("poststarthook/start-apiextensions-controllers", Check::Running),
    ("poststarthook/crd-informer-synced", Check::CacheSynced),
    ("poststarthook/start-system-namespaces-controller", Check::Bootstrapped),
    ("poststarthook/start-cluster-authentication-info-controller", Check::Bootstrapped),
    ("poststarthook/start-kube-apiserver-identity-lease-controller", Check::Running),
    ("poststarthook/start-kube-apiserver-identity-lease-garbage-collector", Check::Running),
    ("poststarthook/storage-readiness", Check::CacheSynced),
    ("poststarthook/start-legacy-token-tracking-controller", Check::Running),
    ("poststarthook/start-service-ip-repair-controllers", Check::Running),
    ("poststarthook/rbac/bootstrap-roles", Check::Bootstrapped),
    ("poststarthook/scheduling/bootstrap-system-priority-classes", Check::Bootstrapped),
    ("poststarthook/priority-and-fairness-config-producer", Check::Bootstrapped),
    ("poststarthook/bootstrap-controller", Check::Bootstrapped),
    ("poststarthook/start-kubernetes-service-cidr-controller", Check::Bootstrapped),
    ("poststarthook/start-kube-aggregator-informers", Check::Running),
    ("poststarthook/apiservice-status-local-available-controller", Check::Running),
    ("poststarthook/apiservice-status-remote-available-controller", Check::Running),
    ("poststarthook/apiservice-registration-controller", Check::Running),
    ("poststarthook/apiservice-discovery-controller", Check::Running),
    ("poststarthook/kube-apiserver-autoregistration", Check::Bootstrapped),
    ("autoregister-completion", Check::Bootstrapped),
    ("poststarthook/apiservice-openapi-controller", Check::Running),
    ("poststarthook/apiservice-openapiv3-controller", Check::Running),
    (PLUGINS, Check::Kms),
    ("shutdown", Check::Shutdown),
];
/// The checks of the default store. Excluding one also excludes its counterparts for the other stores.
const STORE: &str = "etcd";
const STORE_READY: &str = "etcd-readiness";
/// Present only if KMS plugins are or may become configured. Not in `livez`: a restart would lose the cached keys.
const PLUGINS: &str = "kms-providers";
/// Not in [`CHECKS`]: it fails only when it is asked for by name.
const SPACE: &str = "etcd-space";
/// Checks that only `readyz` has, because a restart would not fix them.
const READY_ONLY: &[&str] = &[STORE_READY, "informer-sync", "shutdown"];

/// A failed health check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Store(isopod_kv::Error),
    #[error("the store does not answer in time")]
    StoreTimeout,
    #[error("{0}: check the store's disk and the kernel's log")]
    StoreUnwritable(String),
    #[error(transparent)]
    Kms(PluginErrors),
    #[error("the store watch is not established yet")]
    NotSynced,
    #[error("not finished")]
    NotBootstrapped,
    #[error("process is shutting down")]
    ShuttingDown,
}

/// A check of one server.
struct NamedCheck {
    name: Cow<'static, str>,
    /// The entry of [`CHECKS`] that it stems from.
    group: &'static str,
    what: Check,
}

/// [`CHECKS`], with those of the stores of overrides after the default store's, as in upstream.
fn all_checks(server: &ApiServer) -> Vec<NamedCheck> {
    let mut all = Vec::with_capacity(CHECKS.len());
    for &(name, what) in CHECKS {
        all.push(NamedCheck { name: name.into(), group: name, what });
        if name != STORE_READY {
            continue;
        }
        for at in 1..server.registry().stores.all().len() {
            for (stem, group) in [("etcd-override", STORE), ("etcd-override-readiness", STORE_READY)] {
                let name = format!("{stem}-{}", at - 1).into();
                all.push(NamedCheck { name, group, what: Check::Store(at) });
            }
        }
    }
    all
}

/// Whether a store answers, and can write. A status that is refused, as with etcd's authentication, does not count.
pub(crate) async fn store(feed: &Feed) -> Result<(), CheckError> {
    let (current, status) =
        tokio::join!(timeout(STORE_TIMEOUT, feed.current()), timeout(STORE_TIMEOUT, feed.store().status()));
    let mut errors = status.ok().and_then(Result::ok).into_iter().flat_map(|status| status.errors);
    if let Some(error) = errors.find(|error| [LOG_FAILED, LOG_STALLED].contains(&error.as_str())) {
        return Err(CheckError::StoreUnwritable(error));
    }
    current.map_err(|_| CheckError::StoreTimeout)?.map(drop).map_err(CheckError::Store)
}

/// Runs a check and records its result for `/metrics/slis`.
async fn observed(server: &ApiServer, endpoint: &str, name: &str, what: Check) -> Result<(), CheckError> {
    let result = check(server, what).await;
    isopod_metrics::Target::ApiServer.observe_check(name, endpoint, result.is_ok());
    result
}

async fn check(server: &ApiServer, what: Check) -> Result<(), CheckError> {
    let stops = server.draining.is_cancelled();
    let feeds = server.registry().stores.all();
    match what {
        Check::Store(at) => store(&feeds[at]).await,
        Check::Kms => match &server.config.encryption {
            Some(encryption) => encryption.check().await.map_err(CheckError::Kms),
            None => Ok(()),
        },
        Check::CacheSynced if feeds.iter().any(|feed| feed.progress() == 0) => Err(CheckError::NotSynced),
        Check::Bootstrapped if !server.ready() && !stops => Err(CheckError::NotBootstrapped),
        Check::Shutdown if stops => Err(CheckError::ShuttingDown),
        _ => Ok(()),
    }
}

/// Serves `/readyz`, `/readyz/NAME`, and so on.
pub(crate) async fn serve(server: &ApiServer, ctx: &Ctx, segments: &[&str]) -> Response<Body> {
    let endpoint = segments[0];
    let encryption = server.config.encryption.as_ref().filter(|_| endpoint != "livez");
    let has_plugins =
        encryption.is_some_and(|encryption| encryption.has_plugins() || encryption.can_change());
    let is_there = move |name: &str| {
        (endpoint == "readyz" || !READY_ONLY.contains(&name)) && (has_plugins || name != PLUGINS)
    };
    let mut checks = all_checks(server);
    checks.retain(|check| is_there(check.group));
    let shows_space = endpoint != "livez";
    let space_alarm = || store_space::alarm(&server.registry().stores);
    if shows_space && segments[1..] == [SPACE] {
        return match space_alarm().await {
            None => respond::text(200, "ok"),
            Some(alarm) => respond::text(
                500,
                format!("internal server error: {alarm}: {}\n", store_space::remedy(&alarm)),
            ),
        };
    }
    if segments.len() > 1 {
        let name = segments[1..].join("/");
        let Some(NamedCheck { what, .. }) = checks.iter().find(|check| check.name == name) else {
            return respond::text(404, "404 page not found\n");
        };
        return match observed(server, endpoint, &name, *what).await {
            Ok(()) => respond::text(200, "ok"),
            Err(why) => respond::text(500, format!("internal server error: {why}\n")),
        };
    }
    let excluded: Vec<&str> = ctx.query.all("exclude").collect();
    let mut lines = String::new();
    let mut failed = false;
    for NamedCheck { name, group, what } in &checks {
        let name: &str = name;
        if excluded.contains(&name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        if excluded.contains(group) {
            lines.push_str(&format!("[+]{name} excluded with {group}: ok\n"));
            continue;
        }
        match observed(server, endpoint, name, *what).await {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(why) => {
                if matches!(what, Check::Store(_) | Check::Kms) {
                    tracing::warn!(endpoint, check = name, %why, "health check failed");
                } else {
                    // The other checks fail only while the server starts or shuts down.
                    tracing::debug!(endpoint, check = name, %why, "health check failed");
                }
                lines.push_str(&format!("[-]{name} failed: reason withheld\n"));
                failed = true;
            }
        }
    }
    let unknown: Vec<String> = excluded
        .iter()
        .filter(|name| !checks.iter().any(|check| check.name == **name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !unknown.is_empty() {
        let names = unknown.join(",");
        lines.push_str(&format!("warn: some health checks cannot be excluded: no matches for {names}\n"));
    }
    if shows_space && ctx.query.has("verbose") && space_alarm().await.is_some() {
        lines.push_str(&format!("warn: {SPACE} failed: the store is out of space and rejects new objects\n"));
    }
    if failed {
        return respond::text(500, format!("{lines}{endpoint} check failed\n"));
    }
    if ctx.query.has("verbose") {
        return respond::text(200, format!("{lines}{endpoint} check passed\n"));
    }
    respond::text(200, "ok")
}
