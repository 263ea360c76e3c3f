//! `isopod certificate rotate-ca`: checks that a step is due, and applies it to this server or to all servers.
//!
//! Without a step, [`rollout`] runs all of them.

use crate::certificates::{node_report, rollout};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use isopod_api::duration;
use isopod_api::view::core::ConfigMap;
use isopod_cli::output::format_error;
use isopod_client::{Api, Clock, SystemClock};
use isopod_installation::admin;
use isopod_installation::process::Process;
use isopod_membership::shared_cas::{Progress, Publisher, RotationStep};
use isopod_pki::rotation::{self, Stage};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for all servers to receive a step; it takes milliseconds unless one is down.
const RECEIVE_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);
/// How long a single step waits for nodes that are Ready; they take a second or two.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// The default and the maximum of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(2 * 60);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// What to do about an agent that has missed a rotation.
pub(super) const STRANDED_REMEDY: &str = "If an agent misses the rotation, it keeps its data: start it with \
    --server and a new --token from `isopod token create --node`";

/// Flags of `isopod certificate rotate-ca`.
#[derive(Args, Debug, Clone)]
pub(super) struct RotateArgs {
    #[command(subcommand)]
    step: Option<Step>,
    /// Remove the old CAs even if some nodes have not caught up with the rotation; those nodes then need a new join
    /// token
    #[arg(long, global = true)]
    force: bool,
    /// How long to wait after each step for all nodes to catch up [default: 2m]
    #[arg(long, value_parser = duration::parse, value_name = "DURATION")]
    timeout: Option<Duration>,
}

/// A step of CA rotation.
#[derive(Subcommand, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Only step 1: create new CAs and trust them alongside the old ones; restart every server afterwards
    Add,
    /// Only step 2: sign with the new CAs; restart every server afterwards
    Switch,
    /// Only step 3: stop trusting the old CAs; restart every server afterwards
    Remove,
}

impl Step {
    /// What it does to a PKI directory.
    pub(super) fn action(self) -> RotationStep {
        match self {
            Self::Add => |pki| rotation::add(pki, SystemClock.now()),
            Self::Switch => rotation::switch,
            Self::Remove => rotation::remove,
        }
    }

    /// Whether it is the next step at a stage, or the last one, which may have been interrupted.
    pub(super) fn applies_at(self, stage: Stage) -> bool {
        match self {
            Self::Add => stage != Stage::Switched,
            Self::Switch => stage != Stage::Settled,
            Self::Remove => stage == Stage::Switched,
        }
    }
}

/// Runs the command.
pub(super) async fn run(data_dir: &Path, RotateArgs { step, force, timeout }: RotateArgs) -> Result<()> {
    let pki = data_dir.join("pki");
    let lock = std::fs::File::open(&pki).with_context(|| format!("failed to open {}", pki.display()))?;
    lock.try_lock().ok().context("another `isopod certificate rotate-ca` is running on this machine")?;
    let Some(step) = step else {
        let timeout = timeout.unwrap_or(TIMEOUT);
        ensure!(!timeout.is_zero() && timeout <= TIMEOUT_MAX, "--timeout: must be above 0 and at most 24h");
        return rollout::run(data_dir, force, timeout).await;
    };
    ensure!(timeout.is_none(), "--timeout is only valid without a step");
    ensure!(!force || step == Step::Remove, "--force is only valid without a step, or with remove");
    run_step(data_dir, step, force).await
}

async fn run_step(data_dir: &Path, step: Step, force: bool) -> Result<()> {
    let next = match step {
        Step::Add => "new CAs created. Restart every server, then run: isopod certificate rotate-ca switch",
        Step::Switch => {
            "switched to the new CAs. Restart every server, then run: isopod certificate rotate-ca remove"
        }
        Step::Remove => "old CAs removed. Restart every server to stop trusting them",
    };
    if isopod_membership::settings_path(data_dir).exists() {
        Process::running_server(data_dir)?;
        let publisher = Publisher::connect(data_dir).await?;
        let progress = publisher.progress().await?;
        check_due(data_dir, step, Some(&progress)).await?;
        check_nodes(data_dir, step, force).await?;
        publisher.publish(&progress, step.action()).await?;
        report_receipts(&publisher).await?;
    } else {
        check_due(data_dir, step, None).await?;
        check_nodes(data_dir, step, force).await?;
        step.action()(&data_dir.join("pki"))?;
    }
    println!("{next}");
    Ok(())
}

/// Refuses a step that is out of order or too early. `servers` is the progress of an HA cluster.
async fn check_due(data_dir: &Path, step: Step, servers: Option<&Progress>) -> Result<()> {
    let pki = data_dir.join("pki");
    match (step, rotation::stage(&pki)?) {
        (Step::Add, Stage::Settled | Stage::Added) => return Ok(()),
        (Step::Switch, Stage::Added) | (Step::Remove, Stage::Switched) => {}
        (Step::Add, Stage::Switched) => {
            bail!("a CA rotation is in progress: finish it with rotate-ca remove")
        }
        (Step::Switch, _) => bail!("no new CAs are pending: start with rotate-ca add"),
        (Step::Remove, _) => bail!("no old CAs to remove: run rotate-ca add and rotate-ca switch first"),
    }
    let behind = servers.map(Progress::not_restarted).unwrap_or_default();
    if !behind.is_empty() {
        bail!(
            "the previous step is not in use on {}: restart every server first, upgrade one that runs an older \
             release, or remove a lost one with `isopod member remove`",
            behind.join(", ")
        );
    }
    if step == Step::Switch && !is_published(data_dir).await? {
        bail!("the cluster does not trust the new CAs yet: restart every server first");
    }
    if step == Step::Remove {
        let old = rotation::signed_by_others(&pki)?;
        if !old.is_empty() {
            bail!("still signed by the old CAs: {}. Restart every server first", old.join(", "));
        }
    }
    Ok(())
}

/// Names the nodes that a step would cut off, and refuses to remove the old CAs from under them.
async fn check_nodes(data_dir: &Path, step: Step, force: bool) -> Result<()> {
    if step == Step::Add {
        return Ok(());
    }
    let finding = match rollout::wait_for_nodes(data_dir, CATCH_UP_MAX, |node| node.is_ready).await {
        Ok(lagging) if lagging.is_empty() => return Ok(()),
        Ok(lagging) => format!("nodes lag behind: {}", node_report::describe(&lagging)),
        Err(error) => format!("failed to check the nodes: {}", format_error(&error)),
    };
    ensure!(
        force || step == Step::Switch,
        "{finding}. The old CAs stay unless you pass --force. {STRANDED_REMEDY}"
    );
    eprintln!("warning: {finding}. {STRANDED_REMEDY}");
    Ok(())
}

/// Whether the cluster has published all of this server's CAs to its pods and nodes.
pub(super) async fn is_published(data_dir: &Path) -> Result<bool> {
    let client = admin::admin_client(data_dir).await?;
    let maps: Api<ConfigMap> = Api::namespaced(client, "kube-system");
    let map = maps
        .get("kube-root-ca.crt")
        .await
        .context("failed to get the trusted CAs from the running server")?;
    let published = map.data().get("ca.crt").unwrap_or_default();
    // By their keys, since each server renews a CA's certificate by itself.
    let published = isopod_pki::key_fingerprints(published)?;
    let own = isopod_pki::key_fingerprints(&node_report::stored_bundles(data_dir)?.serving)?;
    Ok(own.iter().all(|ca| published.contains(ca)))
}

/// Waits until every server has the step, since an earlier restart would not put it into use.
async fn report_receipts(publisher: &Publisher) -> Result<()> {
    let until = Instant::now() + RECEIVE_MAX;
    loop {
        let behind = publisher.progress().await?.not_received();
        if behind.is_empty() {
            println!("all servers have received the CAs");
            return Ok(());
        }
        if Instant::now() > until {
            eprintln!(
                "warning: not received by {}: a server that is down or runs an older release receives the CAs when \
                 it starts with this release, and needs one more restart",
                behind.join(", ")
            );
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}
