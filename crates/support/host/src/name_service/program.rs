//! Runs a lookup program of the host with a deadline, since a module may wait for a directory server.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// Twice the time after which Avahi gives up on a name.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(10);
/// Far more than the addresses of any name.
const OUTPUT_BYTES_MAX: usize = 1 << 16;

/// What the program prints. It prints nothing for an unknown key, so its exit status adds nothing.
pub(crate) fn output(program: &str, arguments: &[&str]) -> io::Result<String> {
    output_within(program, arguments, TIME_MAX)
}

fn output_within(program: &str, arguments: &[&str], time_max: Duration) -> io::Result<String> {
    let mut command = Command::new(program);
    // systemd's modules would take the service manager's socket for theirs to report to.
    command.args(arguments).env_remove("NOTIFY_SOCKET");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let read = child.stdout.take().map(|stdout| read_until(stdout, Instant::now() + time_max));
    // It has usually exited, and the init of a container may have reaped it.
    if matches!(child.try_wait(), Ok(None)) {
        let _ = child.kill().and_then(|()| child.wait());
    }
    Ok(String::from_utf8_lossy(&read.transpose()?.unwrap_or_default()).into_owned())
}

fn read_until(mut stdout: ChildStdout, deadline: Instant) -> io::Result<Vec<u8>> {
    let (mut output, mut buffer) = (Vec::new(), [0; 4096]);
    while output.len() < OUTPUT_BYTES_MAX {
        let left = PollTimeout::try_from(deadline.saturating_duration_since(Instant::now()));
        match poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)], left.unwrap_or(PollTimeout::MAX)) {
            Ok(0) => return Err(ErrorKind::TimedOut.into()),
            Err(nix::Error::EINTR) => continue,
            polled => polled?,
        };
        match stdout.read(&mut buffer)? {
            0 => break,
            length => output.extend(&buffer[..length]),
        }
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_or_prints_without_end_is_stopped() {
        assert_eq!(output("echo", &["a"]).unwrap(), "a\n");
        let hung = output_within("sleep", &["3600"], Duration::from_millis(10));
        assert_eq!(hung.unwrap_err().kind(), ErrorKind::TimedOut);
        assert!(output("yes", &[]).unwrap().len() < 2 * OUTPUT_BYTES_MAX);
    }
}
