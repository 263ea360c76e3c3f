//! What scrapes remember about a pod, because finding it out may take longer than a scrape can wait.

use std::collections::BTreeMap;

use jiff::Timestamp;

/// What is known about one pod.
#[derive(Debug, Default)]
pub(crate) struct Scraped {
    /// The ID of a sandbox, and a process in its network namespace if the runtime names one.
    pub(crate) sandbox: Option<(String, Option<u32>)>,
    /// When each running container's writable layer was measured, and the result, by container ID.
    pub(crate) layers: BTreeMap<String, (Timestamp, Option<WritableLayer>)>,
    /// The processes of each running container, by its ID.
    pub(crate) processes: BTreeMap<String, Processes>,
}

/// The processes of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Processes {
    pub(crate) count: u64,
    /// `None` if there are too many to count.
    pub(crate) descriptors: Option<Descriptors>,
    /// The soft limit of the first process; -1 if it has none.
    pub(crate) open_files_max: Option<i64>,
}

/// The open file descriptors of some processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Descriptors {
    pub(crate) all: u64,
    pub(crate) sockets: u64,
}

/// The size of a container's writable layer.
#[derive(Clone, Debug)]
pub(crate) struct WritableLayer {
    /// `MAJOR:MINOR` of its file system.
    pub(crate) device: String,
    pub(crate) used_bytes: u64,
    /// The size of that file system.
    pub(crate) capacity_bytes: u64,
}
