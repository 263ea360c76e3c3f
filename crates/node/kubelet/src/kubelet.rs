//! The context of the pod workers. Other subsystems have smaller ones, which [`crate::start`] builds.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{ConfigMap, Node, Pod, Secret, Service};
use isopod_client::{Client, Clock, Informer};
use isopod_component_server::traces::Tracer;
use isopod_cri::RuntimeService;
use isopod_kubelet_core::cgroup::Limits;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::events::Events;
use crate::logs::kept::KeptLogs;
use crate::logs::retired::RetiredLogs;
use crate::node::conditions::Conditions;
use crate::node::devices;
use crate::node::placement::Placement;
use crate::objects::Objects;
use crate::pods::{Pods, mirror, orphans};
use crate::tokens::Tokens;
use crate::{container_config, hooks, images, observe, probes, sandbox_config, volumes};

/// Everything that running a pod takes.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Kubelet {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    /// Name and version of the runtime.
    pub(crate) runtime_version: Arc<(String, String)>,
    pub(crate) id_prefix: String,
    pub(crate) events: Events,
    pub(crate) tracer: Tracer,
    pub(crate) pods: Arc<Pods>,
    pub(crate) config_maps: Arc<Objects<ConfigMap>>,
    pub(crate) secrets: Arc<Objects<Secret>>,
    pub(crate) services: Informer<Service>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) images: Arc<images::Context>,
    pub(crate) volumes: Arc<volumes::Context>,
    pub(crate) devices: Arc<devices::Context>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) kept_logs: Arc<KeptLogs>,
    pub(crate) retired_logs: Arc<RetiredLogs>,
    /// The Node as last written or seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) conditions: Arc<Conditions>,
    pub(crate) containers: container_config::Context,
    pub(crate) sandboxes: sandbox_config::Context,
    pub(crate) hooks: hooks::Context,
    pub(crate) probes: Arc<probes::Context>,
    pub(crate) observation: observe::Context,
    pub(crate) mirrors: Arc<mirror::Context>,
    pub(crate) orphans: Arc<orphans::Context>,
    pub(crate) shutdown: CancellationToken,
}

impl Kubelet {
    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    pub(crate) fn node(&self) -> Arc<Node> {
        self.node.borrow().clone()
    }

    /// Changes the limits of a pod's cgroup. A pod with exclusive CPUs stays without a CFS quota.
    pub(crate) fn resize_cgroup(&self, pod: &Pod, limits: &Limits) -> std::io::Result<()> {
        let own_cpus = self.placement.has_own_cpus(pod.uid());
        self.cgroups.resize(pod, limits, own_cpus)
    }

    /// Publishes an event about a pod, or about one of its containers.
    pub(crate) fn event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        warning: bool,
        reason: &str,
        text: String,
    ) {
        self.events.pod(pod, container, warning, reason, text);
    }
}
