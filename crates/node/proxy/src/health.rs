//! Health endpoints: `/healthz` and `/livez` for the proxy, and the `healthCheckNodePort` of Services.
//!
//! Load balancers query the health check node port to learn whether the node has local endpoints. Responses match
//! upstream.

use crate::backend::Mode;
use crate::config::Config;
use isopod_client::{Clock, EventRecorder, EventType, SystemClock};
use isopod_component_server::plain::{self, Handler, PlainResponse, answer};
use isopod_proxy_core::input::Family;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use prometheus::Encoder;
use std::collections::BTreeMap;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long changes may wait before the proxy counts as unhealthy.
const STUCK_AFTER: Duration = Duration::from_secs(60);

const JSON: &str = "application/json";

#[derive(Debug, Default)]
struct State {
    /// When the oldest unapplied change arrived.
    waiting_since: Option<jiff::Timestamp>,
    last_updated: Option<jiff::Timestamp>,
    node_eligible: bool,
    /// By Service: its health check port, and the number of its endpoints here.
    services: BTreeMap<String, (u16, usize)>,
    servers: BTreeMap<u16, CancellationToken>,
}

/// The proxy's health state.
#[derive(Debug, Default)]
pub(crate) struct Health {
    state: Mutex<State>,
    recorder: Option<EventRecorder>,
    /// The address on which health check NodePorts are served.
    everywhere: Option<SocketAddr>,
    /// The configured IP families; empty means IPv4.
    families: Vec<Family>,
}

/// A health check node port.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) port: u16,
    /// Endpoints of the Service on this node.
    pub(crate) endpoints: usize,
    /// The Service.
    pub(crate) service: ObjectReference,
}

impl Health {
    /// `recorder` gets events about ports that cannot be opened.
    pub(crate) fn new(config: &Config, recorder: EventRecorder) -> Self {
        let everywhere = config.listen((Ipv4Addr::UNSPECIFIED, 0).into());
        Self {
            recorder: Some(recorder),
            everywhere: Some(everywhere),
            families: config.families(),
            ..Self::default()
        }
    }

    /// Records that changes are pending.
    pub(crate) fn queued(&self) {
        let now = SystemClock.now();
        self.state.lock().waiting_since.get_or_insert(now);
    }

    /// Records that all changes have been applied.
    pub(crate) fn synced(&self) {
        let mut state = self.state.lock();
        state.waiting_since = None;
        state.last_updated = Some(SystemClock.now());
    }

    /// Whether load balancers may send traffic to the node.
    pub(crate) fn set_node_eligible(&self, eligible: bool) {
        self.state.lock().node_eligible = eligible;
    }

    /// The health check port of a Service; `None` when it has none.
    pub(crate) fn set_service(
        self: &Arc<Self>,
        name: &str,
        check: Option<Check>,
        parent: &CancellationToken,
    ) {
        let mut state = self.state.lock();
        match &check {
            Some(check) => state.services.insert(name.to_owned(), (check.port, check.endpoints)),
            None => state.services.remove(name),
        };
        let wanted: Vec<u16> = state.services.values().map(|(port, _)| *port).collect();
        state.servers.retain(|port, stop| {
            let keep = wanted.contains(port);
            if !keep {
                stop.cancel();
            }
            keep
        });
        if let Some(Check { port, service, .. }) = check {
            state.servers.entry(port).or_insert_with(|| {
                let stop = parent.child_token();
                let health = self.clone();
                let handler: Handler = Arc::new(move |_| health.service_answer(port));
                let recorder = self.recorder.clone();
                let taken = move |error| {
                    let message =
                        format!("health check node port {port} cannot be served on this node: {error}");
                    if let Some(recorder) = recorder {
                        recorder.event(
                            service,
                            EventType::Warning,
                            "FailedToStartServiceHealthcheck",
                            message,
                        );
                    }
                };
                let mut at = self.everywhere.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
                at.set_port(port);
                tokio::spawn(plain::serve(at, handler, Box::new(taken), stop.clone()));
                stop
            });
        }
    }

    fn alive(state: &State) -> bool {
        let limit = jiff::SignedDuration::try_from(STUCK_AFTER).expect("a short time");
        state.waiting_since.is_none_or(|since| SystemClock.now().duration_since(since) < limit)
    }

    /// Serves `/healthz` (readiness for traffic) and `/livez` (liveness).
    fn answer(&self, live_only: bool) -> PlainResponse {
        let state = self.state.lock();
        let alive = Self::alive(&state);
        let healthy = alive && (live_only || state.node_eligible);
        let now = SystemClock.now();
        let updated = state.last_updated.unwrap_or(now).to_string();
        let mut body = serde_json::json!({
            "lastUpdated": if healthy { now.to_string() } else { updated.clone() },
            "currentTime": now.to_string(),
            "healthy": alive,
        });
        let families: &[Family] = if self.families.is_empty() { &[Family::V4] } else { &self.families };
        for family in families {
            let name = if *family == Family::V4 { "IPv4" } else { "IPv6" };
            body["status"][name] = serde_json::json!({"lastUpdated": updated, "healthy": alive});
        }
        if !live_only {
            body["nodeEligible"] = state.node_eligible.into();
        }
        answer(if healthy { 200 } else { 503 }, JSON, body.to_string())
    }

    fn service_answer(&self, port: u16) -> PlainResponse {
        let state = self.state.lock();
        let Some((name, (_, count))) = state.services.iter().find(|(_, (p, _))| *p == port) else {
            return answer(404, JSON, "{}");
        };
        let (namespace, name) = name.split_once('/').unwrap_or(("", name));
        let healthy = Self::alive(&state);
        let body = serde_json::json!({
            "service": {"namespace": namespace, "name": name},
            "localEndpoints": count,
            "serviceProxyHealthy": healthy,
        });
        let mut answer = answer(if *count > 0 && healthy { 200 } else { 503 }, JSON, body.to_string());
        answer.headers_mut().insert("X-Load-Balancing-Endpoint-Weight", (*count).into());
        answer
    }
}

/// Serves health and metrics until `shutdown`.
pub(crate) fn serve(
    config: &Config,
    mode: Mode,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let mut servers = tokio::task::JoinSet::new();
    if let Some(at) = config.healthz_bind_address {
        let handler: Handler = Arc::new(move |path| match path {
            "/healthz" => health.answer(false),
            "/livez" => health.answer(true),
            _ => answer(404, "text/plain", "404 page not found\n"),
        });
        servers.spawn(plain::serve(config.listen(at), handler, Box::new(drop), shutdown.clone()));
    }
    if let Some(at) = config.metrics_bind_address {
        let handler: Handler = Arc::new(move |path| match path {
            "/metrics" => metrics(),
            "/healthz" => answer(200, "text/plain", "ok"),
            "/proxyMode" => answer(200, "text/plain", mode.to_string()),
            _ => answer(404, "text/plain", "404 page not found\n"),
        });
        servers.spawn(plain::serve(at, handler, Box::new(drop), shutdown));
    }
    async move { while servers.join_next().await.is_some() {} }
}

/// Only kube-proxy's metrics. In `isopod server` the registry has those of the whole process, which must not be exposed
/// without authentication.
fn metrics() -> PlainResponse {
    let mut text = Vec::new();
    let encoder = prometheus::TextEncoder::new();
    let mut families = prometheus::gather();
    families.retain(|family| family.name().starts_with(crate::metrics::PREFIX));
    match encoder.encode(&families, &mut text) {
        Ok(()) => answer(200, encoder.format_type(), text),
        Err(error) => answer(500, "text/plain", error.to_string()),
    }
}
