//! A simulated kubelet: it registers its Node, renews its Lease, reports its status, and watches its Node, its pods and
//! all Services, over one connection.
//!
//! Unlike a real one it writes no events, does not watch CSIDrivers and RuntimeClasses, and has no kube-proxy beside it.

use crate::api::{Api, back_off};
use crate::objects;
use crate::pods::PodManager;
use crate::protobuf::{Lease, Node, Time, unwrap_envelope};
use crate::reflector::{Change, follow};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use isopod_client::{Clock, SystemClock};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The kubelet's defaults: the interval and the request timeout of Lease renewals, and the interval of status reports.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// Runs until it is dropped. `registrations` limits how many nodes register at once.
pub(crate) async fn run(api: Arc<Api>, node: usize, registrations: Arc<Semaphore>) {
    let name = objects::node_name(node);
    let permit = registrations.acquire().await;
    let lease = loop {
        match register(&api, node).await {
            Ok(lease) => break lease,
            Err(error) => api.stats.record_failure(&error),
        }
        back_off().await;
    };
    drop(permit);
    api.stats.record_renewal(node);
    let mut pods = PodManager::new(api.clone(), node);
    let own_pods = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}");
    tokio::spawn(follow(api.clone(), own_pods, move |change| pods.handle(change)));
    let services = "/api/v1/services?fieldSelector=spec.clusterIP%21%3DNone".to_owned();
    tokio::spawn(follow(api.clone(), services, |_| Ok(())));
    let not_ready = Arc::new(Notify::new());
    tokio::spawn(follow_node(api.clone(), &name, not_ready.clone()));
    tokio::spawn(report_status(api.clone(), name, not_ready));
    api.stats.registered.increment();
    keep_lease(&api, node, lease).await;
}

/// Creates an object, or reads it if an earlier attempt created it.
async fn create(api: &Api, collection: &str, name: &str, object: &serde_json::Value) -> Result<Bytes> {
    let (status, body) = api.call("POST", collection, object.to_string().into()).await?;
    ensure!(status != 404, "POST {collection}: 404");
    unwrap_envelope(&if status == 409 { api.get(&format!("{collection}/{name}")).await? } else { body })
}

async fn register(api: &Api, node: usize) -> Result<Lease> {
    let name = objects::node_name(node);
    let created = Node::decode(create(api, "/api/v1/nodes", &name, &objects::node(node)).await?)?;
    Ok(Lease::decode(create(api, LEASES, &name, &objects::lease(&name, &created.metadata.uid)).await?)?)
}

fn follow_node(api: Arc<Api>, name: &str, not_ready: Arc<Notify>) -> impl Future<Output = ()> + use<> {
    let (stats, mut was_ready, mut schedulable) = (api.stats.clone(), true, None);
    follow(api, format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}"), move |change| {
        let Change::Applied(node) = change else { return Ok(()) };
        let node = Node::decode(node)?;
        let ready = node.status.conditions.iter().any(|is| is.kind == "Ready" && is.status == "True");
        if std::mem::replace(&mut was_ready, ready) && !ready {
            stats.marked_not_ready.increment();
            not_ready.notify_one();
        }
        schedulable.take();
        if ready && node.spec.taints.is_empty() {
            schedulable.replace(stats.schedulable.enter());
        }
        Ok(())
    })
}

/// A random part of `interval`, which spreads the periodic requests of nodes that registered together.
fn offset(interval: Duration) -> Duration {
    interval.mul_f64(rand::random())
}

async fn report_status(api: Arc<Api>, name: String, not_ready: Arc<Notify>) {
    let (path, mut delay) = (format!("/api/v1/nodes/{name}/status"), offset(REPORT_INTERVAL));
    loop {
        let _ = timeout(delay, not_ready.notified()).await;
        api.retry("PATCH", &path, objects::node_heartbeat().to_string().into(), || true).await;
        delay = REPORT_INTERVAL;
    }
}

async fn keep_lease(api: &Api, node: usize, mut lease: Lease) {
    let path = format!("{LEASES}/{}", objects::node_name(node));
    sleep(offset(RENEW_INTERVAL)).await;
    loop {
        let mut unserved = None;
        let began = loop {
            let began = Instant::now();
            let renewal = timeout(RENEW_INTERVAL, renew(api, &path, &mut lease)).await;
            match renewal.with_context(|| format!("PUT {path}")) {
                Ok(Ok(())) => break began,
                // The client has recorded it.
                Ok(Err(_)) => {}
                Err(error) => {
                    api.stats.record_request("PUT", began.elapsed());
                    api.stats.record_failure(&error);
                }
            }
            unserved.get_or_insert_with(|| api.stats.unserved.enter());
            back_off().await;
        };
        drop(unserved);
        api.stats.record_renewal(node);
        sleep_until(began + RENEW_INTERVAL).await;
    }
}

async fn renew(api: &Api, path: &str, lease: &mut Lease) -> Result<()> {
    loop {
        let now = SystemClock.now();
        lease.spec.renew_time =
            Some(Time { seconds: now.as_second(), nanos: now.subsec_microsecond() * 1_000 });
        let (status, body) = api.call("PUT", path, lease.in_envelope()).await?;
        // A conflict means that a renewal was stored although its response was lost.
        let current = if status == 200 { body } else { api.get(path).await? };
        *lease = Lease::decode(unwrap_envelope(&current)?)?;
        if status == 200 {
            return Ok(());
        }
    }
}
