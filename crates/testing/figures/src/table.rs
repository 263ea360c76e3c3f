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

/// A row of the table of headlines, which the README repeats. Of several figures for one row, it has the largest.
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
    PowerLoss,
}

impl Headline {
    /// Every row.
    pub const ALL: [Self; 8] = [
        Self::Startup,
        Self::PodStartup,
        Self::LocalCluster,
        Self::IdleMemory,
        Self::HundredPods,
        Self::CpuRatio,
        Self::MemoryRatio,
        Self::PowerLoss,
    ];

    /// The first cell of the row.
    pub fn label(self) -> &'static str {
        match self {
            Self::Startup => "Time from a first start to a Ready node",
            Self::PodStartup => "Time from a pod's creation to its running container (median)",
            Self::LocalCluster => "Time to start a local cluster of three nodes",
            Self::IdleMemory => "Memory of an idle server",
            Self::HundredPods => "Memory of a server with 100 pods",
            Self::CpuRatio => "CPU time of the API server and the store under load",
            Self::MemoryRatio => "Their memory after that load",
            Self::PowerLoss => "Time for which requests fail when one of five machines loses power",
        }
    }

    /// What follows a ratio, to say which side is better.
    pub fn comparison(self) -> &'static str {
        match self {
            Self::CpuRatio => " less CPU than upstream",
            Self::MemoryRatio => " less memory than upstream",
            _ => "",
        }
    }
}
