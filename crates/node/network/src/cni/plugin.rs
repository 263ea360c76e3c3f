//! Executes one CNI plugin, which reads its configuration and prints a result or an error.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use super::list::Command;
use crate::Error;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Timeout for one plugin. The kubelet gives up on a sandbox after four minutes, and a chain has several plugins.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of a plugin's error output that is reported.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// The `CNI_*` environment variables of a plugin, other than the command.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attachment<'a> {
    pub(crate) sandbox: &'a str,
    pub(crate) netns: &'a str,
    pub(crate) link: &'a str,
    pub(crate) arguments: String,
}

/// Runs the plugin `program` from the first of `directories` that has it. Returns `None` if it printed nothing.
pub(crate) async fn run(
    directories: &[PathBuf],
    program: &str,
    command: Command,
    attachment: &Attachment<'_>,
    input: &Value,
) -> Result<Option<Value>, Error> {
    let failed = |text: String| Error::Plugin { program: program.to_owned(), command: command.word(), text };
    let Some(path) = directories.iter().map(|dir| dir.join(program)).find(|path| path.is_file()) else {
        let places: Vec<_> = directories.iter().map(|dir| dir.display().to_string()).collect();
        return Err(Error::NoPlugin(program.to_owned(), places.join(", ")));
    };
    // The plugin runs its IPAM plugin itself.
    let ipam = input["ipam"]["type"].as_str();
    let ipam = ipam.and_then(|ipam| directories.iter().map(|dir| dir.join(ipam)).find(|path| path.is_file()));
    for binary in std::iter::once(&path).chain(&ipam) {
        isopod_files::trusted::check_entry(binary).map_err(|error| failed(error.to_string()))?;
    }
    let output = output(&path, directories, command, attachment, input)
        .await
        .map_err(|error| failed(error.to_string()))?;
    let answer: Option<Value> = serde_json::from_slice(&output.stdout).ok();
    if output.status.success() {
        return Ok(answer);
    }
    let text_field =
        |key: &str| answer.as_ref().and_then(|answer| answer[key].as_str()).filter(|text| !text.is_empty());
    let mut text = match (text_field("msg"), text_field("details")) {
        (Some(text), Some(details)) => format!("{text}: {details}"),
        (Some(text), None) | (None, Some(text)) => text.to_owned(),
        (None, None) => {
            let printed = [output.stdout, output.stderr].concat();
            format!("{}: {}", output.status, String::from_utf8_lossy(&printed).trim())
        }
    };
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    Err(failed(text))
}

async fn output(
    path: &Path,
    directories: &[PathBuf],
    command: Command,
    attachment: &Attachment<'_>,
    input: &Value,
) -> std::io::Result<std::process::Output> {
    let search = std::env::join_paths(directories).map_err(std::io::Error::other)?;
    let mut process = tokio::process::Command::new(path);
    process.env("CNI_COMMAND", command.word()).env("CNI_PATH", search);
    for (name, value) in [
        ("CNI_CONTAINERID", attachment.sandbox),
        ("CNI_NETNS", attachment.netns),
        ("CNI_IFNAME", attachment.link),
        ("CNI_ARGS", &attachment.arguments),
    ] {
        // For a pod all are set, as by libcni, although CNI_NETNS may be empty.
        if !attachment.sandbox.is_empty() {
            process.env(name, value);
        }
    }
    process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = process.process_group(0).spawn()?;
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let feed = async move {
        // If the process has already failed, its exit code reports that.
        let _ = stdin.write_all(input.to_string().as_bytes()).await;
    };
    let both = async { tokio::join!(feed, child.wait_with_output()).1 };
    tokio::time::timeout(TIMEOUT, both).await.unwrap_or_else(|_| {
        tracing::warn!(plugin = %path.display(), command = command.word(), "CNI plugin timed out");
        // With its children, such as an IPAM plugin that holds a lock.
        let _ = group.map(|group| killpg(group, Signal::SIGKILL));
        Err(std::io::Error::other(format!("no answer in {} s", TIMEOUT.as_secs())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_plugin_or_its_ipam_plugin_that_other_users_can_write_is_not_run() {
        let directory = tempfile::tempdir().unwrap();
        for (name, mode) in [("good", 0o755), ("open", 0o777)] {
            let path = directory.path().join(name);
            std::fs::write(&path, "#!/bin/sh\n").unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        }
        let directories = [directory.path().to_owned()];
        for (program, ipam) in [("open", "good"), ("good", "open")] {
            let input = serde_json::json!({"ipam": {"type": ipam}});
            let error =
                run(&directories, program, Command::Add, &Attachment::default(), &input).await.unwrap_err();
            assert!(error.to_string().contains("open has mode 0777"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_plugin_that_does_not_answer_is_killed_with_its_children() {
        let (directories, input) = (["/bin".into()], serde_json::json!({}));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stuck");
        let pid_file = directory.path().join("child");
        std::fs::write(&path, format!("#!/bin/sh\nsleep 600 &\necho $! > {}\nwait\n", pid_file.display()))
            .unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let child = async {
            loop {
                if let Some(pid) = std::fs::read_to_string(&pid_file).unwrap_or_default().strip_suffix('\n') {
                    tokio::time::pause();
                    return pid.to_owned();
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let attachment = Attachment::default();
        let (error, child) =
            tokio::join!(output(&path, &directories, Command::Add, &attachment, &input), child);
        assert_eq!(error.unwrap_err().to_string(), "no answer in 60 s");
        tokio::time::resume();
        let ended = async {
            while std::fs::read(format!("/proc/{child}/cmdline")).is_ok_and(|line| !line.is_empty()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    }
}
