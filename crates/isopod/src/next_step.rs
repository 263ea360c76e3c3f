//! Completes errors whose remedy the code that fails cannot know, and tells `isopod status` why nothing runs.

use crate::agent::command::AgentArgs;
use crate::flags::{ServerArgs, config_file};
use anyhow::{Error, Result, anyhow};
use isopod_backup::backup::Partial;
use isopod_cli::flags::ParsedFlags;
use isopod_cli::output::format_error;
use isopod_installation::default_file::DefaultFile;
use isopod_installation::process::Process;
use isopod_installation::role::Role;
use isopod_installation::runs;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

/// `EX_CONFIG`, after which systemd does not restart the service.
const NO_RESTART: u8 = 78;

/// The status with which the process exits after an error.
pub(crate) fn exit_code(error: &Error) -> u8 {
    if error.is::<Partial>() {
        Partial::EXIT_CODE
    } else if error
        .chain()
        .any(|cause| matches!(cause.downcast_ref(), Some(isopod_membership::Error::Removed)))
    {
        NO_RESTART
    } else {
        1
    }
}

fn has_kind(error: &Error, kind: ErrorKind) -> bool {
    error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>()).any(|cause| cause.kind() == kind)
}

/// What to append to the message of an error.
pub(crate) fn after(error: &Error) -> &'static str {
    let is_of_api = error.chain().any(|cause| cause.is::<kube::Error>());
    if has_kind(error, ErrorKind::AddrInUse) {
        "; stop the program that uses the port (`ss -ltunp` names it), or choose another port"
    } else if is_of_api && has_kind(error, ErrorKind::ConnectionRefused) {
        "; no API server runs there: see `isopod status` on its machine, or `isopod cluster list` for a local cluster"
    } else {
        ""
    }
}

/// Adds to the result of `isopod status` what keeps the server or agent from starting.
pub(crate) fn explain_status(data_dir: &Path, status: Result<()>) -> Result<()> {
    // The file is read again, since a first start that fails on it leaves no record.
    let fault = default_file_fault(data_dir).map(|fault| format_error(&fault));
    if Process::of(data_dir).is_some() {
        fault.inspect(|fault| eprintln!("warning: the next start will fail: {fault}"));
        return status;
    }
    let Err(error) = status else { return status };
    let cause = match (fault, runs::last_failure(data_dir)) {
        (Some(fault), _) => format!("fix this first: {fault}"),
        (None, Some(failure)) => format!("its last run failed at {}: {}", failure.at, failure.message),
        (None, None) => return Err(isopod_local_commands::status::point_to_local_clusters(data_dir, error)),
    };
    Err(anyhow!("{}\n{cause}", format_error(&error)))
}

/// The error in `/etc/isopod.yaml` or its drop-ins, if they apply to the data directory and this user may read them.
fn default_file_fault(data_dir: &Path) -> Option<Error> {
    if DefaultFile::default().data_dir() != data_dir {
        return None;
    }
    let no_flags = Vec::<OsString>::new;
    let fault = match Role::of(data_dir) {
        Ok(Role::Agent(_)) => {
            config_file::merge_agent(ParsedFlags::<AgentArgs>::parse(no_flags()).ok()?, &mut Vec::new()).err()
        }
        _ => {
            config_file::merge(config_file::with_default(ParsedFlags::<ServerArgs>::parse(no_flags()).ok()?))
                .err()
        }
    };
    fault.filter(|fault| !has_kind(fault, ErrorKind::PermissionDenied))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_and_a_stopped_api_server_get_a_next_step() {
        let failed = std::io::Error::from;
        assert!(after(&Error::new(failed(ErrorKind::AddrInUse)).context("listen")).contains("`ss -ltunp`"));
        let refused = kube::Error::Service(failed(ErrorKind::ConnectionRefused).into());
        assert!(after(&Error::new(refused).context("list users")).contains("`isopod status`"));
        // Such as from a registry or a bucket.
        assert_eq!(after(&Error::new(failed(ErrorKind::ConnectionRefused))), "");
    }

    #[test]
    fn status_shows_why_the_last_run_failed_until_the_next_one_begins() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let data_dir = directory.path();
        let status = || explain_status(data_dir, Err(anyhow!("stopped"))).expect_err("stopped").to_string();
        drop(runs::Run::begin(data_dir, "commit")?);
        runs::record_failure(data_dir, "cannot listen\non 6443");
        assert!(status().starts_with("stopped\nits last run failed at 2"), "{}", status());
        assert!(status().ends_with("Z: cannot listen on 6443"), "{}", status());
        assert_eq!(runs::crashes(data_dir, jiff::Timestamp::MAX), []);
        drop(runs::Run::begin(data_dir, "commit")?);
        assert_eq!(status(), "stopped");
        Ok(())
    }

    #[test]
    fn only_a_removed_server_exits_with_the_status_that_prevents_a_restart() {
        let code = exit_code(&Error::new(isopod_membership::Error::Removed).context("start"));
        let unit = include_str!("../../../packaging/isopod.service");
        assert!(unit.contains(&format!("\nRestartPreventExitStatus={code}\n")));
        assert_eq!(exit_code(&anyhow!("other")), 1);
    }
}
