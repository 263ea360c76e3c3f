//! What the HTTPS server's handlers depend on.

use std::sync::Arc;

use isopod_client::{Client, Clock};
use isopod_component_server::traces::Tracer;
use isopod_cri::RuntimeService;
use isopod_streaming::{OpenStreams, StreamingServer};
use tokio_util::sync::CancellationToken;

use crate::cgroups::{Cgroups, Gauges};
use crate::config::Config;
use crate::csi;
use crate::images;
use crate::logs::kept::KeptLogs;
use crate::node::devices;
use crate::pods::Pods;
use crate::usage_history::History;
use crate::volume_transfer;
use crate::volumes;
use crate::volumes::stats::UsageCache;

/// The dependencies of the server.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tracer: Tracer,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) runtime_version: Arc<(String, String)>,
    pub(crate) streaming: Option<StreamingServer>,
    pub(crate) open_streams: OpenStreams,
    pub(crate) pods: Arc<Pods>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) stats: Arc<StatsContext>,
    pub(crate) node_usage: parking_lot::Mutex<History>,
    pub(crate) kept_logs: Arc<KeptLogs>,
    pub(crate) transfer: Arc<volume_transfer::Context>,
    pub(crate) shutdown: CancellationToken,
}

/// The sources of the stats and metrics endpoints.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct StatsContext {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) runtime_version: Arc<(String, String)>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) gauges: Arc<Gauges>,
    pub(crate) images: Arc<images::Context>,
    pub(crate) csi: Arc<csi::Context>,
    pub(crate) devices: Arc<devices::Context>,
    pub(crate) volumes: Arc<volumes::Context>,
    pub(crate) volume_stats: UsageCache,
}
