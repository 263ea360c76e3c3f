//! What scrapes remember about a pod, because the runtime takes too long to tell it each time.

use std::collections::BTreeMap;

use jiff::Timestamp;

/// The runtime's answers about one pod.
#[derive(Debug, Default)]
pub(crate) struct Scraped {
    /// The ID of a sandbox, and a process in its network namespace if the runtime names one.
    pub(crate) sandbox: Option<(String, Option<u32>)>,
    /// When each running container's writable layer was measured, and the result, by container ID.
    pub(crate) layers: BTreeMap<String, (Timestamp, Option<WritableLayer>)>,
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
