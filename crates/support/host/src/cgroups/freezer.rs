//! Freezes and thaws a cgroup through its control file, whose name tells the cgroup version.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// The control file on cgroup v1.
pub const CONTROL_V1: &str = "freezer.state";
/// The control file on cgroup v2.
pub const CONTROL_V2: &str = "cgroup.freeze";

/// Asks for the freeze, and says whether it is complete. Call it until it is: cgroup v1 can miss a process that forks.
pub fn freeze(control: &Path) -> io::Result<bool> {
    if control.ends_with(CONTROL_V2) {
        write(control, "1")?;
        return Ok(fs::read_to_string(control.with_file_name("cgroup.events"))?.contains("frozen 1"));
    }
    write(control, "FROZEN")?;
    Ok(fs::read_to_string(control)?.trim() == "FROZEN")
}

/// Resumes all processes.
pub fn thaw(control: &Path) -> io::Result<()> {
    write(control, if control.ends_with(CONTROL_V2) { "0" } else { "THAWED" })
}

fn write(control: &Path, state: &str) -> io::Result<()> {
    fs::File::options().write(true).open(control)?.write_all(state.as_bytes())
}
