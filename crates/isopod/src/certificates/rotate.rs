//! `isopod certificate rotate-ca`: checks that a step is due, and applies it to this server or to all servers.

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use isopod_client::{Clock, SystemClock};
use isopod_membership::shared_cas::{Progress, Publisher, RotationStep};
use isopod_pki::rotation::{self, Stage};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for all servers to receive a step; it takes milliseconds unless one is down.
const RECEIVE_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// A step of CA rotation.
#[derive(Subcommand, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Step 1: create new CAs and trust them alongside the old ones
    Add,
    /// Step 2: sign with the new CAs
    Switch,
    /// Step 3: stop trusting the old CAs
    Remove,
}

/// Runs a step.
pub(super) async fn run(data_dir: &Path, step: Step) -> Result<()> {
    let pki = data_dir.join("pki");
    let (apply, next): (RotationStep, _) = match step {
        Step::Add => (
            |pki| rotation::add(pki, SystemClock.now()),
            "new CAs created. Restart every server, then run: isopod certificate rotate-ca switch",
        ),
        Step::Switch => (
            rotation::switch,
            "switched to the new CAs. Restart every server, then run: isopod certificate rotate-ca remove",
        ),
        Step::Remove => (rotation::remove, "old CAs removed. Restart every server to stop trusting them"),
    };
    if isopod_membership::settings_path(data_dir).exists() {
        crate::process::Process::running_server(data_dir)?;
        let publisher = Publisher::connect(data_dir).await?;
        let progress = publisher.progress().await?;
        check_due(data_dir, step, Some(&progress)).await?;
        publisher.publish(&progress, apply).await?;
        report_receipts(&publisher).await?;
    } else {
        check_due(data_dir, step, None).await?;
        apply(&pki)?;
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
    if step == Step::Switch && !is_published(data_dir, &pki).await? {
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

/// Whether the cluster has published all of this server's CAs to its pods and nodes.
async fn is_published(data_dir: &Path, pki: &Path) -> Result<bool> {
    let client = crate::admin::admin_client(data_dir).await?;
    let maps: Api<ConfigMap> = Api::namespaced(client, "kube-system");
    let map = maps
        .get("kube-root-ca.crt")
        .await
        .context("failed to get the trusted CAs from the running server")?;
    let told = map.data.unwrap_or_default().remove("ca.crt").unwrap_or_default();
    let told = isopod_pki::tls::certificates(&told)?;
    let own = std::fs::read_to_string(pki.join("serving-ca.crt")).context("failed to read the serving CA")?;
    Ok(isopod_pki::tls::certificates(&own)?.iter().all(|certificate| told.contains(certificate)))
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
