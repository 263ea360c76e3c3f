//! Sets the SELinux attributes of the calling process.

use std::io::Write;

use pathrs::flags::OpenFlags;
use pathrs::procfs::{ProcfsBase, ProcfsHandle};

use crate::error::{Context, Error};

/// Sets the label for this process's next `execve`.
pub(crate) fn label_next_program(label: &str) -> Result<(), Error> {
    write_own_attribute("attr/exec", label).what(|| format!("set the SELinux label {label}"))
}

/// Writes a file of a security module below `/proc/self`. The container may have mounted anything over `/proc`, so only
/// a verified procfs is written to.
pub(crate) fn write_own_attribute(path: &str, value: &str) -> std::io::Result<()> {
    let flags = OpenFlags::O_WRONLY | OpenFlags::O_CLOEXEC;
    let file = ProcfsHandle::new().and_then(|proc| proc.open(ProcfsBase::ProcSelf, path, flags));
    file.map_err(std::io::Error::other)?.write_all(value.as_bytes())
}
