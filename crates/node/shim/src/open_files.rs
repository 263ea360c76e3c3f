//! The limit on open files (`RLIMIT_NOFILE`) of the process and of its containers.
//!
//! A server needs far more than the usual soft limit of 1,024. Containers keep the limit that the server was started
//! with, as the children of Go programs do: `select` fails on larger descriptors, and some programs allocate memory for
//! every possible one.

use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

/// The kernel's default maximum (`fs.nr_open`), and the limit of the systemd units.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// The limit before [`raise`]. It is global, as the limit itself is.
static INHERITED: OnceLock<FileLimit> = OnceLock::new();

/// A soft and a hard limit on open files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileLimit {
    soft: u64,
    hard: u64,
}

impl FileLimit {
    /// Sets the limit of this process.
    pub fn set(self) -> nix::Result<()> {
        setrlimit(Resource::RLIMIT_NOFILE, self.soft, self.hard)
    }

    /// Higher limits to try, the highest first. Raising the hard limit needs `CAP_SYS_RESOURCE`.
    fn higher(self) -> impl Iterator<Item = Self> {
        let softs = [OPEN_FILES_MAX, self.hard.min(OPEN_FILES_MAX)].into_iter();
        softs.filter(move |soft| *soft > self.soft).map(move |soft| Self { soft, hard: self.hard.max(soft) })
    }
}

/// Raises the limit of this process to 1,048,576, or as far as it may. Containers do not inherit the raised limit.
pub fn raise() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let inherited = INHERITED.get_or_init(|| FileLimit { soft, hard });
    let raised = inherited.higher().find(|limit| limit.set().is_ok());
    tracing::debug!(from = soft, to = raised.map_or(soft, |limit| limit.soft), "set the open file limit");
}

/// Undoes [`raise`], so that a server that replaces this process passes the original limit on to its containers.
pub fn restore() {
    if let Some(Err(error)) = inherited().map(FileLimit::set) {
        tracing::warn!(%error, "failed to restore the open file limit");
    }
}

/// The limit that this process was started with, if [`raise`] was called.
pub fn inherited() -> Option<FileLimit> {
    INHERITED.get().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_file_limit_is_never_lowered() {
        let higher = |soft, hard| {
            FileLimit { soft, hard }.higher().map(|limit| (limit.soft, limit.hard)).collect::<Vec<_>>()
        };
        assert_eq!(higher(1024, 4096), [(1 << 20, 1 << 20), (4096, 4096)]);
        assert_eq!(higher(1024, 1 << 30)[0], (1 << 20, 1 << 30));
        assert!(higher(1 << 20, 1 << 20).is_empty() && higher(1 << 30, 1 << 30).is_empty());
    }
}
