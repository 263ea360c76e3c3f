//! A burst: 100 Deployments of 100 pods are created at once on 1,000 nodes that have no kubelet, so that only the API
//! server, the store, the controllers and the scheduler work.

use crate::cluster::{Cluster, kib_each};
use crate::load::POD_BUDGET_KIB;
use crate::objects;
use crate::protobuf::Pod;
use crate::reflector::{Change, follow};
use crate::report::Report;
use crate::stats::Counter;
use anyhow::Result;
use isopod_figures::Unit;
use prost::Message;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

pub(crate) const NODES: usize = 1_000;
/// Keeps nodes without heartbeats Ready.
pub(crate) const NODE_GRACE: &str = "--node-monitor-grace-period=1h";
const NODE_MONITOR_PERIOD: Duration = Duration::from_secs(5);
const NODES_PER_DEPLOYMENT: usize = 10;
const REPLICAS: usize = 100;
/// Keeps the events within the burst that EventRateLimit allows a namespace.
const NAMESPACES: usize = 10;
/// How many times sooner than upstream the last pod is to be bound.
const BUDGET_RATIO: f64 = 40.0;

pub(crate) async fn run(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let deployments = cluster.nodes.div_ceil(NODES_PER_DEPLOYMENT);
    let pods = deployments * REPLICAS;
    println!("  {pods} pods of {deployments} Deployments");
    let namespaces: Vec<String> = (0..NAMESPACES).map(|number| format!("bind-{number}")).collect();
    cluster.create_namespaces(&namespaces).await?;
    let nodes = "/api/v1/nodes";
    cluster.send_all((0..cluster.nodes).map(|node| ("POST", nodes.to_owned(), objects::node(node)))).await?;
    let tainted = async || cluster.admin.occurrences(nodes, r#""taints":[{"#).await;
    cluster.poll("nodes to lose their taints", tainted).await?;
    // The node controller records an event for each new node in its next pass.
    tokio::time::sleep(NODE_MONITOR_PERIOD).await;
    let (events_before, _) = cluster.await_events().await?;

    let (bound, mut uids) = (Arc::new(Counter::default()), HashSet::new());
    let (counter, path) = (bound.clone(), "/api/v1/pods?fieldSelector=spec.nodeName%21%3D".to_owned());
    let _watch = AbortOnDropHandle::new(tokio::spawn(follow(cluster.admin.clone(), path, move |change| {
        if let Change::Applied(pod) = change
            && uids.insert(Pod::decode(pod)?.metadata.uid)
        {
            counter.increment();
        }
        Ok(())
    })));
    cluster.wait("the watch of bound pods", || cluster.stats.unserved.get()).await?;
    let before = cluster.report_memory(report, "nodes", None)?;

    let create = |number: usize| {
        let name = format!("deployment-{number}");
        let path = format!("/apis/apps/v1/namespaces/{}/deployments", namespaces[number % NAMESPACES]);
        ("POST", path, objects::deployment(&name, REPLICAS, objects::template(&name)))
    };
    let mark = cluster.mark()?;
    cluster.send_all((0..deployments).map(create)).await?;
    cluster.wait("pods to be bound", || pods.saturating_sub(bound.get())).await?;
    let used = cluster.since(&mark)?;
    report.add_with_ratio("bound: time until the last pod", used.seconds, Unit::Seconds, BUDGET_RATIO);
    report.add("bound: CPU per pod", used.cpu_seconds * 1e3 / pods as f64, Unit::Milliseconds);
    report.add(
        "bound: CPU of the client per pod",
        used.client_cpu_seconds * 1e3 / pods as f64,
        Unit::Milliseconds,
    );
    let after = cluster.report_memory(report, "bound", None)?;
    report.add("bound: memory per pod", kib_each(&before, &after, pods), Unit::Kibibytes);

    let (events, last) = cluster.await_events().await?;
    report.add("events: number", events.saturating_sub(events_before) as f64, Unit::Count);
    report.add("events: time until the last", (last - mark.at).as_secs_f64(), Unit::Seconds);
    report.add(
        "events: CPU per pod, in all",
        cluster.since(&mark)?.cpu_seconds * 1e3 / pods as f64,
        Unit::Milliseconds,
    );

    tokio::time::sleep(cluster.options.window).await;
    let after = cluster.report_memory(report, "at rest", None)?;
    report.add_with_budget(
        "at rest: memory per pod",
        kib_each(&before, &after, pods),
        Unit::Kibibytes,
        Some(POD_BUDGET_KIB),
    );
    Ok(())
}
