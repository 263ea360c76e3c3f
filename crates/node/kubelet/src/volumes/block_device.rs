//! File systems on the block devices of `local` volumes, managed with the node's own tools, as upstream does.
//!
//! Invariant: a device is formatted only if `blkid` can read it and finds no signature of any kind.
#![allow(clippy::disallowed_types, reason = "only mkfs, fsck and a resize run without a timeout")]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use super::{Error, mounts, nfs};
use crate::blocking;
use crate::fs_error::FsError;

/// The exit code of `blkid` when it identifies nothing.
const BLKID_NOTHING: i32 = 2;
/// How much of each end of a device may hold signatures.
const SIGNATURE_BYTES: u64 = 1 << 20;
/// `blkid` reads a few blocks.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);
/// The exit code of `fsck` when errors are left.
const FSCK_UNCORRECTED: i32 = 4;

/// Runs a program to its end, even if the pod is deleted meanwhile: it may be writing the device.
async fn run(program: &str, arguments: &[&str]) -> Result<Output, Error> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().await;
    output.map_err(|source| Error::RunCommand { program: program.to_owned(), source })
}

fn exited(program: &str, arguments: &[&str], output: &Output) -> Error {
    let text = [output.stdout.as_slice(), &output.stderr].concat();
    Error::CommandExited {
        command: format!("{program} {}", arguments.join(" ")),
        status: output.status,
        output: String::from_utf8_lossy(&text).trim().to_owned(),
    }
}

pub(super) async fn run_checked(program: &str, arguments: &[&str]) -> Result<(), Error> {
    let output = run(program, arguments).await?;
    if output.status.success() { Ok(()) } else { Err(exited(program, arguments, &output)) }
}

/// Opens a device and reads both of its ends. They stay in the page cache while it is open.
fn read_ends(device: &Path) -> io::Result<File> {
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    for start in [0, size.saturating_sub(SIGNATURE_BYTES)] {
        file.seek(SeekFrom::Start(start))?;
        (&file).take(SIGNATURE_BYTES).read_to_end(&mut Vec::new())?;
    }
    Ok(file)
}

/// Interprets the output of a successful `blkid`. Of a blank partition, it lists only the partition table's entry.
fn content(listed: &str) -> Option<String> {
    let mut tags = listed.lines().filter(|line| !line.starts_with("DEVNAME=")).peekable();
    if tags.peek().is_some() && tags.all(|tag| tag.starts_with("PART_ENTRY_")) {
        return None;
    }
    Some(listed.lines().find_map(|line| line.strip_prefix("TYPE=")).unwrap_or_default().to_owned())
}

/// The type of the device's file system: `None` if the device is blank, and empty if it holds something else, such as
/// partitions.
async fn probe(device: &str) -> Result<Option<String>, Error> {
    // `blkid` reports a device that it cannot open or read as it does a blank one.
    let path = PathBuf::from(device);
    let _open = blocking::run(move || {
        let file = read_ends(&path).map_err(FsError::prepare(&path))?;
        Ok::<_, Error>(file)
    })
    .await?;
    let arguments = ["-p", "-o", "export", device];
    let timed_out =
        |_| Error::RunCommand { program: "blkid".to_owned(), source: io::ErrorKind::TimedOut.into() };
    let output = tokio::time::timeout(PROBE_TIMEOUT, run("blkid", &arguments)).await.map_err(timed_out)??;
    match output.status.code() {
        Some(0) => Ok(content(&String::from_utf8_lossy(&output.stdout))),
        Some(BLKID_NOTHING) if output.stderr.is_empty() => Ok(None),
        _ => Err(exited("blkid", &arguments, &output)),
    }
}

/// Formats a blank device, or repairs its file system. Returns whether it holds anything but `fs_type`.
async fn prepare(device: &str, fs_type: &str, read_only: bool) -> Result<bool, Error> {
    let found = probe(device).await?;
    let is_other = found.as_ref().is_some_and(|found| found != fs_type);
    let prepared = match (found, read_only) {
        (None, true) => Err(Error::UnformattedReadOnly(device.to_owned())),
        (None, false) => {
            let flags: &[&str] = match fs_type {
                // No blocks are reserved for root.
                "ext3" | "ext4" => &["-F", "-m0"],
                "xfs" => &["-f"],
                _ => &[],
            };
            run_checked(&format!("mkfs.{fs_type}"), &[flags, &[device]].concat()).await
        }
        (Some(found), false) if !found.is_empty() => match run("fsck", &["-a", device]).await {
            Ok(output) if output.status.code() == Some(FSCK_UNCORRECTED) => {
                Err(exited("fsck", &["-a", device], &output))
            }
            // Not every file system has a checker; `mount` refuses one that is unusable.
            _ => Ok(()),
        },
        (Some(_), _) => Ok(()),
    };
    prepared.map(|()| is_other)
}

/// Mounts a device at `at`, unless it is mounted there already. A blank device is formatted first.
pub(super) async fn format_and_mount(
    device: &str,
    fs_type: &str,
    options: &[String],
    at: &Path,
    ending: &CancellationToken,
) -> Result<(), Error> {
    if mounts::is_mount_point(at) {
        return Ok(());
    }
    let is_other = prepare(device, fs_type, options.iter().any(|option| option == "ro")).await?;
    let options: Vec<&str> = ["defaults"].into_iter().chain(options.iter().map(String::as_str)).collect();
    let arguments =
        ["-t", fs_type, "-o", &options.join(","), "--", device, &at.to_string_lossy()].map(str::to_owned);
    nfs::mount_by(nfs::MOUNT, &arguments, at, ending).await.map_err(|error| match error {
        Error::MountExited { .. } if is_other => Error::FileSystemMismatch(Box::new(error)),
        other => other,
    })
}

/// Grows the file system that is mounted at `at` to the size of its device.
pub(super) async fn resize(device: &str, at: &Path) -> Result<(), Error> {
    let at = at.to_string_lossy();
    match probe(device).await?.as_deref() {
        None => Ok(()),
        Some("ext3" | "ext4") => run_checked("resize2fs", &[device]).await,
        Some("xfs") => run_checked("xfs_growfs", &["-d", &at]).await,
        Some("btrfs") => run_checked("btrfs", &["filesystem", "resize", "max", &at]).await,
        Some(other) => Err(Error::ResizeUnsupported { format: other.to_owned(), device: device.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_blank_if_only_its_entry_is_listed() {
        let entry = "DEVNAME=/dev/sdb1\nPART_ENTRY_SCHEME=dos\nPART_ENTRY_TYPE=0x83\n";
        assert_eq!(content(entry), None);
        assert_eq!(content(&format!("{entry}TYPE=xfs\n")).as_deref(), Some("xfs"));
        assert_eq!(content(&format!("{entry}PTTYPE=dos\n")).as_deref(), Some(""));
        // BusyBox's `blkid` always succeeds, and may print nothing.
        assert_eq!(content("").as_deref(), Some(""));
    }

    /// A directory can be opened, but not read.
    #[tokio::test]
    async fn an_unreadable_device_is_not_blank() {
        let tmp = tempfile::tempdir().unwrap();
        assert!(probe(tmp.path().to_str().unwrap()).await.is_err());
    }

    /// The tools accept a file in the place of a device.
    #[tokio::test]
    async fn only_a_blank_writable_device_is_formatted() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("disk");
        let device = path.to_str().unwrap();
        assert!(prepare(device, "ext4", false).await.is_err() && !path.exists());

        let mut disk = vec![0; 4 << 20];
        std::fs::write(&path, &disk).unwrap();
        assert!(matches!(prepare(device, "ext4", true).await, Err(Error::UnformattedReadOnly(_))));
        for fs_type in ["ext4", "ext2"] {
            prepare(device, fs_type, false).await.unwrap();
            assert_eq!(probe(device).await.unwrap().as_deref(), Some("ext4"));
        }

        // A DOS partition table with one partition.
        disk[446..462].copy_from_slice(&[0, 0, 0, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0]);
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        std::fs::write(&path, &disk).unwrap();
        prepare(device, "ext4", false).await.unwrap();
        assert!(std::fs::read(&path).unwrap() == disk);
    }
}
