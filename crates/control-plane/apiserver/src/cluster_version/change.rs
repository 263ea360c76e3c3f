//! The endpoint through which `isopod upgrade --kubernetes-version` raises the release, one server at a time.
//!
//! The first PUT stores the release, and each makes its server restart. A server that restarts for another reason takes
//! the stored release too. Only `cluster-admin` has the path among the default roles.

use std::collections::BTreeMap;

use isopod_api::facts::{self, Facts, ResourceFacts};
use isopod_api::release::cluster::{ClusterVersion, LastRequest, Report, keeps_objects};
use isopod_api::release::{Release, Selection};
use isopod_api::status::{Status, qualified};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Record, count};
use crate::body::{Body, RequestBody};
use crate::context::Ctx;
use crate::registry::decode::read_body;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;

/// How long a request counts as recent: long enough for what runs daily.
const RECENT: SignedDuration = SignedDuration::from_hours(24);

/// The users that take their resources from discovery, and so need none in particular.
const DISCOVERING: [&str; 5] = [
    "system:apiserver",
    "system:kube-controller-manager",
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
    "system:serviceaccount:kube-system:resourcequota-controller",
];

/// A group, version and resource.
type Api = (String, String, String);

/// A server's part in a change of the release.
#[derive(Debug, Default)]
pub(crate) struct VersionChange {
    /// The time and user of the last request for each built-in API that a later release may lack.
    requests: Mutex<BTreeMap<Api, (Timestamp, String)>>,
    /// Cancelled when the server is to restart.
    pub(crate) raised: CancellationToken,
}

impl VersionChange {
    /// Records an authorized request. Upstream removes only alpha, beta and deprecated versions.
    pub(crate) fn observe(&self, ctx: &Ctx, resource: &ResourceFacts) {
        let may_go = !resource.served || resource.deprecation.is_some_and(|known| known.removed.is_some());
        if may_go
            && !DISCOVERING.contains(&ctx.user.name.as_str())
            && facts::builtin().resource(&resource.group, &resource.version, &resource.plural).is_some()
        {
            let api = (resource.group.to_string(), resource.version.to_string(), resource.plural.to_string());
            self.requests.lock().insert(api, (ctx.now, ctx.user.name.clone()));
        }
    }

    fn recent_requests(&self, next: &Facts, now: Timestamp) -> Vec<LastRequest> {
        let requests = self.requests.lock();
        let removed = requests.iter().filter_map(|((group, version, plural), (at, user))| {
            let ago = now.duration_since(*at);
            (ago <= RECENT && next.resource(group, version, plural).is_none()).then(|| LastRequest {
                resource: qualified(group, &format!("{plural}.{version}")),
                user: user.clone(),
                seconds_ago: ago.as_secs().max(0).unsigned_abs(),
            })
        });
        removed.collect()
    }
}

/// Counts the objects that the next release cannot read, also of resources that `--runtime-config` has switched off.
async fn lost_objects(server: &ApiServer, next: &Facts) -> Result<Vec<(String, u64)>, Status> {
    let mut lost = BTreeMap::new();
    for resource in facts::builtin().resources().iter().filter(|resource| !keeps_objects(next, resource)) {
        let store = server.registry.stores.of(&resource.storage_group, &resource.plural).store();
        let prefix = format!("/{}/{}/", server.config.storage_prefix, resource.storage_path);
        let found = count(store, prefix).await.map_err(Status::internal)?;
        lost.insert(qualified(&resource.group, &resource.plural), found);
    }
    Ok(lost.into_iter().filter(|(_, found)| *found > 0).collect())
}

async fn report(server: &ApiServer, stored: Release, now: Timestamp) -> Result<Report, Status> {
    let (name, serving) = (server.config.hostname.clone().unwrap_or_default(), Release::current());
    let (objects, requests) = match serving.next().check_served() {
        Ok(next) => {
            let next = Facts::load(&Selection::of(next));
            (lost_objects(server, &next).await?, server.version_change.recent_requests(&next, now))
        }
        Err(_) => Default::default(),
    };
    Ok(Report { server: name, stored, serving, newest: Release::NEWEST, objects, requests })
}

/// Serves a GET or a PUT. Both respond with the [`Report`].
pub(crate) async fn serve(server: &ApiServer, ctx: &Ctx, body: RequestBody) -> HandlerResult {
    let record = Record::new(server.registry.stores.default_feed().store(), &server.config.storage_prefix);
    let (stored, revision) = record.read().await.map_err(Status::internal)?;
    let mut report = report(server, stored.release, ctx.now).await?;
    match ctx.parts.method {
        http::Method::GET => {}
        http::Method::PUT => {
            let asked = serde_json::from_slice::<Release>(&read_body(body).await?);
            let asked = asked.map_err(|error| Status::bad_request(error.to_string()))?;
            asked.check_served().map_err(|error| Status::bad_request(error.to_string()))?;
            if asked != stored.release {
                check_step(&report, asked).map_err(Status::bad_request)?;
                let raised = ClusterVersion { release: asked, ..stored };
                record.replace(revision, raised).await.map_err(Status::internal)?;
                report.stored = record.read().await.map_err(Status::internal)?.0.release;
            }
            if report.stored != report.serving {
                server.version_change.raised.cancel();
            }
        }
        _ => return Err(Status::method_not_allowed()),
    }
    let json = serde_json::to_vec(&report).map_err(Status::internal)?;
    Ok(respond::with_body(200, "application/json", Body::full(json)))
}

/// The conditions that no flag of the command overrides.
fn check_step(report: &Report, asked: Release) -> Result<(), String> {
    let Report { stored, serving, .. } = report;
    match report.objects.first() {
        _ if asked != stored.next() => {
            Err(format!("the cluster has {stored}, and can only go to the next release"))
        }
        _ if serving != stored => {
            Err(format!("this server serves {serving}, and has yet to restart with {stored}"))
        }
        Some((resource, _)) => Err(format!("Kubernetes {asked} cannot read the stored {resource}")),
        None => Ok(()),
    }
}
