//! `isopod certificate rotate-ca` without a step: takes the whole cluster through all three.
//!
//! After each step the servers restart in place, one at a time, and the next step waits for all nodes. The command has
//! no state of its own: the CA files tell the stage and every step can be repeated, so running it again resumes.

use crate::certificates::node_report::{self, LaggingNode};
use crate::certificates::rotate::{self, Step};
use anyhow::{Context, Result, bail, ensure};
use isopod_api::kind::ApiObject;
use isopod_api::names::url_segment;
use isopod_api::view::discovery::EndpointSlice;
use isopod_cli::wait::poll;
use isopod_client::Api;
use isopod_installation::admin;
use isopod_installation::process::Process;
use isopod_membership::shared_cas::{Progress, Publisher};
use isopod_membership::{NodeSettings, members};
use isopod_pki::rotation::{self, Stage};
use isopod_rules::node::is_ready;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// For the waits on servers that run, which a short `--timeout` must not cut short.
const PATIENCE_MIN: Duration = Duration::from_secs(90);
/// How long the kubelets may take to answer after the last restart.
const KUBELETS_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);
const RESUME: &str = "run `isopod certificate rotate-ca` again to resume";

struct Rollout<'a> {
    data_dir: &'a Path,
    is_clustered: bool,
    force: bool,
    timeout: Duration,
    /// The nodes that `--force` has left behind.
    abandoned: BTreeSet<String>,
}

/// Rotates the CAs. `timeout` limits each wait for nodes; with `force`, the rotation then goes on without them.
pub(super) async fn run(data_dir: &Path, force: bool, timeout: Duration) -> Result<()> {
    Process::running_server(data_dir)?;
    let is_clustered = isopod_membership::settings_path(data_dir).exists();
    let mut rollout = Rollout { data_dir, is_clustered, force, timeout, abandoned: BTreeSet::new() };
    rollout.check_servers().await?;
    let first = poll(rollout.patience(), || rollout.step_in_progress()).await?;
    if first.is_some() {
        println!("resuming the CA rotation that is in progress");
    }
    for step in [Step::Add, Step::Switch, Step::Remove].into_iter().filter(|step| Some(*step) >= first) {
        let stopped = || format!("the CA rotation is not complete; {RESUME}");
        rollout.take(step).await.with_context(stopped)?;
    }
    rollout.wait_for_kubelets().await;
    println!("CA rotation complete: the old CAs are no longer trusted");
    if !rollout.abandoned.is_empty() {
        let names = Vec::from_iter(rollout.abandoned).join(", ");
        eprintln!("warning: left behind: {names}. {}", rotate::STRANDED_REMEDY);
    }
    Ok(())
}

impl Rollout<'_> {
    fn patience(&self) -> Duration {
        self.timeout.max(PATIENCE_MIN)
    }

    fn stage(&self) -> Result<Stage> {
        Ok(rotation::stage(&self.data_dir.join("pki"))?)
    }

    /// Fails unless every server can take part.
    async fn check_servers(&self) -> Result<()> {
        if self.is_clustered {
            return poll(self.timeout, || self.healthy_members()).await.map(drop);
        }
        let endpoints = poll(self.patience(), || async {
            let slices =
                Api::<EndpointSlice>::namespaced(admin::admin_client(self.data_dir).await?, "default");
            Ok(slices.get_opt("kubernetes").await?.map_or(0, |slice| slice.endpoints().len()))
        });
        ensure!(
            endpoints.await? <= 1,
            "the cluster has other API servers, which cannot receive the CAs through an external etcd: run \
             the steps add, switch and remove, and copy the CAs to those servers after each step"
        );
        Ok(())
    }

    /// The members, if all are healthy. Then any one can restart, and none misses a step.
    async fn healthy_members(&self) -> Result<Vec<members::MemberState>> {
        let members = members::list(self.data_dir).await?;
        let down: Vec<String> = members.iter().filter(|m| !m.is_healthy()).map(|m| m.label()).collect();
        ensure!(
            down.is_empty(),
            "servers are down or have no quorum ({}): start them, or remove lost ones with `isopod member remove`",
            down.join(", ")
        );
        Ok(members)
    }

    /// The progress of an HA cluster, if all servers have the latest step.
    async fn received(&self) -> Result<(Publisher, Progress)> {
        let publisher = Publisher::connect(self.data_dir).await?;
        let progress = publisher.progress().await?;
        let behind = progress.not_received();
        ensure!(
            behind.is_empty(),
            "servers have not received the last step ({}): start or upgrade them, or read their logs",
            behind.join(", ")
        );
        Ok((publisher, progress))
    }

    /// Whether the CAs that the servers have published to the nodes are those in this server's files.
    async fn is_in_use(&self) -> Result<bool> {
        let published = NodeSettings::fetch(admin::admin_client(self.data_dir).await?).await?.ca_bundles();
        let stored = node_report::stored_bundles(self.data_dir)?;
        Ok(node_report::fingerprints(&published)? == node_report::fingerprints(&stored)?)
    }

    /// The last step that was begun, unless the rotation is complete.
    async fn step_in_progress(&self) -> Result<Option<Step>> {
        let needs_restart = match self.is_clustered {
            true => !self.received().await?.1.not_restarted().is_empty(),
            false => !self.is_in_use().await?,
        };
        Ok(match self.stage()? {
            Stage::Added => Some(Step::Add),
            Stage::Switched => Some(Step::Switch),
            Stage::Settled => needs_restart.then_some(Step::Remove),
        })
    }

    /// Applies a step, and waits until the cluster is ready for the next.
    async fn take(&mut self, step: Step) -> Result<()> {
        println!(
            "{}",
            match step {
                Step::Add => "step 1 of 3: trusting new CAs alongside the old ones",
                Step::Switch => "step 2 of 3: signing with the new CAs",
                Step::Remove => "step 3 of 3: removing the old CAs",
            }
        );
        if self.is_clustered {
            poll(self.patience(), || self.publish(step)).await?;
            self.restart_members().await?;
        } else {
            if step.applies_at(self.stage()?) {
                step.action()(&self.data_dir.join("pki"))?;
            }
            if !poll(self.patience(), || self.is_in_use()).await? {
                println!("restarting the server");
                Process::running_server(self.data_dir)?.hang_up();
            }
        }
        let published = poll(self.patience(), || async {
            ensure!(
                self.is_in_use().await?,
                "the server does not use the new files: read its log, or restart it"
            );
            ensure!(
                step != Step::Add || rotate::is_published(self.data_dir).await?,
                "the ConfigMap kube-root-ca.crt does not have the new CA"
            );
            Ok(())
        });
        published.await?;
        if step == Step::Remove { Ok(()) } else { self.wait_for_nodes().await }
    }

    async fn publish(&self, step: Step) -> Result<()> {
        let (publisher, progress) = self.received().await?;
        if step.applies_at(self.stage()?) {
            publisher.publish(&progress, step.action()).await?;
        }
        Ok(())
    }

    /// Restarts each server that does not use the latest step, while all others are healthy.
    async fn restart_members(&self) -> Result<()> {
        let order_next = || async {
            let (members, (publisher, progress)) = (self.healthy_members().await?, self.received().await?);
            let behind = progress.not_restarted();
            let Some(next) = members.iter().find(|member| behind.contains(&member.label())) else {
                return Ok(None);
            };
            publisher.order_restart(&progress, next.id).await?;
            Ok(Some(next.label()))
        };
        while let Some(name) = poll(self.patience(), order_next).await? {
            println!("restarting {name}");
            let restarted = poll(self.patience(), || async {
                let behind = self.received().await?.1.not_restarted();
                ensure!(!behind.contains(&name), "upgrade it if it runs an earlier release, or read its log");
                Ok(())
            });
            restarted.await.with_context(|| format!("{name} has not restarted"))?;
        }
        Ok(())
    }

    async fn wait_for_nodes(&mut self) -> Result<()> {
        println!("waiting for the nodes");
        let is_awaited =
            |node: &LaggingNode| !self.force || (node.is_ready && !self.abandoned.contains(&node.name));
        let lagging = wait_for_nodes(self.data_dir, self.timeout, is_awaited).await?;
        if lagging.is_empty() {
            return Ok(());
        }
        let nodes = node_report::describe(&lagging);
        if !self.force {
            bail!(
                "nodes lag behind: {nodes}. Start them, delete the Nodes of lost machines, or pass --force"
            );
        }
        eprintln!("warning: continuing without these nodes: {nodes}");
        self.abandoned.extend(lagging.into_iter().map(|node| node.name));
        Ok(())
    }

    /// Waits until logs and exec work again. A kubelet that does not answer may not have done so before either.
    async fn wait_for_kubelets(&self) {
        let answered = tokio::sync::Mutex::new(self.abandoned.clone());
        let waited = poll(KUBELETS_MAX, || async {
            let (client, mut answered) = (admin::admin_client(self.data_dir).await?, answered.lock().await);
            let mut silent = Vec::new();
            for node in admin::real_nodes(&client).await? {
                let name = node.name().to_owned();
                if is_ready(&node) && !answered.contains(&name) {
                    match admin::text_of(
                        &client,
                        &format!("/api/v1/nodes/{}/proxy/healthz", url_segment(&name)),
                    )
                    .await?
                    {
                        text if text.trim() == "ok" => drop(answered.insert(name)),
                        _ => silent.push(name),
                    }
                }
            }
            ensure!(silent.is_empty(), "{}", silent.join(", "));
            Ok(())
        });
        if let Err(error) = waited.await {
            eprintln!("warning: kubelets do not answer the API server: {error:#}");
        }
    }
}

/// The nodes that lag behind, once none of them is awaited or `limit` has passed.
pub(super) async fn wait_for_nodes(
    data_dir: &Path,
    limit: Duration,
    is_awaited: impl Fn(&LaggingNode) -> bool,
) -> Result<Vec<LaggingNode>> {
    let end = Instant::now() + limit;
    loop {
        let lagging = poll(limit, || node_report::lagging(data_dir)).await?;
        if !lagging.iter().any(&is_awaited) || Instant::now() >= end {
            return Ok(lagging);
        }
        tokio::time::sleep(POLL).await;
    }
}
