//! The tables of docs/performance.md, and the rows of the README's table.

use crate::Row;
use serde::{Deserialize, Serialize};

/// A table of the page, which marks it as `<!-- figures: Node -->`. A run replaces a table whole, so each holds what one
/// argument of one benchmark measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the page describes each table")]
pub enum Table {
    Node,
    NodeWithCrds,
    Small,
    Releases,
    Push,
    Burst,
    Dense,
    Pulls,
    Streams,
    Sleep,
    Failover,
    FailoverRepair,
    Why,
    Requests,
    Metrics,
    LargeCluster,
    LoadBesideUpstream,
    Bind,
    ExternalEtcd,
    Overload,
    LocalStart,
    LocalCopy,
    LocalIdle,
    Envtest,
    Backup,
    BackupPauses,
    ApiServer,
    ApiServerTotals,
    Store,
    StoreOfThree,
    StoreResources,
    StoreRecovery,
    Services,
    Forwarding,
    Dns,
    Idle,
    Ingress,
    Ingresses,
    Crds,
    Webhooks,
    CelRules,
    NetworkPolicies,
    Decisions,
    Scheduler,
}

impl Table {
    /// Begins a row of this table.
    pub fn row(self, label: impl Into<String>) -> Row {
        Row { table: self, label: label.into(), figures: Vec::new() }
    }
}

/// A row of the table of headlines, which the README repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "`label` describes each row")]
pub enum Headline {
    Startup,
    PodStartup,
    LocalCluster,
    IdleMemory,
    HundredPods,
    CpuRatio,
    MemoryRatio,
}

impl Headline {
    /// Every row.
    pub const ALL: [Self; 7] = [
        Self::Startup,
        Self::PodStartup,
        Self::LocalCluster,
        Self::IdleMemory,
        Self::HundredPods,
        Self::CpuRatio,
        Self::MemoryRatio,
    ];

    /// The first cell of the row.
    pub fn label(self) -> &'static str {
        match self {
            Self::Startup => "Startup to node Ready, with an empty data directory",
            Self::PodStartup => "Pod startup latency, from creation to running container (median)",
            Self::LocalCluster => "Startup of a local cluster of three nodes",
            Self::IdleMemory => "Idle memory of the whole server",
            Self::HundredPods => "Memory of the server and the shims with 100 pods",
            Self::CpuRatio => "CPU time of upstream's API server and etcd, relative to isopod's",
            Self::MemoryRatio => "Memory of upstream's API server and etcd, relative to isopod's",
        }
    }
}
