//! Audit logging.
//!
//! A request gets a [`Record`] if the audit policy selects it. At each stage an event is built from the record and
//! queued for the [`log`] and the [`webhook`], which never block a request. The `ResponseComplete` event of a watch, a
//! stream or an abandoned request is emitted when the last reference to the record is dropped. The server's internal
//! writes are not audited; upstream records them as `system:apiserver`.

mod backends;
mod compress;
mod event;
pub mod log;
mod record;
pub mod webhook;

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use http::HeaderMap;
use isopod_api::identity::UserInfo;
use isopod_apiserver_core::audit::{Level, Policy, PolicyError, Stage, Subject};
use isopod_client::Clock;
use isopod_metrics::IntCounter;

use backends::Backends;
pub(crate) use record::Record;

use crate::objects::Objects;
use crate::request_info::RequestInfo;

/// Maximum length of a client-supplied `Audit-ID`, as in upstream.
const AUDIT_ID_BYTES_MAX: usize = 64;
/// Longest user agent that is recorded, as in upstream.
const USER_AGENT_BYTES_MAX: usize = 1024;

/// Audit logging configuration.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// The audit policy.
    pub policy: Policy,
    /// The log file backend, if any.
    pub log: Option<log::Config>,
    /// The webhook backend, if any.
    pub webhook: Option<webhook::Config>,
}

/// Why auditing cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The policy is invalid.
    #[error("audit policy: {0}")]
    Policy(#[from] PolicyError),
    /// The log cannot be opened.
    #[error("failed to open audit log {path:?}")]
    Open {
        /// The path of the log.
        path: std::path::PathBuf,
        /// The cause.
        #[source]
        error: std::io::Error,
    },
}

/// Parses an audit policy from YAML or JSON.
///
/// # Errors
/// If the text is not a valid policy.
pub fn parse_policy(text: &str) -> Result<Policy, Error> {
    Ok(Policy::parse(text)?)
}

isopod_metrics::metrics! {
    target = ApiServer;
    EVENTS: IntCounter = Alpha("apiserver_audit_event_total", "Audit events passed to the backends.");
    ERRORS: IntCounterVec = Alpha("apiserver_audit_error_total", "Audit events that were lost.", ["plugin"]);
    LEVELS: IntCounterVec = Alpha("apiserver_audit_level_total", "Requests, by audit level.", ["level"]);
}

/// The per-level counters, looked up once.
static BY_LEVEL: LazyLock<[IntCounter; 4]> = LazyLock::new(|| {
    [Level::None, Level::Metadata, Level::Request, Level::RequestResponse]
        .map(|level| LEVELS.with_label_values(&[level.name()]))
});

/// Counts dropped events.
fn lost(events: u64) {
    ERRORS.with_label_values(&["log"]).inc_by(events);
}

/// The address a connection came from. Set as a request extension by the connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerAddress(pub SocketAddr);

/// Auditing of one server.
pub(crate) struct Audit {
    policy: Policy,
    backends: Arc<Backends>,
    clock: Arc<dyn Clock>,
}

impl Audit {
    /// Starts the backends.
    pub(crate) fn new(
        config: &Config,
        clock: Arc<dyn Clock>,
        objects: &Arc<dyn Objects>,
    ) -> Result<Audit, Error> {
        let backends = Arc::new(Backends {
            log: config.log.as_ref().map(|log| log::Writer::open(log, Arc::clone(&clock))).transpose()?,
            log_event_bytes_max: config.log.as_ref().and_then(|log| log.event_bytes_max),
            webhook: config.webhook.as_ref().map(|webhook| webhook::Queue::start(webhook, objects)),
            webhook_event_bytes_max: config.webhook.as_ref().and_then(|webhook| webhook.event_bytes_max),
        });
        // Export the counter from the start, even while it is zero.
        lost(0);
        Ok(Audit { policy: config.policy.clone(), backends, clock })
    }

    /// Starts the record of a request and emits `RequestReceived`, if the policy audits it. `user` is `None` when
    /// authentication failed.
    pub(crate) fn begin(
        &self,
        id: &str,
        parts: &http::request::Parts,
        info: &RequestInfo,
        user: Option<&UserInfo>,
    ) -> Option<Arc<Record>> {
        let subject = Subject {
            user,
            verb: info.verb.as_str(),
            is_resource: info.is_resource,
            group: &info.group,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            path: &info.path,
        };
        let judgement = self.policy.judge(&subject);
        BY_LEVEL[judgement.level as usize].inc();
        if judgement.level == Level::None {
            return None;
        }
        let record = Record::new(judgement, id, parts, info, user, &self.backends, &self.clock);
        record.event(Stage::RequestReceived);
        Some(record)
    }

    /// Waits until what was recorded so far is written.
    pub(crate) fn flush(&self) {
        if let Some(log) = &self.backends.log {
            log.flush();
        }
    }

    /// Waits until what was recorded so far is sent to the webhook.
    pub(crate) async fn flush_webhook(&self) {
        if let Some(webhook) = &self.backends.webhook {
            webhook.flush().await;
        }
    }
}

/// The audit ID of a request: the client's, if it sent a valid one.
pub(crate) fn id_of(headers: &HeaderMap) -> String {
    let sent = headers.get("audit-id").and_then(|v| v.to_str().ok());
    let fit = |id: &&str| {
        !id.is_empty()
            && id.len() <= AUDIT_ID_BYTES_MAX
            && id.bytes().all(|b| b.is_ascii_graphic() && b != b'"')
    };
    sent.filter(fit).map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned)
}

/// The source IPs of a request: those in forwarding headers, then the peer address.
fn source_addresses(parts: &http::request::Parts) -> Vec<String> {
    let header = |name: &str| parts.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let address = |text: &str| text.trim().parse::<std::net::IpAddr>().ok();
    let mut found: Vec<std::net::IpAddr> = header("x-forwarded-for").split(',').filter_map(address).collect();
    let real = address(header("x-real-ip")).filter(|a| found.first() != Some(a));
    found.extend(real);
    let peer = parts.extensions.get::<PeerAddress>().map(|p| p.0.ip().to_canonical());
    let peer = peer.filter(|a| found.last() != Some(a));
    found.extend(peer);
    found.iter().map(ToString::to_string).collect()
}

/// The user agent, truncated.
fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(http::header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    // Header values that are text are ASCII, so any byte is a boundary.
    match agent.get(..USER_AGENT_BYTES_MAX) {
        Some(start) if agent.len() > USER_AGENT_BYTES_MAX => format!("{start}...TRUNCATED"),
        _ => agent.to_owned(),
    }
}
