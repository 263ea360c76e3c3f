//! `isopod backup list` and `describe`.

use std::path::Path;

use anyhow::Result;
use clap::Args;
use isopod_backup_repository::{Access, Backup, Saved};
use isopod_cli::output::{list as joined, size, table};
use serde_json::{Value, json};

use super::contents::{Entry, Manifest};
use super::location::RepositoryFlags;
use super::selection::{Selection, cluster_label};
use crate::Output;

#[derive(Args, Debug, Clone)]
pub(super) struct ListFlags {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    output: Output,
    #[command(flatten)]
    repository: RepositoryFlags,
}

#[derive(Args, Debug, Clone)]
pub(super) struct DescribeFlags {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    list: ListFlags,
}

fn status(backup: &Backup) -> String {
    let state = match (backup.is_damaged(), backup.missing) {
        (true, _) => "DAMAGED".to_owned(),
        (_, 0) => "whole".to_owned(),
        (_, missing) => format!("partial, {missing} missing"),
    };
    if backup.skipped == 0 { state } else { format!("{state}, {} skipped", backup.skipped) }
}

fn summary(backup: &Backup) -> Value {
    let volume =
        |saved: &Saved| json!({"path": saved.place.path(), "node": saved.node(), "bytes": saved.bytes()});
    json!({"name": backup.name, "time": backup.time, "cluster": backup.scope.cluster, "clusterName": backup.cluster_name,
        "namespace": backup.scope.namespace, "missing": backup.missing, "skipped": backup.skipped,
        "lostVolumes": backup.lost_volumes,
        "damaged": backup.damaged.iter().map(|place| place.path()).collect::<Vec<_>>(),
        "volumes": backup.volumes.iter().map(volume).collect::<Vec<_>>()})
}

pub(super) fn list(flags: &ListFlags, data_dir: &Path) -> Result<()> {
    let backups = flags.repository.location(data_dir)?.open(Access::Read)?.backups()?;
    if flags.output == Output::Json {
        println!("{}", serde_json::to_string_pretty(&backups.iter().map(summary).collect::<Vec<_>>())?);
        return Ok(());
    }
    let row = |backup: &Backup| {
        [
            backup.name.clone(),
            format!("{:.0}", backup.time),
            cluster_label(backup, &backups),
            backup.scope.namespace.clone().unwrap_or_else(|| "<all>".to_owned()),
            backup.volumes.len().to_string(),
            size(
                backup.volumes.iter().chain([&backup.cluster]).map(Saved::bytes).fold(0, u64::saturating_add),
            ),
            status(backup),
        ]
    };
    print!(
        "{}",
        table(["NAME", "TIME", "CLUSTER", "NAMESPACE", "VOLUMES", "SIZE", "STATUS"], backups.iter().map(row))
    );
    Ok(())
}

/// The claim, its node, the length of its files, and what the backup has of it.
type ClaimRow = (String, Option<String>, Option<u64>, String);

fn claims(backup: &Backup, manifest: &Manifest) -> Vec<ClaimRow> {
    let local = |entry: &Entry| {
        let status = match (entry.saved(backup), &entry.error) {
            (Some(_), _) => "saved".to_owned(),
            _ if backup.damaged.contains(&entry.place()) => "DAMAGED".to_owned(),
            _ if entry.is_unused => "skipped: no pod has mounted it yet".to_owned(),
            (None, Some(why)) => format!("MISSING: {why}"),
            (None, None) => "MISSING".to_owned(),
        };
        (entry.label(), Some(entry.node.clone()), entry.saved(backup).map(Saved::bytes), status)
    };
    let is_skipped = |entry: &&Entry| manifest.skipped.iter().any(|skipped| skipped.claim == entry.label());
    let skipped = manifest
        .skipped
        .iter()
        .map(|skipped| (skipped.claim.clone(), None, None, format!("skipped: {}", skipped.reason)));
    let mut rows: Vec<ClaimRow> =
        manifest.volumes.iter().filter(|entry| !is_skipped(entry)).map(local).chain(skipped).collect();
    rows.sort();
    rows
}

pub(super) fn describe(flags: &DescribeFlags, data_dir: &Path) -> Result<()> {
    let repository = flags.list.repository.location(data_dir)?.open(Access::Read)?;
    let backups = repository.backups()?;
    let backup = flags.selection.find(&backups, &|_| true, None)?[0];
    let manifest = Manifest::read(&repository, backup)?;
    let rows = claims(backup, &manifest);
    if flags.list.output == Output::Json {
        let row = |(claim, node, bytes, status): ClaimRow| json!({"claim": claim, "node": node, "bytes": bytes, "status": status});
        let details = json!({"server": manifest.server, "nodes": manifest.nodes, "unlistedResources": manifest.unlisted,
            "claims": rows.into_iter().map(row).collect::<Vec<_>>()});
        let fields =
            [summary(backup), details].into_iter().filter_map(|part| part.as_object().cloned()).flatten();
        println!("{}", serde_json::to_string_pretty(&Value::Object(fields.collect()))?);
        return Ok(());
    }
    let scope = backup.scope.namespace.as_ref().map_or_else(
        || format!("the cluster, from server {}", manifest.server),
        |name| format!("namespace {name}"),
    );
    let lines = [
        ("name", backup.name.clone()),
        ("time", format!("{:.0}", backup.time)),
        ("cluster", format!("{} ({})", backup.cluster_name, backup.scope.cluster)),
        ("scope", scope),
        ("status", status(backup)),
        ("nodes", joined(&manifest.nodes)),
        ("not listed", joined(&manifest.unlisted)),
    ];
    lines.iter().filter(|(_, text)| !text.is_empty()).for_each(|(head, text)| println!("{head:12}{text}"));
    if !rows.is_empty() {
        let cells = |(claim, node, bytes, status): ClaimRow| {
            [
                claim,
                node.unwrap_or_else(|| "-".to_owned()),
                bytes.map_or_else(|| "-".to_owned(), size),
                status,
            ]
        };
        print!("\n{}", table(["CLAIM", "NODE", "SIZE", "STATUS"], rows.into_iter().map(cells)));
    }
    Ok(())
}
