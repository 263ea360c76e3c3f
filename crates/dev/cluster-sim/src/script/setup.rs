//! The shape of a simulated cluster.

use serde::{Deserialize, Serialize};

use super::Span;

/// The machines and processes of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Setup {
    /// The nodes `n0`, `n1` and so on. Node `i` is in the zone `z(i % 2)`.
    pub nodes: u8,
    /// The CPUs of a node, which has as many GiB of memory.
    pub cpus: u8,
    /// How many API servers, controller managers and schedulers run. With more than one, they elect leaders.
    pub servers: u8,
    /// The longest time that a message takes on a healthy network. The shortest is a millisecond.
    pub latency: Span,
    /// How the components of the control plane exchange objects.
    pub transport: Transport,
    /// The minor version of Kubernetes.
    pub minor: u8,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: 2,
            cpus: 4,
            servers: 1,
            latency: Span::millis(2),
            transport: Transport::Shared,
            minor: 36,
        }
    }
}

/// How objects reach and leave an API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Transport {
    /// In memory, as in `isopod server`.
    Shared,
    /// As JSON, as between standalone components.
    Text,
}
