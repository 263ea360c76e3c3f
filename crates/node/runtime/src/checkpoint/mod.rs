//! CRI CheckpointContainer: saves the state of a running container to an archive, using `criu` if it is installed. The
//! container keeps running.
//!
//! The archive has the same layout as containerd's and CRI-O's, which `checkpointctl` reads: `config.dump`,
//! `spec.dump`, `checkpoint/`, `rootfs-diff.tar`, `container.log`, `dump.log`. It contains the container's memory, so
//! only root can read it.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

mod diff;

use std::ffi::OsString;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_cri::Error as CriError;
use isopod_files::atomic::{Durability, Options};
use jiff::Timestamp;
use serde_json::json;
use tokio::process::Command;

use crate::client::blocking;
use crate::images::NodeImages;
use crate::record::ContainerRecord;
use crate::runtime::{Container, Inner};
use crate::snapshot::Snapshot;
use isopod_shim::error::{Context, Error};

/// The timeout for CRIU if the caller sets none.
const TIME_MAX: Duration = Duration::from_secs(600);
const LOG: &str = "dump.log";

impl Inner {
    /// Checkpoints a running container to an archive at `location`. A timeout of zero seconds selects the default.
    pub(crate) async fn checkpoint(
        &self,
        container: &Container,
        location: PathBuf,
        seconds_max: i64,
    ) -> Result<(), CriError> {
        if !location.is_absolute() {
            return Err(CriError::invalid_argument(format!("location {location:?} is not absolute")));
        }
        let Some(criu) = self.config.handlers.criu()? else {
            return Err(CriError::unknown("checkpoint/restore support not available: criu is not installed"));
        };
        let _changing = container.changing.lock().await;
        if !container.is_running() {
            return Err(CriError::failed_precondition(format!("container {} is not running", container.id)));
        }
        let record = container.record.lock().clone();
        let work = tempfile::tempdir_in(&container.dir).what(|| "create a temporary directory".to_owned())?;
        let limit = u64::try_from(seconds_max).ok().filter(|s| *s > 0).map_or(TIME_MAX, Duration::from_secs);
        dump(&criu, &record, work.path(), limit).await?;
        let (bundle, dir) = (container.bundle.clone(), container.dir.clone());
        let name = container.config.read().metadata.clone().unwrap_or_default().name;
        let images = self.images.clone();
        blocking(move || {
            export_changes(&images, &record, &Snapshot::new(&dir), &work.path().join("rootfs-diff.tar"))?;
            pack(&location, &name, &record, work.path(), &bundle)
        })
        .await?;
        Ok(())
    }
}

/// Runs CRIU to dump a process tree. The pod's shared namespaces, such as the network, and external mounts are
/// excluded.
async fn dump(criu: &Path, record: &ContainerRecord, work: &Path, limit: Duration) -> Result<(), Error> {
    let (pid, shares_pids) = (record.pid, record.shared_pids);
    let images = work.join("checkpoint");
    std::fs::create_dir(&images).what(|| format!("create {}", images.display()))?;
    let inode = |kind: &str| {
        let path = format!("/proc/{pid}/ns/{kind}");
        std::fs::metadata(&path)
            .map(|found| std::os::unix::fs::MetadataExt::ino(&found))
            .what(|| format!("stat {path}"))
    };
    let mut arguments: Vec<OsString> =
        ["dump", "--leave-running", "--tcp-established", "--ext-unix-sk", "--file-locks", "--link-remap"]
            .map(OsString::from)
            .to_vec();
    arguments
        .extend(["--manage-cgroups=ignore", "--external=mnt[]:ms", "-v4", "--log-file", LOG].map(Into::into));
    arguments.push("--network-lock=nftables".into());
    arguments.push(format!("--external=net[{}]:extRootNetNS", inode("net")?).into());
    if shares_pids {
        arguments.push(format!("--external=pid[{}]:extRootPidNS", inode("pid")?).into());
    }
    arguments.extend(["--tree".into(), pid.to_string().into(), "--images-dir".into(), images.into()]);
    arguments.extend(["--work-dir".into(), work.into()]);
    let mut command = Command::new(criu);
    command.args(arguments).stdin(std::process::Stdio::null()).kill_on_drop(true);
    let ran = tokio::time::timeout(limit, command.output()).await;
    let ran = ran.map_err(|_| Error::Timeout(format!("criu timed out after {} s", limit.as_secs())))?;
    let ran = ran.what(|| format!("run {}", criu.display()))?;
    if ran.status.success() {
        return Ok(());
    }
    let log = std::fs::read(work.join(LOG)).unwrap_or(ran.stderr);
    Err(Error::Shim(format!("criu failed: {}", reason(&String::from_utf8_lossy(&log), ran.status))))
}

/// The last error in CRIU's log, ignoring its final line and failures of helper programs.
fn reason(log: &str, status: std::process::ExitStatus) -> String {
    let mut errors =
        log.lines().filter_map(|line| Some(line.split_once("Error (")?.1.split_once("): ")?.1.trim()));
    let ends = ["Dumping FAILED.", "exited, status="];
    let last = errors.rfind(|line| !ends.iter().any(|end| line.starts_with(end)));
    last.map_or_else(|| status.to_string(), str::to_owned)
}

/// Writes the container's changes to its root filesystem to `target`, as an image layer.
fn export_changes(
    images: &NodeImages,
    record: &ContainerRecord,
    snapshot: &Snapshot,
    target: &Path,
) -> Result<(), Error> {
    let (store, image) = images.get(&record.image_id)?;
    let format = store.format()?;
    let Some(copied) = snapshot.copy_time() else {
        return diff::write(&snapshot.upper(), &diff::Source::Upper(format), target);
    };
    let layers = store.merged(&store.layer_dirs(&image)?, format);
    diff::write(&snapshot.rootfs(), &diff::Source::Copy(layers, copied), target)
}

fn pack(
    location: &Path,
    name: &str,
    record: &ContainerRecord,
    work: &Path,
    bundle: &Path,
) -> Result<(), Error> {
    let what = || format!("write {}", location.display());
    let time =
        |nanos: i64| Timestamp::from_nanosecond(nanos.into()).map(|t| t.to_string()).unwrap_or_default();
    let config = json!({
        "id": record.id,
        "name": name,
        "rootfsImage": record.image_id,
        "rootfsImageRef": record.image_ref,
        "rootfsImageName": record.image_name,
        "runtime": "isopod",
        "createdTime": time(record.created_at),
        "checkpointedTime": time(crate::clock::now()),
        "restored": false,
    });
    std::fs::write(work.join("config.dump"), config.to_string()).what(what)?;
    // The archive appears atomically, and only root can read it.
    let options = Options { mode: 0o600, durability: Durability::ProcessCrash };
    let more = [("spec.dump", bundle.join("config.json")), ("container.log", record.log_path.clone().into())];
    isopod_files::atomic::write_with(location, options, |file| archive(file, work, &more)).what(what)
}

/// Archives the contents of `directory`, plus those files of `more` that exist.
fn archive(file: &mut File, directory: &Path, more: &[(&str, PathBuf)]) -> std::io::Result<()> {
    let mut builder = tar::Builder::new(std::io::BufWriter::new(file));
    builder.follow_symlinks(false);
    builder.append_dir_all("", directory)?;
    for (name, path) in more {
        match File::open(path) {
            Ok(mut file) => builder.append_file(name, &mut file)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    builder.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_reason_is_the_last_specific_criu_error() {
        let status = std::os::unix::process::ExitStatusExt::from_raw(256);
        let log = "(00.01) Dumping\n(00.02) Error (criu/tun.c:1): tun: none\n\
                   (00.02) Error (criu/tty.c:1): tty: no peer\n(00.03) Error (criu/util.c:2): exited, status=1\n\
                   (00.03) Error (criu/cr-dump.c:2): Dumping FAILED.\n";
        assert_eq!(reason(log, status), "tty: no peer");
        assert_eq!(reason("killed", status), "exit status: 1");
    }
}
