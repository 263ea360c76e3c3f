//! Runs an OCI hook, such as one that a CDI device adds to a container.
//!
//! The caller is a fork of the shim that later forks or executes a program, so the timeout uses no thread.

use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use oci_spec::runtime::{ContainerState, Hook, State};

use super::fork::open_pidfd;

#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("failed to execute hook command: {0}")]
    Execute(#[from] std::io::Error),
    #[error("hook command exited with non-zero exit code: {0}")]
    Failed(i32),
    #[error("hook command was killed by a signal")]
    Killed,
    #[error("hook command did not finish within {0:?}")]
    TimedOut(Duration),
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
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let finished = send_state(&mut child, state).and_then(|()| await_exit(&child, hook.timeout()));
    if finished.is_err() {
        child.kill()?;
    }
    let status = child.wait()?;
    finished?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(HookError::Failed(code)),
        None => Err(HookError::Killed),
    }
}

fn send_state(child: &mut Child, state: &State) -> Result<(), HookError> {
    let state = serde_json::to_vec(state).map_err(std::io::Error::from)?;
    match child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(&state)) {
        // A hook need not read its input.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        sent => Ok(sent?),
    }
}

/// Returns at once if the hook has no timeout.
fn await_exit(child: &Child, timeout_seconds: Option<i64>) -> Result<(), HookError> {
    let Some(timeout) = timeout_seconds.and_then(|seconds| seconds.try_into().ok()).map(Duration::from_secs)
    else {
        return Ok(());
    };
    let process = open_pidfd(child.id().cast_signed()).map_err(std::io::Error::from)?;
    let begin = Instant::now();
    loop {
        let left = PollTimeout::try_from(timeout.saturating_sub(begin.elapsed())).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], left) {
            Ok(0) => return Err(HookError::TimedOut(timeout)),
            Ok(_) => return Ok(()),
            Err(nix::Error::EINTR) => {}
            Err(error) => return Err(std::io::Error::from(error).into()),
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
    fn only_a_start_container_hook_without_variables_inherits_the_environment() {
        let inherits = |status, hook| run_script("test -n \"$CARGO_MANIFEST_DIR\"", status, hook).is_ok();
        assert!(inherits("created", json!({})));
        assert!(!inherits("created", json!({"env": []})));
        assert!(!inherits("creating", json!({})));
    }

    #[test]
    fn a_hook_that_fails_is_killed_or_times_out_is_an_error() {
        let error = |script, hook| run_script(script, "creating", hook).unwrap_err();
        assert_eq!(error("exit 3", json!({})), "hook command exited with non-zero exit code: 3");
        assert_eq!(error("kill -9 $$", json!({})), "hook command was killed by a signal");
        assert_eq!(
            error("exec /bin/sleep 600", json!({"timeout": 1})),
            "hook command did not finish within 1s"
        );
    }
}
