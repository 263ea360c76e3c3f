//! Runs an OCI hook, such as one that a CDI device adds to a container.
//!
//! The caller is a fork of the shim that later forks or executes a program, so the timeout uses no thread.

use isopod_rules::messages::runtime::HOOK_COMMAND;
use std::fs::File;
use std::io::Seek;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use oci_spec::runtime::{ContainerState, Hook, Spec, State};

use super::fork::open_pidfd;

/// The file in a bundle whose poststop hooks are still to run.
pub const POSTSTOP_DUE: &str = "poststop-due";
/// How much of the end of a failed hook's output is reported.
const OUTPUT_BYTES_MAX: u64 = 512;
/// For a hook without a timeout. It ends before the runtime gives the start up, so that the error names the hook.
const DEFAULT_TIMEOUT: Duration = crate::protocol::START_TIMEOUT.saturating_sub(Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("failed to execute {HOOK_COMMAND} {0}: {1}")]
    Execute(PathBuf, std::io::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{HOOK_COMMAND} exited with non-zero exit code: {0}{1}")]
    Failed(i32, String),
    #[error("{HOOK_COMMAND} was killed by a signal")]
    Killed,
    #[error("{HOOK_COMMAND} did not finish within {0:?}{1}")]
    TimedOut(Duration, String),
}

/// Runs the poststop hooks of a container that has ended, once. As the OCI spec says, a failure is only logged.
pub fn run_poststop(id: &str, bundle: &Path) {
    let run_all = || {
        let spec = Spec::load(bundle.join("config.json"))?;
        let mut state = State::default();
        state.set_version(oci_spec::runtime::VERSION.to_owned()).set_id(id.to_owned());
        state.set_status(ContainerState::Stopped).set_bundle(bundle.to_owned());
        state.set_annotations(spec.annotations().clone());
        let hooks = spec.hooks().iter().flat_map(|hooks| hooks.poststop().iter().flatten());
        for error in hooks.filter_map(|hook| run(hook, &state).err()) {
            tracing::warn!(container = id, %error, "failed to run a poststop hook");
        }
        Ok::<_, oci_spec::OciSpecError>(())
    };
    if std::fs::remove_file(bundle.join(POSTSTOP_DUE)).is_ok()
        && let Err(error) = run_all()
    {
        tracing::warn!(container = id, %error, "failed to read the poststop hooks");
    }
}

/// Runs `hook` with the container's `state` on its standard input, and waits for it.
pub(super) fn run(hook: &Hook, state: &State) -> Result<(), HookError> {
    let mut command = Command::new(hook.path());
    if let Some((name, arguments)) = hook.args().as_deref().and_then(<[_]>::split_first) {
        command.arg0(name).args(arguments);
    }
    // A startContainer hook without an environment keeps that of the caller, which is the container's.
    if hook.env().is_some() || *state.status() != ContainerState::Created {
        let variables = hook.env().iter().flatten().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
        command.env_clear().envs(variables);
    }
    // Files, since a pipe would raise SIGPIPE here if the hook does not read it, and block the hook if it is full.
    let file = || memfd_create("hook", MFdFlags::MFD_CLOEXEC).map(File::from).map_err(std::io::Error::from);
    let (mut input, output) = (file()?, file()?);
    serde_json::to_writer(&input, state).map_err(std::io::Error::from)?;
    input.rewind()?;
    command.stdin(input).stdout(output.try_clone()?).stderr(output.try_clone()?);
    let spawned = command.process_group(0).spawn();
    let mut child = spawned.map_err(|error| HookError::Execute(hook.path().clone(), error))?;
    let timeout = hook
        .timeout()
        .and_then(|seconds| seconds.try_into().ok())
        .map_or(DEFAULT_TIMEOUT, Duration::from_secs);
    let has_ended = ends_within(&child, timeout);
    if !matches!(has_ended, Ok(true)) {
        // The hook may have left its process group.
        let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
        child.kill()?;
    }
    let status = child.wait()?;
    if !has_ended? {
        return Err(HookError::TimedOut(timeout, end_of(&output)?));
    }
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(HookError::Failed(code, end_of(&output)?)),
        None => Err(HookError::Killed),
    }
}

/// The end of a hook's output, as the end of a message.
fn end_of(output: &File) -> std::io::Result<String> {
    let length = output.metadata()?.len();
    let mut end = vec![0; length.min(OUTPUT_BYTES_MAX) as usize];
    output.read_exact_at(&mut end, length.saturating_sub(OUTPUT_BYTES_MAX))?;
    Ok(if end.is_empty() { String::new() } else { format!(": {}", String::from_utf8_lossy(&end).trim()) })
}

fn ends_within(child: &Child, timeout: Duration) -> std::io::Result<bool> {
    let process = open_pidfd(child.id().cast_signed())?;
    let begin = Instant::now();
    loop {
        let left = PollTimeout::try_from(timeout.saturating_sub(begin.elapsed())).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], left) {
            Ok(ready) => return Ok(ready > 0),
            Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn run_script(script: &str, status: &str, mut hook: Value) -> Result<(), String> {
        hook["path"] = "/bin/sh".into();
        hook["args"] = json!(["name", "-c", script]);
        let state = serde_json::from_value(json!({"id": "main", "status": status})).unwrap();
        run(&serde_json::from_value(hook).unwrap(), &state).map_err(|error| error.to_string())
    }

    #[test]
    fn a_hook_gets_its_name_its_variables_and_the_state() {
        let script =
            r#"read -r state; case "$0 $A $state" in 'name b=c {'*'"id":"main"'*) ;; *) exit 1 ;; esac"#;
        assert_eq!(run_script(script, "creating", json!({"env": ["A=b=c"], "timeout": 600})), Ok(()));
    }

    #[test]
    fn poststop_hooks_run_once_and_despite_a_failure() {
        let bundle = tempfile::tempdir().unwrap();
        let hook = |script: &str| json!({"path": "/bin/sh", "args": ["sh", "-c", script, bundle.path()]});
        let hooks = [hook("exit 1"), hook(r#"read -r state; echo "$state" >> "$0/log""#)];
        let spec = json!({"ociVersion": "1.0.2", "hooks": {"poststop": hooks}});
        std::fs::write(bundle.path().join("config.json"), spec.to_string()).unwrap();
        std::fs::write(bundle.path().join(POSTSTOP_DUE), "").unwrap();
        (0..2).for_each(|_| run_poststop("main", bundle.path()));
        let state: Value =
            serde_json::from_slice(&std::fs::read(bundle.path().join("log")).unwrap()).unwrap();
        assert_eq!((&state["id"], &state["status"]), (&json!("main"), &json!("stopped")));
    }

    #[test]
    fn only_a_start_container_hook_without_variables_inherits_the_environment() {
        let inherits = |status, hook| run_script("test -n \"$CARGO_MANIFEST_DIR\"", status, hook).is_ok();
        assert!(inherits("created", json!({})));
        assert!(!inherits("created", json!({"env": []})));
        assert!(!inherits("creating", json!({})));
    }

    #[test]
    fn a_timeout_ends_the_children_of_a_hook_and_reports_its_output() {
        let lock = tempfile::NamedTempFile::new().unwrap();
        let script = format!(
            "/usr/bin/flock {} /bin/sh -c 'echo waiting; /bin/sleep 3600'; true",
            lock.path().display()
        );
        let error = run_script(&script, "creating", json!({"timeout": 3})).unwrap_err();
        assert_eq!(error, "hook command did not finish within 3s: waiting");
        assert!(
            Command::new("flock")
                .args(["--timeout", "60"])
                .arg(lock.path())
                .arg("true")
                .status()
                .unwrap()
                .success()
        );
    }

    #[test]
    fn a_hook_that_fails_is_killed_or_times_out_is_an_error() {
        let error = |script, hook| run_script(script, "creating", hook).unwrap_err();
        assert_eq!(error("exit 3", json!({})), "hook command exited with non-zero exit code: 3");
        assert!(error("echo no driver >&2; exit 3", json!({})).ends_with("exit code: 3: no driver"));
        assert_eq!(error("kill -9 $$", json!({})), "hook command was killed by a signal");
        assert_eq!(
            error("exec /bin/sleep 600", json!({"timeout": 1})),
            "hook command did not finish within 1s"
        );
    }
}
