//! `isopod etcdutl`: inspects and restores etcd snapshot files, with upstream's flags and output.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use isopod_etcd::snapshot::{self, FileHash, FileStatus, RestoreOptions};
use std::path::PathBuf;

/// Flags of `isopod etcdutl`.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Output format
    #[arg(short = 'w', long, global = true, default_value = "simple", value_name = "FORMAT")]
    write_out: Output,
    #[command(subcommand)]
    command: Command,
}

/// The output format.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Output {
    Simple,
    Fields,
    Json,
    Table,
}

#[derive(Subcommand, Debug, Clone)]
enum Command {
    /// Inspect or restore a snapshot
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Print the hash of a snapshot's key-value history
    Hashkv {
        /// Snapshot file
        file: PathBuf,
        /// Last revision to hash; 0 means the latest
        #[arg(long, default_value_t = 0, value_name = "N")]
        rev: i64,
    },
    /// Print the version
    Version,
}

#[derive(Subcommand, Debug, Clone)]
enum SnapshotCommand {
    /// Print the hash, revision, key count, size and version of a snapshot
    Status {
        /// Snapshot file
        file: PathBuf,
    },
    /// Create the data directory of a new member from a snapshot
    Restore(Restore),
}

/// Flags of `isopod etcdutl snapshot restore`.
#[derive(Args, Debug, Clone)]
struct Restore {
    /// Snapshot file
    file: PathBuf,
    /// Data directory to create; must be empty or not exist [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Name of the new member
    #[arg(long, default_value = "default", value_name = "NAME")]
    name: String,
    /// All members of the new cluster, as NAME=PEER_URL [default: NAME=http://localhost:2380]
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    initial_cluster: Vec<String>,
    /// Token that distinguishes the new cluster from the snapshot's cluster
    #[arg(long, default_value = "etcd-cluster", value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Peer URLs to advertise to the other members
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2380", value_name = "URL")]
    initial_advertise_peer_urls: Vec<String>,
    /// Skip the integrity check, for a file copied from a data directory, which has no trailing hash
    #[arg(long)]
    skip_hash_check: bool,
    /// Amount to add to the revision, so that clients never see it decrease
    #[arg(long, default_value_t = 0, value_name = "N")]
    bump_revision: u64,
    /// Mark all history before the bumped revision as compacted, which ends earlier watches; required with
    /// --bump-revision
    #[arg(long)]
    mark_compacted: bool,
}

/// Runs the tool.
pub(crate) fn run(flags: Flags) -> Result<()> {
    match flags.command {
        Command::Snapshot { command: SnapshotCommand::Status { file } } => {
            let status = snapshot::status(&file).with_context(|| file.display().to_string())?;
            print!("{}", show_status(&status, flags.write_out));
        }
        Command::Snapshot { command: SnapshotCommand::Restore(restore) } => snapshot_restore(restore)?,
        Command::Hashkv { file, rev } => {
            let hash = snapshot::hash_kv(&file, rev).with_context(|| file.display().to_string())?;
            print!("{}", show_hash(&hash, flags.write_out));
        }
        Command::Version => println!("etcdutl version: {}\nAPI version: 3.6", env!("CARGO_PKG_VERSION")),
    }
    Ok(())
}

fn snapshot_restore(flags: Restore) -> Result<()> {
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for member in &flags.initial_cluster {
        let Some((name, url)) = member.split_once('=').filter(|(_, url)| url.contains("://")) else {
            bail!("--initial-cluster: {member:?} is not name=url");
        };
        match members.iter_mut().find(|(other, _)| other == name) {
            Some((_, urls)) => urls.push(url.to_owned()),
            None => members.push((name.to_owned(), vec![url.to_owned()])),
        }
    }
    check_urls(&flags, &members)?;
    let data_dir = flags.data_dir.unwrap_or_else(|| PathBuf::from(format!("{}.etcd", flags.name)));
    let config = isopod_etcd::Config {
        name: flags.name,
        peer_urls: flags.initial_advertise_peer_urls,
        ..isopod_etcd::Config::new(data_dir)
    };
    let place = format!("failed to restore {}", flags.file.display());
    snapshot::restore(&RestoreOptions {
        snapshot: flags.file,
        skip_hash_check: flags.skip_hash_check,
        bump_revision: flags.bump_revision,
        mark_compacted: flags.mark_compacted,
        cluster_token: flags.initial_cluster_token,
        members,
        config,
    })
    .context(place)
}

/// Fails if this member's URLs in the member list differ from its own flags.
fn check_urls(flags: &Restore, members: &[(String, Vec<String>)]) -> Result<()> {
    let Some((_, urls)) = members.iter().find(|(name, _)| *name == flags.name) else { return Ok(()) };
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort_unstable();
        urls
    };
    if sorted(urls) != sorted(&flags.initial_advertise_peer_urls) {
        bail!(
            "--initial-cluster has {} for {}, but --initial-advertise-peer-urls has {}",
            urls.join(","),
            flags.name,
            flags.initial_advertise_peer_urls.join(",")
        );
    }
    Ok(())
}

fn show_status(status: &FileStatus, output: Output) -> String {
    let FileStatus { hash, revision, total_keys, total_bytes, version } = status;
    let size = human_bytes(*total_bytes);
    match output {
        Output::Simple => format!("{hash:x}, {revision}, {total_keys}, {size}, {version}\n"),
        Output::Fields => format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_keys}\n\"Size\" : {total_bytes}\n\
             \"Version\" : \"{version}\"\n"
        ),
        Output::Json => {
            let json = isopod_api::json!({
                "hash": hash, "revision": revision, "totalKey": total_keys, "totalSize": total_bytes,
                "version": version,
            });
            format!("{json}\n")
        }
        Output::Table => table(
            &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"],
            &[&format!("{hash:x}"), &revision.to_string(), &total_keys.to_string(), &size, version],
        ),
    }
}

fn show_hash(hash: &FileHash, output: Output) -> String {
    let FileHash { hash, hash_revision, compact_revision } = hash;
    match output {
        Output::Simple => format!("{hash}, {hash_revision}, {compact_revision}\n"),
        Output::Fields => format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {hash_revision}\n\"Compact revision\" : {compact_revision}\n"
        ),
        Output::Json => {
            let json = isopod_api::json!({
                "hash": hash, "hashRevision": hash_revision, "compactRevision": compact_revision,
            });
            format!("{json}\n")
        }
        Output::Table => table(
            &["HASH", "HASH REVISION", "COMPACT REVISION"],
            &[&hash.to_string(), &hash_revision.to_string(), &compact_revision.to_string()],
        ),
    }
}

/// Formats a table with one row.
fn table(titles: &[&str], row: &[&str]) -> String {
    let widths: Vec<usize> =
        titles.iter().zip(row).map(|(title, cell)| title.len().max(cell.len())).collect();
    let line = format!("+{}\n", widths.iter().map(|width| "-".repeat(width + 2) + "+").collect::<String>());
    let cells = |cells: &[&str]| {
        let cells = cells.iter().zip(&widths).map(|(cell, width)| format!(" {cell:^width$} |"));
        format!("|{}\n", cells.collect::<String>())
    };
    format!("{line}{}{line}{}{line}", cells(titles), cells(row))
}

/// Bytes as upstream's tools print them: powers of a thousand, two digits.
fn human_bytes(bytes: u64) -> String {
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 && unit < 6 {
        value /= 1000.0;
        unit += 1;
    }
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][unit];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_printed_as_upstream_prints_them() {
        let sizes = [0, 9, 10, 999, 1000, 20_480, 1_234_567, 82_854_982];
        let shown = sizes.map(human_bytes);
        assert_eq!(shown, ["0 B", "9 B", "10 B", "999 B", "1.0 kB", "20 kB", "1.2 MB", "83 MB"]);
    }

    #[test]
    fn snapshot_status_prints_in_every_output_format() {
        let status = FileStatus {
            hash: 0xcf35_3aa0,
            revision: 3,
            total_keys: 2,
            total_bytes: 20_480,
            version: "3.6.0".to_owned(),
        };
        assert_eq!(show_status(&status, Output::Simple), "cf353aa0, 3, 2, 20 kB, 3.6.0\n");
        let json = show_status(&status, Output::Json);
        assert!(json.contains(r#""totalKey":2"#) && json.contains(r#""totalSize":20480"#), "{json}");
        assert_eq!(
            show_status(&status, Output::Table),
            "+----------+----------+------------+------------+---------+\n\
             |   HASH   | REVISION | TOTAL KEYS | TOTAL SIZE | VERSION |\n\
             +----------+----------+------------+------------+---------+\n\
             | cf353aa0 |    3     |     2      |   20 kB    |  3.6.0  |\n\
             +----------+----------+------------+------------+---------+\n"
        );
    }
}
