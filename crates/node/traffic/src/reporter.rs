//! Publishes the meters in an annotation of the Node. A node without such traffic has no timer and writes nothing.

use crate::meter::{self, NEWS};
use isopod_api::json;
use isopod_api::keys::SERVICE_TRAFFIC;
use isopod_api::view::core::Node;
use isopod_client::Api;
use isopod_client::Client;
use isopod_rules::traffic::Report;
use kube::api::{Patch, PatchParams};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The time between samples: a third of the autoscaler's default period.
const PERIOD: Duration = Duration::from_secs(5);
/// An unchanged report is written again after this time, in case the Node was replaced.
const REFRESH: Duration = Duration::from_secs(60);
/// The pause after a write, in which the news of many Services gather.
const PAUSE: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(500);

/// Runs until it is dropped. `client` may patch the Node.
pub async fn report(client: Client, node: String) {
    let nodes = Api::<Node>::all(client);
    let (mut report, mut sampled) = (Report::default(), Instant::now());
    // Unknown at first: an earlier process may have left a report, which counts until the first sample.
    let mut published: Option<(Report, Instant)> = None;
    loop {
        if report.0.is_empty() && published.is_some() {
            NEWS.notified().await;
            sampled = Instant::now();
        } else if timeout_at(sampled + PERIOD, NEWS.notified()).await.is_err() || sampled.elapsed() > PERIOD {
            report = meter::sample(sampled.elapsed());
            sampled = Instant::now();
        }
        meter::add_news(&mut report);
        if published.as_ref().is_some_and(|(known, at)| *known == report && at.elapsed() < REFRESH) {
            continue;
        }
        let is_written = publish(&nodes, &node, &report).await;
        published = is_written.then(|| (report.clone(), Instant::now()));
        if is_written {
            sleep(PAUSE).await;
        } else if !report.0.is_empty() {
            sleep(RETRY).await;
            NEWS.notify_one();
        }
    }
}

/// Returns false if it has to be tried again.
async fn publish(nodes: &Api<Node>, node: &str, report: &Report) -> bool {
    let text = (!report.0.is_empty()).then(|| report.to_string());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {SERVICE_TRAFFIC: text}}}));
    match timeout(PERIOD, nodes.patch_metadata(node, &PatchParams::default(), &patch)).await {
        Ok(Ok(_)) => return true,
        Ok(Err(kube::Error::Api(status))) if status.code == 404 && text.is_none() => return true,
        // Nothing waits for an empty report, and the kubelet logs that the API server is down.
        _ if text.is_none() => {}
        Ok(Err(error)) => tracing::warn!(%error, "failed to report Service traffic"),
        Err(_) => tracing::warn!("timed out reporting Service traffic"),
    }
    false
}
