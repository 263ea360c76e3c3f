//! The command's view of the cluster: finds the nodes, checks their health, gives them orders and collects the reports.

use crate::upgrade::binary::served_directory;
use crate::upgrade::health::{Limits, LocalNode, read_text};
use crate::upgrade::order::{self, Action, Announcement, Order, OrderId, Report};
use crate::upgrade::plan::Rank;
use crate::upgrade::{quorum, signature};
use anyhow::{Context, Result, bail, ensure};
use isopod_api::json;
use isopod_api::keys;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{ConfigMap, Node};
use isopod_cli::wait::{POLL_INTERVAL, in_time, poll};
use isopod_client::{Api, Client, Clock, SystemClock};
use isopod_installation::admin::real_nodes;
use isopod_rules::node::is_ready;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// How long a node may begin to execute an order, by its own clock, which may be wrong by minutes.
const ORDER_LIFETIME: Duration = Duration::from_secs(60 * 60);
/// The longest pause between two reads of the reports, each of which may list all Nodes.
const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this time the command names the nodes whose first report is missing.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// A cluster, reached through the server that the command runs on.
pub(super) struct Coordinator {
    pub(super) local: LocalNode,
    pub(super) limits: Limits,
    /// All nodes that are not skipped, including servers without a Node.
    pub(super) nodes: BTreeMap<String, Rank>,
    pub(super) client: Client,
}

/// Reads the reports until all nodes of the order have responded to it, or `limit` has passed.
async fn collect<F: Future<Output = Result<Vec<(String, Report)>>>>(
    id: &OrderId,
    order: &Order,
    limit: Duration,
    mut read: impl FnMut() -> F,
) -> BTreeMap<String, Report> {
    let (began, mut reports) = (Instant::now(), BTreeMap::new());
    // The caller has printed what the other actions wait for.
    let mut is_explained = order.action != Action::Report;
    while reports.len() < order.nodes.len() && began.elapsed() < limit {
        if !is_explained && began.elapsed() > SILENCE_MAX {
            let silent = order.nodes.iter().filter(|node| !reports.contains_key(*node));
            println!("waiting for {} to respond", silent.cloned().collect::<Vec<_>>().join(", "));
            is_explained = true;
        }
        tokio::time::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL, READ_PAUSE_MAX)).await;
        // The API is unavailable for a moment when a server restarts.
        let found = in_time(read()).await.into_iter().flatten();
        reports.extend(found.filter(|(node, report)| report.order == *id && order.nodes.contains(node)));
    }
    reports
}

impl Coordinator {
    pub(super) async fn connect(local: LocalNode, skip: &[String], limits: Limits) -> Result<Self> {
        let client = local.client().await?;
        let (objects, members) = poll(limits.patience(), || async {
            Ok((real_nodes(&client).await?, quorum::members(&local).await?))
        })
        .await?;
        let mut nodes = BTreeMap::new();
        for node in &objects {
            let is_server = node.metadata().labels().contains_key(CONTROL_PLANE_LABEL);
            // With the embedded etcd its members are the servers, whatever labels the Nodes were given.
            let rank = if is_server && members.is_empty() { Rank::Server } else { Rank::Agent };
            nodes.insert(node.name().to_owned(), rank);
        }
        // A member that has never started has no name.
        let servers = members.into_iter().map(|member| member.name).filter(|name| !name.is_empty());
        nodes.extend(servers.map(|name| (name, Rank::Server)));
        nodes.insert(local.name.clone(), Rank::LocalServer);
        for name in skip {
            ensure!(*name != local.name, "--skip: {name} is this server; run the command on another server");
            nodes.remove(name).with_context(|| format!("--skip: the cluster has no node {name}"))?;
        }
        Ok(Self { local, limits, nodes, client })
    }

    fn config_maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), order::NAMESPACE)
    }

    /// Waits until all Nodes are Ready and all etcd members are healthy.
    pub(super) async fn wait_healthy(&self, limit: Duration) -> Result<()> {
        poll(limit, || async {
            for member in quorum::members(&self.local).await? {
                let name = &member.name;
                ensure!(
                    member.is_healthy() || !self.nodes.contains_key(name),
                    "the etcd member {name} is down"
                );
            }
            for node in real_nodes(&self.client).await? {
                let name = node.name();
                ensure!(is_ready(&node) || !self.nodes.contains_key(name), "{name} is not Ready");
            }
            Ok(())
        })
        .await
    }

    /// Creates the ConfigMap, or takes it over from an interrupted command on this server.
    pub(super) async fn claim(&self) -> Result<()> {
        // Addressed to nobody, since it has no order.
        let (server, node) = (self.local.name.clone(), Some(String::new()));
        let announcement = Announcement { id: OrderId::random()?, server, node };
        let mut map = ConfigMap::named("", order::CONFIG_MAP);
        map.data_mut().insert(order::ANNOUNCEMENT_KEY, serde_json::to_string(&announcement)?);
        let maps = self.config_maps();
        let claimed = poll(self.limits.patience(), || async {
            Ok(match maps.get_opt(order::CONFIG_MAP).await? {
                Some(existing) => existing,
                None => maps.create(&PostParams::default(), &map).await?,
            })
        });
        let claimed = claimed.await.context("failed to announce the upgrade")?;
        match Announcement::read(&claimed) {
            Some(Announcement { server, .. }) if server != self.local.name => bail!(
                "an upgrade was started on {server:?}: resume it there, or if that server is gone, run `kubectl -n {} \
                 delete configmap {}`",
                order::NAMESPACE,
                order::CONFIG_MAP
            ),
            _ => Ok(()),
        }
    }

    /// Withdraws the last order and deletes the ConfigMap.
    pub(super) async fn release(&self) -> Result<()> {
        self.remove_orders();
        let maps = self.config_maps();
        let deleted = poll(self.limits.patience(), || async {
            match maps.delete(order::CONFIG_MAP, &DeleteParams::default()).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
                other => Ok(other.map(drop)?),
            }
        });
        deleted.await.with_context(|| format!("failed to delete the ConfigMap {}", order::CONFIG_MAP))
    }

    pub(super) fn remove_orders(&self) {
        for entry in std::fs::read_dir(served_directory(&self.local.data_dir)).into_iter().flatten().flatten()
        {
            if entry.file_name().to_string_lossy().starts_with(order::ORDER_FILE_PREFIX) {
                // Nodes ask only for the order that is announced.
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }

    /// Gives an order, and returns the reports that arrive within `limit`.
    pub(super) async fn order(
        &self,
        nodes: Vec<String>,
        action: Action,
        limit: Duration,
    ) -> Result<BTreeMap<String, Report>> {
        let id = OrderId::random()?;
        let order = Order { nodes, action, expires: SystemClock.now() + ORDER_LIFETIME };
        let key = read_text(&self.local.data_dir.join("pki/serving-ca.key"))?;
        let signed = signature::sign(&id, &order, &key).context("failed to sign an order")?;
        self.remove_orders();
        let path = served_directory(&self.local.data_dir).join(id.file_name());
        isopod_pki::write_private(&path, signed.as_bytes())?;
        let node = order.nodes.first().filter(|_| order.nodes.len() == 1).cloned();
        let announcement = Announcement { id: id.clone(), server: self.local.name.clone(), node };
        let mut data = json!({});
        data[order::ANNOUNCEMENT_KEY] = json!(serde_json::to_string(&announcement)?);
        let (maps, patch) = (self.config_maps(), Patch::Merge(json!({"data": data})));
        let announced = poll(self.limits.patience(), || async {
            Ok(maps.patch(order::CONFIG_MAP, &PatchParams::default(), &patch).await?)
        });
        announced.await.context("failed to announce an order")?;
        Ok(collect(&id, &order, limit, || self.reports(announcement.node.as_deref())).await)
    }

    /// The latest reports of all nodes, or at least of `only`.
    async fn reports(&self, only: Option<&str>) -> Result<Vec<(String, Report)>> {
        let mut reports = Vec::new();
        for (key, text) in self.config_maps().get(order::CONFIG_MAP).await?.data().iter() {
            reports.extend(
                key.strip_prefix(order::REPORT_KEY_PREFIX).map(str::to_owned).zip(Report::parse(text)),
            );
        }
        let nodes = match only {
            Some(name) => Api::<Node>::all(self.client.clone()).get_opt(name).await?.into_iter().collect(),
            None => real_nodes(&self.client).await?,
        };
        // More users can annotate a Node than can write the ConfigMap, so an annotation never speaks for a server.
        for node in nodes.iter().filter(|node| self.nodes.get(node.name()) == Some(&Rank::Agent)) {
            let text = node.metadata().annotations().get(keys::UPGRADE);
            reports.extend(text.and_then(Report::parse).map(|report| (node.name().to_owned(), report)));
        }
        Ok(reports)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upgrade::binary::{Architecture, Binary, Digest};

    #[tokio::test(start_paused = true)]
    async fn a_busy_node_is_waited_for_and_a_silent_one_is_left_out() -> Result<()> {
        let (id, began) = (OrderId::random()?, Instant::now());
        let nodes = ["busy", "idle", "silent"].map(str::to_owned).into();
        let order = Order { nodes, action: Action::Report, expires: SystemClock.now() };
        let running =
            Binary { digest: Digest::parse(&"a".repeat(64))?, architecture: Architecture(62), bytes: 1 };
        let current = Report { order: id.clone(), running, opted_out: false, failure: None };
        let outdated = Report { order: OrderId::random()?, ..current.clone() };
        let mut reads = 0;
        let read = || {
            reads += 1;
            let busy = if began.elapsed() < Duration::from_secs(90) { &outdated } else { &current };
            let all = [("busy", busy), ("idle", &current), ("silent", &outdated)];
            std::future::ready(Ok(all.map(|(node, report)| (node.to_owned(), report.clone())).into()))
        };
        // A short --timeout limits the trial, and not this wait.
        let limits = Limits { timeout: Duration::from_secs(5), min_ready: Duration::ZERO };
        let reports = collect(&id, &order, limits.report_time_max(), read).await;
        assert_eq!(reports.keys().collect::<Vec<_>>(), ["busy", "idle"]);
        assert!(reads < 200, "{reads} reads add load to a server that is already slow");
        Ok(())
    }
}
