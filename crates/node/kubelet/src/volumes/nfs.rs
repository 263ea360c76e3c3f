//! `nfs` volumes. As upstream, they are mounted with the node's `mount` command, whose helper from the distribution's
//! NFS client negotiates the protocol with the server.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use std::fs;
use std::path::Path;

use isopod_api::view::core::NFSVolumeSource;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use super::{Error, mounts};
use crate::fs_error::FsError;

pub(super) const MOUNT: &str = "mount";
/// Longer than the two minutes for which `mount.nfs` retries, and than the replay of a large journal.
const MOUNT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// Mounts an NFS export, unless it is mounted already.
///
/// # Errors
/// Upstream's message, with the output of `mount`.
pub(super) async fn mount(
    source: &NFSVolumeSource,
    read_only: bool,
    options: &[String],
    at: &Path,
    ending: &CancellationToken,
) -> Result<(), Error> {
    mount_by(MOUNT, &arguments(source, read_only, options, at), at, ending).await
}

fn arguments(source: &NFSVolumeSource, read_only: bool, options: &[String], at: &Path) -> Vec<String> {
    let mut arguments = vec!["-t".to_owned(), "nfs".to_owned()];
    let all: Vec<&str> =
        read_only.then_some("ro").into_iter().chain(options.iter().map(String::as_str)).collect();
    if !all.is_empty() {
        arguments.extend(["-o".to_owned(), all.join(",")]);
    }
    let is_bare_v6 = source.server().contains(':') && !source.server().starts_with('[');
    let server = if is_bare_v6 { format!("[{}]", source.server()) } else { source.server().to_owned() };
    // `--` keeps the server name from being parsed as an option.
    arguments.extend(["--".to_owned(), format!("{server}:{}", source.path()), at.display().to_string()]);
    arguments
}

/// Runs a mount command, unless something is mounted at `at` already.
pub(super) async fn mount_by(
    program: &str,
    arguments: &[String],
    at: &Path,
    ending: &CancellationToken,
) -> Result<(), Error> {
    if mounts::is_mount_point(at) {
        return Ok(());
    }
    fs::create_dir_all(at).map_err(FsError::create(at))?;
    let running = Command::new(program).args(arguments).kill_on_drop(true).output();
    let command = async { tokio::time::timeout(MOUNT_TIMEOUT, running).await? };
    let output = tokio::select! {
        output = command => output.map_err(|source| Error::RunMount { program: program.to_owned(), source })?,
        () = ending.cancelled() => return Err(Error::PodTerminating),
    };
    if output.status.success() {
        return Ok(());
    }
    Err(Error::MountExited {
        status: output.status,
        program: program.to_owned(),
        arguments: arguments.join(" "),
        output: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;

    fn export(server: &str) -> NFSVolumeSource {
        NFSVolumeSource::default().with(NFSVolumeSource::SERVER, server).with(NFSVolumeSource::PATH, "/srv")
    }

    #[test]
    fn mount_arguments_include_options_and_bracket_ipv6_servers() {
        let check = |server: &str, read_only: bool, options: &[&str]| {
            let options: Vec<String> = options.iter().map(ToString::to_string).collect();
            arguments(&export(server), read_only, &options, Path::new("/at")).join(" ")
        };
        assert_eq!(check("files", false, &[]), "-t nfs -- files:/srv /at");
        assert_eq!(
            check("fd00::1", true, &["nfsvers=4.1"]),
            "-t nfs -o ro,nfsvers=4.1 -- [fd00::1]:/srv /at"
        );
        assert_eq!(check("-o", false, &[]), "-t nfs -- -o:/srv /at");
    }

    /// A shell replaces `mount`, which would need a server and NFS support in the kernel.
    #[tokio::test]
    async fn nfs_mount_is_idempotent_and_failures_include_the_output() {
        let tmp = tempfile::tempdir().unwrap();
        let at = tmp.path().join("at");
        let run = async |script: &str| {
            let mut all = vec!["-c".to_owned(), script.to_owned(), "mount".to_owned()];
            all.extend(arguments(&export("files"), false, &[], &at));
            mount_by("/bin/sh", &all, &at, &CancellationToken::new()).await
        };
        let refused = run("echo no such host >&2; exit 32").await.unwrap_err().to_string();
        assert!(
            refused.contains("exit status: 32") && refused.ends_with("Output: no such host\n"),
            "{refused}"
        );
        run("exec mount -t tmpfs none \"$5\"").await.unwrap();
        let again = run("exit 1").await;
        mounts::unmount_below(&at).unwrap();
        again.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_that_hangs_times_out() {
        let tmp = tempfile::tempdir().unwrap();
        let outcome = mount_by("sleep", &["3600".to_owned()], tmp.path(), &CancellationToken::new()).await;
        let Err(Error::RunMount { source, .. }) = outcome else { panic!("{outcome:?}") };
        assert_eq!(source.kind(), std::io::ErrorKind::TimedOut);
    }
}
