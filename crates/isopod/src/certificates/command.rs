//! `isopod certificate list|renew|rotate-ca`.

use crate::flags::Directories;
use crate::process::{Process, pause};
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use isopod_client::{Clock, SystemClock};
use isopod_pki::rotation::{self, Stage};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use std::path::Path;
use std::time::{Duration, Instant};
use x509_parser::prelude::{FromDer, X509Certificate};

/// How long to wait for the server to load new certificates; issuing them takes milliseconds.
const TAKEN_UP: Duration = Duration::from_secs(30);

/// Flags of `isopod certificate`.
#[derive(Args, Debug, Clone)]
pub(crate) struct CertificateArgs {
    #[command(flatten)]
    directories: Directories,
    #[command(subcommand)]
    command: CertificateCommand,
}

/// Subcommands of `isopod certificate`.
#[derive(Subcommand, Debug, Clone)]
enum CertificateCommand {
    /// List this server's certificates and their expiry dates
    List,
    /// Renew all certificates except the CAs; a running server uses the new ones immediately
    Renew,
    /// Rotate the cluster's CAs in three steps; restart every server after each step
    RotateCa {
        #[command(subcommand)]
        step: Step,
    },
}

/// A step of CA rotation.
#[derive(Subcommand, Debug, Clone, Copy)]
enum Step {
    /// Step 1: create new CAs and trust them alongside the old ones
    Add,
    /// Step 2: sign with the new CAs
    Switch,
    /// Step 3: stop trusting the old CAs
    Remove,
}

/// Runs the command.
pub(crate) async fn run(args: CertificateArgs) -> Result<()> {
    let data_dir = &args.directories.data_dir;
    crate::data_dir::require_entry(data_dir)?;
    let pki = data_dir.join("pki");
    if !pki.join("serving-ca.crt").exists() {
        bail!("no control plane found: {} contains no CA", pki.display());
    }
    match args.command {
        CertificateCommand::List => list(&pki),
        CertificateCommand::Renew => renew(data_dir, &pki),
        CertificateCommand::RotateCa { step } => rotate(data_dir, &pki, step).await,
    }
}

fn list(pki: &Path) -> Result<()> {
    println!("{:<26} {:<36} EXPIRES", "CERTIFICATE", "NAME");
    let cas = ["client-ca", "serving-ca", "etcd/ca", "front-proxy-ca"].map(str::to_owned);
    for name in cas.into_iter().chain(isopod_pki::leaf_stems(pki)?) {
        let path = pki.join(format!("{name}.crt"));
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
        for der in isopod_pki::tls::certificates(&text).with_context(|| path.display().to_string())? {
            let (_, certificate) =
                X509Certificate::from_der(&der).context("failed to parse a certificate")?;
            let subject = certificate.subject().iter_common_name().next().and_then(|n| n.as_str().ok());
            let end = Timestamp::from_second(certificate.validity().not_after.timestamp())?;
            println!("{name:<26} {:<36} {end}", subject.unwrap_or_default());
        }
    }
    Ok(())
}

fn renew(data_dir: &Path, pki: &Path) -> Result<()> {
    let kubeconfig = crate::admin::kubeconfig(data_dir);
    let before = std::fs::read(&kubeconfig).ok();
    for name in isopod_pki::leaf_stems(pki)? {
        let path = pki.join(format!("{name}.crt"));
        std::fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    }
    let Some(server) = Process::of(data_dir) else {
        println!("the server is not running; it will issue new certificates when it starts");
        return Ok(());
    };
    server.hang_up();
    let until = Instant::now() + TAKEN_UP;
    // The administrator's kubeconfig is written last.
    while std::fs::read(&kubeconfig).ok() == before {
        if Instant::now() > until {
            bail!("the server did not load new certificates: see its log");
        }
        pause(Duration::from_millis(20));
    }
    println!("certificates renewed and in use");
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

async fn rotate(data_dir: &Path, pki: &Path, step: Step) -> Result<()> {
    let stage = rotation::stage(pki)?;
    let next = match (step, stage) {
        (Step::Add, Stage::Settled | Stage::Added) => {
            rotation::add(pki, SystemClock.now())?;
            "new CAs created. Restart every server, then run: isopod certificate rotate-ca switch"
        }
        (Step::Switch, Stage::Added) => {
            if !is_published(data_dir, pki).await? {
                bail!("the cluster does not trust the new CAs yet: restart every server first");
            }
            rotation::switch(pki)?;
            "switched to the new CAs. Restart every server, then run: isopod certificate rotate-ca remove"
        }
        (Step::Remove, Stage::Switched) => {
            let old = rotation::signed_by_others(pki)?;
            if !old.is_empty() {
                bail!("still signed by the old CAs: {}. Restart every server first", old.join(", "));
            }
            rotation::remove(pki)?;
            "old CAs removed. Restart every server to stop trusting them"
        }
        (Step::Add, Stage::Switched) => {
            bail!("a CA rotation is in progress: finish it with rotate-ca remove")
        }
        (Step::Switch, _) => bail!("no new CAs are pending: start with rotate-ca add"),
        (Step::Remove, _) => bail!("no old CAs to remove: run rotate-ca add and rotate-ca switch first"),
    };
    println!("{next}");
    if isopod_membership::settings_path(data_dir).exists() {
        println!("Before restarting, copy the CAs to the other servers: see docs/certificates.md");
    }
    Ok(())
}
