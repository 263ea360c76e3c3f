//! Gives each subsystem the handles that it uses. No state is copied.

use std::sync::Arc;

use isopod_streaming::StreamingServer;

use crate::cgroups::Gauges;
use crate::kubelet::Kubelet;
use crate::logs::rotate;
use crate::node::{self, lease};
use crate::pods::{source, worker};
use crate::volumes::stats::UsageCache;
use crate::{eviction, runtime_events, server, shutdown, volume_transfer};

pub(super) fn node(k: &Kubelet) -> Arc<node::context::Context> {
    Arc::new(node::context::Context {
        config: k.config.clone(),
        client: k.client.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        runtime_version: k.runtime_version.clone(),
        images: k.images.clone(),
        csi: k.volumes.csi.clone(),
        devices: k.devices.clone(),
        events: k.events.clone(),
        node: k.node.clone(),
        conditions: k.conditions.clone(),
    })
}

pub(super) fn lease(k: &Kubelet) -> Arc<lease::Context> {
    Arc::new(lease::Context {
        config: k.config.clone(),
        client: k.client.clone(),
        clock: k.clock.clone(),
        node: k.node.clone(),
        conditions: k.conditions.clone(),
    })
}

pub(super) fn sources(k: &Arc<Kubelet>) -> Arc<source::Context> {
    let workers = k.clone();
    Arc::new(source::Context {
        config: k.config.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        pods: k.pods.clone(),
        events: k.events.clone(),
        mirrors: k.mirrors.clone(),
        apply: Box::new(move |pod, is_static| worker::apply(&workers, pod, is_static)),
    })
}

pub(super) fn runtime_events(k: &Kubelet) -> Arc<runtime_events::Context> {
    Arc::new(runtime_events::Context {
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        pods: k.pods.clone(),
        orphans: k.orphans.clone(),
    })
}

pub(super) fn eviction(k: &Kubelet) -> Arc<eviction::Context> {
    Arc::new(eviction::Context {
        config: k.config.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        images: k.images.clone(),
        kept_logs: k.kept_logs.clone(),
        cgroups: k.cgroups.clone(),
        events: k.events.clone(),
        pods: k.pods.clone(),
        conditions: k.conditions.clone(),
    })
}

pub(super) fn shutdown(k: &Kubelet) -> Arc<shutdown::Context> {
    Arc::new(shutdown::Context {
        config: k.config.clone(),
        clock: k.clock.clone(),
        pods: k.pods.clone(),
        events: k.events.clone(),
        conditions: k.conditions.clone(),
    })
}

pub(super) fn log_rotation(k: &Kubelet) -> Arc<rotate::Context> {
    Arc::new(rotate::Context {
        config: k.config.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        pods: k.pods.clone(),
    })
}

pub(super) fn server(
    k: &Kubelet,
    streaming: Option<StreamingServer>,
    gauges: Arc<Gauges>,
) -> Arc<server::Context> {
    Arc::new(server::Context {
        config: k.config.clone(),
        client: k.client.clone(),
        clock: k.clock.clone(),
        tracer: k.tracer.clone(),
        runtime: k.runtime.clone(),
        runtime_version: k.runtime_version.clone(),
        streaming,
        open_streams: Default::default(),
        pods: k.pods.clone(),
        cgroups: k.cgroups.clone(),
        stats: stats(k, gauges),
        transfer: transfer(k),
        kept_logs: k.kept_logs.clone(),
        node_usage: Default::default(),
        shutdown: k.shutdown.clone(),
    })
}

fn stats(k: &Kubelet, gauges: Arc<Gauges>) -> Arc<server::StatsContext> {
    Arc::new(server::StatsContext {
        config: k.config.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        runtime_version: k.runtime_version.clone(),
        pods: k.pods.clone(),
        cgroups: k.cgroups.clone(),
        gauges,
        images: k.images.clone(),
        csi: k.volumes.csi.clone(),
        devices: k.devices.clone(),
        volumes: k.volumes.clone(),
        volume_stats: UsageCache::default(),
    })
}

fn transfer(k: &Kubelet) -> Arc<volume_transfer::Context> {
    Arc::new(volume_transfer::Context {
        config: k.config.clone(),
        clock: k.clock.clone(),
        runtime: k.runtime.clone(),
        pods: k.pods.clone(),
        cgroups: k.cgroups.clone(),
        volumes: k.volumes.clone(),
    })
}
