//! `isopod registry list|prune`, on the files of the built-in registry.

mod references;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use isopod_cli::output::{age, size, table};
use isopod_client::SystemClock;
use isopod_installation::directories::DATA_DIR;
use isopod_registry::{DIRECTORY, Entry, Kind, Registry, Retention};

use crate::Output;
use crate::cluster::Cluster;

/// Flags of `isopod registry`.
#[derive(Args, Debug, Clone)]
pub struct RegistryArgs {
    /// Data directory of the server
    #[arg(long, global = true, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Accepted for consistency with other commands; the registry has no runtime state
    #[arg(long, global = true, hide = true, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: RegistryCommand,
}

#[derive(Subcommand, Debug, Clone)]
enum RegistryCommand {
    /// List the images and artifacts with their size, their age and whether the cluster references them
    #[command(alias = "ls")]
    List {
        /// Output format
        #[arg(long, short, value_enum, default_value = "table", value_name = "FORMAT")]
        output: Output,
    },
    /// Remove the images that no object in the cluster references, and free their space
    Prune(PruneFlags),
}

#[derive(Args, Debug, Clone)]
struct PruneFlags {
    /// Keep images that were pushed within this time
    #[arg(long, default_value = "24h", value_parser = isopod_api::duration::parse, value_name = "DURATION")]
    keep_within: Duration,
    /// Keep this many of the newest tagged images of each repository
    #[arg(long, default_value_t = 1, value_name = "N")]
    keep_last: usize,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub fn run(args: RegistryArgs) -> LocalBoxFuture<'static, Result<()>> {
    crate::blocking(move || {
        isopod_installation::data_dir::require_entry(&args.data_dir)?;
        let root = args.data_dir.join(DIRECTORY);
        ensure!(
            root.is_dir(),
            "this machine has no registry: run the command on the server that has --registry"
        );
        let registry = Registry::open(&root, Arc::new(SystemClock)).context("failed to open the registry")?;
        let unavailable = match args.command {
            RegistryCommand::List { .. } => crate::objects::Unavailable::Skip,
            // Its objects may name images.
            RegistryCommand::Prune(_) => crate::objects::Unavailable::Fail,
        };
        let entries = registry.entries(&BTreeSet::new()).context("failed to read the registry")?;
        let used = references::of_cluster(&Cluster::connect(&args.data_dir)?.api, unavailable, entries);
        let used = used.context("failed to find out which images the cluster references")?;
        match args.command {
            RegistryCommand::List { output } => {
                let entries = registry.entries(&used).context("failed to read the registry")?;
                match output {
                    Output::Table => print!("{}", rows(&entries)),
                    Output::Json => println!("{}", serde_json::to_string_pretty(&entries)?),
                }
            }
            RegistryCommand::Prune(PruneFlags { keep_within, keep_last, dry_run }) => {
                let age_seconds = keep_within.as_secs().try_into().unwrap_or(i64::MAX);
                let pruned = registry.prune(&Retention { used, age_seconds, last: keep_last }, dry_run);
                let pruned = pruned.context("failed to prune the registry")?;
                if pruned.entries.is_empty() {
                    println!(
                        "nothing to remove: every image is in use, is an artifact, or is kept by \
                         --keep-within or --keep-last"
                    );
                    return Ok(());
                }
                print!("{}", rows(&pruned.entries));
                let verb = if dry_run { "would be removed, freeing" } else { "removed, which freed" };
                println!("{} {verb} {}", pruned.entries.len(), size(pruned.bytes));
            }
        }
        Ok(())
    })
}

fn rows(entries: &[Entry]) -> String {
    let now = crate::now().as_second();
    let row = |entry: &Entry| {
        [
            entry.repository.clone(),
            if entry.tags.is_empty() { "<none>".to_owned() } else { entry.tags.join(",") },
            entry.digest.chars().take("sha256:".len() + 12).collect(),
            (if entry.kind == Kind::Image { "image" } else { "artifact" }).to_owned(),
            size(entry.bytes),
            age(now - entry.pushed),
            (if entry.is_used { "yes" } else { "no" }).to_owned(),
        ]
    };
    table(["REPOSITORY", "TAGS", "DIGEST", "KIND", "SIZE", "AGE", "IN USE"], entries.iter().map(row))
}
