//! `isopod snapshot save|list|delete|prune|restore|schedule`.

use crate::location_flags::{LocationFlags, ProtectionFlags};
use crate::restored;
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use futures::future::LocalBoxFuture;
use isopod_installation::data_dir;
use isopod_installation::directories::DATA_DIR;
use isopod_installation::node::hostname;
use isopod_installation::process::Process;
use isopod_store_snapshot::{
    ListedFile, Name, Protection, Pruner, Report, Request, SUFFIX, Schedule, SnapshotFile, SnapshotLocation,
    check_label, control_client, default_directory, finish, read_passphrase, restore,
};
use std::path::{Path, PathBuf};

/// Flags of `isopod snapshot`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    /// Data directory of the server
    #[arg(long, global = true, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Accepted for consistency with other commands; snapshots contain no runtime state
    #[arg(long, global = true, hide = true, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: SnapshotCommand,
}

/// Subcommands of `isopod snapshot`.
#[derive(Subcommand, Debug, Clone)]
enum SnapshotCommand {
    /// Take a snapshot of the running server's etcd and the cluster's keys, and print its name
    Save(Save),
    /// List snapshots with their time, size, revision and location, and show the schedule's status
    #[command(alias = "ls")]
    List(List),
    /// Delete snapshots by name
    #[command(alias = "rm")]
    Delete(Delete),
    /// Delete all but the newest snapshots of each label and server
    Prune(Prune),
    /// Replace a stopped server's etcd data with a snapshot; the old data is moved aside
    Restore(Restore),
    /// Set, disable or show the running server's snapshot schedule
    Schedule(SetSchedule),
}

#[derive(Args, Debug, Clone)]
struct Save {
    /// Label that prefixes the snapshot name
    #[arg(long, default_value = "manual", value_name = "LABEL")]
    name: String,
    #[command(flatten)]
    place: LocationFlags,
    #[command(flatten)]
    protection: ProtectionFlags,
}

#[derive(Args, Debug, Clone)]
struct List {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    output: Output,
    #[command(flatten)]
    place: LocationFlags,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Output {
    Table,
    Json,
}

#[derive(Args, Debug, Clone)]
struct Delete {
    /// Snapshot names, as shown by `isopod snapshot list`
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    place: LocationFlags,
}

#[derive(Args, Debug, Clone)]
struct Prune {
    /// Number of snapshots to keep per label and server
    #[arg(long, value_name = "N")]
    keep: usize,
    /// Only prune snapshots with this label
    #[arg(long, value_name = "LABEL")]
    name: Option<String>,
    #[command(flatten)]
    place: LocationFlags,
}

#[derive(Args, Debug, Clone)]
struct Restore {
    /// Snapshot name or file
    snapshot: String,
    /// File with the passphrase that decrypts the cluster's keys in the snapshot
    #[arg(long, value_name = "FILE", help_heading = "Cluster keys")]
    passphrase_file: Option<PathBuf>,
    /// Do not restore the cluster's keys; leave those in the data directory, if any, unchanged
    #[arg(long, conflicts_with = "passphrase_file", help_heading = "Cluster keys")]
    without_keys: bool,
    #[command(flatten)]
    place: LocationFlags,
}

#[derive(Args, Debug, Clone)]
struct SetSchedule {
    /// Interval such as 6h, or cron schedule in UTC such as "0 */6 * * *"; omit it to show the current schedule
    #[arg(long, value_name = "SCHEDULE")]
    every: Option<String>,
    /// Number of scheduled snapshots to keep
    #[arg(long, default_value_t = isopod_store_snapshot::DEFAULT_KEEP, requires = "every", value_name = "N")]
    keep: usize,
    /// Disable scheduled snapshots
    #[arg(long, conflicts_with = "every")]
    off: bool,
    #[command(flatten)]
    place: LocationFlags,
    #[command(flatten)]
    protection: ProtectionFlags,
}

/// Runs the command.
pub fn run(args: SnapshotArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let data_dir = std::path::absolute(&args.data_dir).context("--data-dir")?;
        data_dir::require_entry(&data_dir)?;
        match args.command {
            SnapshotCommand::Save(flags) => save(&flags, &data_dir).await,
            SnapshotCommand::List(flags) => list(&flags, &data_dir).await,
            SnapshotCommand::Delete(flags) => delete(&flags, &data_dir).await,
            SnapshotCommand::Prune(flags) => {
                let place = flags.place.place(&data_dir)?;
                let wanted = |name: &Name| flags.name.as_ref().is_none_or(|label| *label == name.label);
                let pruned = Pruner::new(&data_dir).prune(&place, flags.keep, wanted).await?;
                pruned.damaged.iter().for_each(|file| warn_of_damage(file));
                for file in pruned.deleted {
                    println!("deleted {}", file.trim_end_matches(SUFFIX));
                }
                Ok(())
            }
            SnapshotCommand::Restore(flags) => put_back(&flags, &data_dir).await,
            SnapshotCommand::Schedule(flags) => schedule(&flags, &data_dir).await,
        }
    })
}

async fn save(flags: &Save, data_dir: &Path) -> Result<()> {
    check_label(&flags.name)?;
    let place = flags.place.place(data_dir)?;
    let protection = flags.protection.protection(&place)?;
    Process::running_server(data_dir)?;
    let begun = control_client::begin(data_dir, &protection).await?;
    let taken = finish(begun, &flags.name, &place, data_dir).await?;
    println!("{}", taken.name);
    eprintln!("{} of revision {} in {place}", size(taken.bytes), taken.name.revision);
    if taken.stale {
        eprintln!(
            "warning: etcd has no quorum: the snapshot lacks any writes that this server has not \
             received"
        );
    }
    if matches!(protection, Protection::Plain) {
        eprintln!("the snapshot contains the cluster's keys unencrypted: protect it accordingly");
    }
    Ok(())
}

async fn list(flags: &List, data_dir: &Path) -> Result<()> {
    // Only a running server can report its schedule.
    let report = match Process::of(data_dir) {
        Some(_) => control_client::report(data_dir).await.ok(),
        None => None,
    };
    let mut places = vec![flags.place.place(data_dir)?];
    if let Some(Report { schedule: Some(schedule), .. }) = &report
        && !flags.place.has_location()
        && !places.contains(&schedule.place)
    {
        places.push(schedule.place.clone());
    }
    let mut rows = Vec::new();
    for place in &places {
        let found = place.list().await.with_context(|| place.to_string())?;
        // A listing does not download a bucket's snapshots.
        for file in found.iter().filter(|_| matches!(place, SnapshotLocation::Directory(_))) {
            let is_ours = Name::parse(&file.file).is_some();
            if is_ours && matches!(Pruner::new(data_dir).is_intact(place, file).await, Ok(false)) {
                warn_of_damage(&file.file);
            }
        }
        rows.extend(found.into_iter().map(|found| Row::new(found, place)));
    }
    rows.sort_by(|a, b| (&a.time, &a.name).cmp(&(&b.time, &b.name)));
    match flags.output {
        Output::Table => print!("{}", table(&rows)),
        Output::Json => {
            let rows: Vec<_> = rows.iter().map(Row::json).collect();
            println!("{}", serde_json::to_string_pretty(&rows)?);
        }
    }
    if let Some(report) = report.filter(|_| flags.output == Output::Table) {
        print!("{}", show(&report));
    }
    Ok(())
}

fn warn_of_damage(file: &str) {
    eprintln!("warning: {} is damaged and cannot be restored", file.trim_end_matches(SUFFIX));
}

/// A row of `isopod snapshot list`.
struct Row {
    name: String,
    time: String,
    bytes: u64,
    revision: Option<i64>,
    place: String,
}

impl Row {
    fn new(found: ListedFile, place: &SnapshotLocation) -> Self {
        let name = Name::parse(&found.file);
        // For a file that isopod did not name, use its modification time.
        let time = name.as_ref().map_or(found.time, |name| name.time);
        Row {
            name: found.file.trim_end_matches(SUFFIX).to_owned(),
            time: time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            bytes: found.bytes,
            revision: name.map(|name| name.revision),
            place: place.to_string(),
        }
    }

    fn json(&self) -> isopod_api::Value {
        isopod_api::json!({
            "name": self.name, "time": self.time, "bytes": self.bytes, "revision": self.revision,
            "place": self.place,
        })
    }
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![["NAME", "TIME", "SIZE", "REVISION", "LOCATION"].map(str::to_owned)];
    lines.extend(rows.iter().map(|row| {
        let revision = row.revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string());
        [row.name.clone(), row.time.clone(), size(row.bytes), revision, row.place.clone()]
    }));
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths = [width(0), width(1), width(2), width(3)];
    let mut text = String::new();
    for [name, time, size, revision, place] in &lines {
        let [a, b, c, d] = widths;
        text.push_str(&format!("{name:a$}  {time:b$}  {size:>c$}  {revision:>d$}  {place}\n"));
    }
    text
}

fn size(bytes: u64) -> String {
    const MEBI: f64 = (1 << 20) as f64;
    if bytes < 1 << 20 {
        format!("{} KiB", bytes.div_ceil(1 << 10))
    } else {
        format!("{:.1} MiB", bytes as f64 / MEBI)
    }
}

/// Describes the schedule and its status.
fn show(report: &Report) -> String {
    let Some(schedule) = &report.schedule else {
        return report
            .last
            .error
            .as_ref()
            .map_or("no schedule\n".to_owned(), |error| format!("no schedule: {error}\n"));
    };
    let time = |time: jiff::Timestamp| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let mut text = format!(
        "schedule: every {}, to {}, keeping {}{}\n",
        schedule.every,
        schedule.place,
        schedule.keep,
        if report.by_flags { ", set by the server's flags" } else { "" }
    );
    if let (Some(taken), Some(name)) = (report.last.taken, &report.last.name) {
        text.push_str(&format!("last taken: {} {name}\n", time(taken)));
    }
    if let (Some(tried), Some(error)) = (report.last.tried, &report.last.error) {
        text.push_str(&format!("last failed: {} {error}\n", time(tried)));
    }
    if let Some(next) = report.next {
        text.push_str(&format!("next: {}\n", time(next)));
    }
    text
}

/// The file name for a snapshot name given by the user.
fn file(name: &str) -> Result<String> {
    if name.contains('/') || name.starts_with('.') {
        bail!("{name:?} is not a snapshot name");
    }
    Ok(format!("{}{SUFFIX}", name.strip_suffix(SUFFIX).unwrap_or(name)))
}

async fn delete(flags: &Delete, data_dir: &Path) -> Result<()> {
    let place = flags.place.place(data_dir)?;
    let found = place.list().await?;
    for name in &flags.names {
        let file = file(name)?;
        if !found.iter().any(|found| found.file == file) {
            bail!("snapshot {name} not found in {place}");
        }
        place.delete(&file).await?;
        println!("deleted {}", file.trim_end_matches(SUFFIX));
    }
    Ok(())
}

async fn put_back(flags: &Restore, data_dir: &Path) -> Result<()> {
    let local_path = Path::new(&flags.snapshot);
    let (path, _fetched) = if !flags.place.has_location() && local_path.is_file() {
        (local_path.to_owned(), None)
    } else {
        let place = flags.place.place(data_dir)?;
        let file = file(&flags.snapshot)?;
        let fetched = place.get(&file, &default_directory(data_dir)).await;
        fetched.with_context(|| format!("{} is neither a file nor a snapshot in {place}", flags.snapshot))?
    };
    let passphrase = flags.passphrase_file.as_deref().map(read_passphrase).transpose()?;
    let (data, without_keys) = (data_dir.to_owned(), flags.without_keys);
    let restoring = tokio::task::spawn_blocking(move || -> Result<_> {
        restored::require_stopped(&data)?;
        let snapshot = SnapshotFile::read(path)?;
        data_dir::prepare(&data)?;
        data_dir::require_movable(&data, &["etcd", "pki"])?;
        let _lock = data_dir::lock(&data)?;
        Ok(restore(&Request {
            data_dir: &data,
            snapshot: &snapshot,
            passphrase: passphrase.as_ref(),
            without_keys,
            settings: &isopod_membership::settings_path(&data),
            node: &hostname()?,
        })?)
    });
    let done = restoring.await??;
    println!("restored {} to {}", flags.snapshot, data_dir.display());
    restored::prepare_start(data_dir, &done, false)?.iter().for_each(|line| println!("{line}"));
    Ok(())
}

async fn schedule(flags: &SetSchedule, data_dir: &Path) -> Result<()> {
    Process::running_server(data_dir)?;
    let report = match &flags.every {
        None if flags.off => control_client::set(data_dir, None).await?,
        None => control_client::report(data_dir).await?,
        Some(every) => {
            let place = flags.place.place(data_dir)?;
            let protection = flags.protection.protection(&place)?;
            place.expiry_warning().inspect(|warning| eprintln!("warning: {warning}"));
            let schedule = Schedule { every: every.clone(), keep: flags.keep, place, protection };
            schedule.check()?;
            control_client::set(data_dir, Some(&schedule)).await?
        }
    };
    print!("{}", show(&report));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_listed_as_a_table() {
        let place = SnapshotLocation::Directory("/s".into());
        let row = |file: &str, bytes| {
            let time = "2026-01-02T03:04:05Z".parse().expect("a time");
            Row::new(ListedFile { file: file.into(), bytes, time }, &place)
        };
        let rows = [row("backup.db", 100), row("manual_n_20261125T035110Z_r1234.db", 5 << 20)];
        assert_eq!(
            table(&rows),
            "NAME                             TIME                     SIZE  REVISION  LOCATION\n\
             backup                           2026-01-02T03:04:05Z    1 KiB         -  /s\n\
             manual_n_20261125T035110Z_r1234  2026-11-25T03:51:10Z  5.0 MiB      1234  /s\n"
        );
    }

    #[test]
    fn paths_are_refused_as_snapshot_names() {
        assert_eq!(file("a").expect("a name"), "a.db");
        assert_eq!(file("a.db").expect("a name"), "a.db");
        for bad in ["../a", "/etc/passwd", "a/b", ".partial-1"] {
            file(bad).expect_err(bad);
        }
    }
}
