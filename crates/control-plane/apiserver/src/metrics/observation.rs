//! Follows one request and counts it when it ends, which for a stream is when its last holder is dropped.
//!
//! A request gets the labels of its resource once it is authorized, so that strangers cannot create series. Upstream
//! does not count earlier failures and most non-resource paths at all; here they are counted without a resource and
//! without a latency. As in upstream, requests to extension API servers are left to those servers.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use http::request::Parts;
use http::{Method, Response};
use isopod_api::facts::ResourceFacts;
use isopod_apiserver_core::verb::Verb;
use isopod_component_server::query::query_pairs;
use parking_lot::Mutex;

use super::requests::{
    Counts, DURATION_BOUNDS, DryRun, RequestMetrics, Route, SIZE_BOUNDS, SLI_BOUNDS, WATCH_LIST_BOUNDS,
};
use crate::body::Body;
use crate::request_info::RequestInfo;

/// The metrics of requests that belong to no resource.
pub(super) static NON_RESOURCE: LazyLock<RequestMetrics> = LazyLock::new(RequestMetrics::default);

/// The non-resource paths that have series of their own, as in upstream.
const PATHS: [&str; 7] = ["/api", "/apis", "/flagz", "/healthz", "/livez", "/readyz", "/statusz"];

/// A request whose client gives up later than this has failed. It is the strictest latency objective of the API.
const LATENCY_OBJECTIVE: Duration = Duration::from_secs(1);

const TOO_MANY_REQUESTS: u16 = 429;
const GATEWAY_TIMEOUT: u16 = 504;

/// One request in progress.
#[derive(Debug)]
pub(crate) struct Observation {
    started: Instant,
    dry_run: DryRun,
    is_long_running: bool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    subject: Subject,
    route: Route,
    /// `None` until there is a response.
    code: Option<u16>,
    /// The code with which the server ended the request to protect itself.
    termination: Option<u16>,
    bytes: usize,
    /// Time in priority queues and admission webhooks.
    waited: Duration,
    is_deprecated: bool,
    /// Whether it is counted as an open stream.
    is_open: bool,
}

#[derive(Debug)]
enum Subject {
    Unknown,
    Path,
    Resource(Arc<RequestMetrics>),
    Extension,
}

impl State {
    fn update(&self, change: impl FnOnce(&mut Counts)) {
        match &self.subject {
            Subject::Unknown | Subject::Path => NON_RESOURCE.update(self.route, change),
            Subject::Resource(metrics) => metrics.update(self.route, change),
            Subject::Extension => {}
        }
    }
}

impl Observation {
    pub(crate) fn begin(parts: &Parts, info: &RequestInfo, started: Instant) -> Arc<Observation> {
        let state = State {
            subject: Subject::Unknown,
            route: Route { verb: verb(parts, info), scope: "", subresource: "" },
            code: None,
            termination: None,
            bytes: 0,
            waited: Duration::ZERO,
            is_deprecated: false,
            is_open: false,
        };
        let (dry_run, is_long_running) = (dry_run(parts.uri.query()), info.is_long_running());
        Arc::new(Observation { started, dry_run, is_long_running, state: Mutex::new(state) })
    }

    /// Attributes the request to a resource.
    pub(crate) fn for_resource(
        &self,
        info: &RequestInfo,
        facts: &ResourceFacts,
        metrics: &Arc<RequestMetrics>,
    ) {
        let subresource = match facts.subresources.iter().find(|sub| sub.name == info.subresource) {
            Some(sub) => sub.name,
            None if info.subresource.is_empty() => "",
            None => return,
        };
        let scope = if info.named_by_path || info.verb == Verb::Create {
            "resource"
        } else if facts.namespaced && !info.namespace.is_empty() {
            "namespace"
        } else {
            "cluster"
        };
        let mut state = self.state.lock();
        state.route = Route { scope, subresource, ..state.route };
        state.subject = Subject::Resource(Arc::clone(metrics));
    }

    /// Attributes the request to a non-resource path.
    pub(crate) fn for_path(&self, path: &str) {
        let mut state = self.state.lock();
        if let Some(path) = PATHS.into_iter().find(|known| *known == path && state.route.verb == "GET") {
            (state.subject, state.route.subresource) = (Subject::Path, path);
        }
    }

    /// Leaves the request to the extension API server that serves it.
    pub(crate) fn for_extension(&self) {
        self.state.lock().subject = Subject::Extension;
    }

    /// Notes that the requested API is deprecated.
    pub(crate) fn deprecated(&self) {
        self.state.lock().is_deprecated = true;
    }

    /// Notes that API Priority and Fairness rejected the request.
    pub(crate) fn rejected(&self) {
        self.state.lock().termination = Some(TOO_MANY_REQUESTS);
    }

    /// Notes that the request ran into its timeout.
    pub(crate) fn timed_out(&self) {
        self.state.lock().termination = Some(GATEWAY_TIMEOUT);
    }

    /// Leaves the time until the result is dropped out of the latency that the server is accountable for.
    pub(crate) fn waiting(&self) -> Waiting<'_> {
        Waiting { observation: self, since: Instant::now() }
    }

    /// Notes that a streaming list has sent its initial events.
    pub(crate) fn listed(&self) {
        let seconds = self.started.elapsed().as_secs_f64();
        let observe = |counts: &mut Counts| {
            counts.watch_list.get_or_insert_default().observe(&WATCH_LIST_BOUNDS, seconds)
        };
        self.state.lock().update(observe);
    }

    /// Notes the response, whose body holds the observation if it is not complete yet.
    pub(crate) fn respond(self: Arc<Self>, response: Response<Body>) -> Response<Body> {
        let (mut state, code) = (self.state.lock(), response.status().as_u16());
        state.code = Some(code);
        if self.is_long_running && code < 400 {
            state.is_open = true;
            state.update(|counts| {
                *counts.long_running.get_or_insert(0) += 1;
                counts.is_deprecated |= state.is_deprecated;
            });
        }
        drop(state);
        response.map(|body| match body {
            Body::Full(bytes) => {
                self.sent(bytes.as_deref().unwrap_or_default());
                Body::Full(bytes)
            }
            Body::Chunks(chunks) => Body::Chunks(Box::new(chunks.inspect(move |chunk| self.sent(chunk)))),
            Body::Stream(stream) => {
                Body::stream(stream.inspect(move |chunk| self.sent(chunk.as_deref().unwrap_or_default())))
            }
        })
    }

    fn sent(&self, chunk: &[u8]) {
        self.state.lock().bytes += chunk.len();
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let (took, dry_run, state) = (self.started.elapsed(), self.dry_run, self.state.get_mut());
        if state.code.is_none() && !self.is_long_running {
            // The client has gone. Unless that counts, a server that hangs would seem to have no errors.
            state.termination = Some(GATEWAY_TIMEOUT);
            state.code = (took > LATENCY_OBJECTIVE).then_some(GATEWAY_TIMEOUT);
        }
        state.update(|counts| {
            if let Some(code) = state.termination {
                *counts.terminations.entry(code) += 1;
            }
            let Some(code) = state.code else { return };
            *counts.responses.entry((dry_run, code)) += 1;
            if state.is_open {
                *counts.long_running.get_or_insert(0) -= 1;
            }
            if matches!(state.subject, Subject::Unknown) || state.termination == Some(TOO_MANY_REQUESTS) {
                return;
            }
            counts.is_deprecated |= state.is_deprecated;
            counts.durations.entry(dry_run).observe(&DURATION_BOUNDS, took.as_secs_f64());
            if dry_run == DryRun::No {
                counts.sli.observe(&SLI_BOUNDS, took.saturating_sub(state.waited).as_secs_f64());
            }
            if matches!(state.route.verb, "GET" | "LIST" | "WATCH") {
                counts.sizes.observe(&SIZE_BOUNDS, state.bytes as f64);
            }
        });
    }
}

/// A wait for something other than the server; see [`Observation::waiting`].
pub(crate) struct Waiting<'a> {
    observation: &'a Observation,
    since: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.observation.state.lock().waited += self.since.elapsed();
    }
}

/// Upstream's `verb` label: the method, except for lists, watches, server-side apply and connections.
fn verb(parts: &Parts, info: &RequestInfo) -> &'static str {
    let content_type = || parts.headers.get(http::header::CONTENT_TYPE).map(http::HeaderValue::as_bytes);
    match (&info.verb, &parts.method) {
        (Verb::Watch, _) => "WATCH",
        (Verb::List, _) => "LIST",
        _ if info.is_long_running() => "CONNECT",
        (_, &Method::GET | &Method::HEAD) => "GET",
        (_, &Method::POST) => "POST",
        (_, &Method::PUT) => "PUT",
        (_, &Method::PATCH) if content_type() == Some(b"application/apply-patch+yaml") => "APPLY",
        (_, &Method::PATCH) => "PATCH",
        (_, &Method::DELETE) => "DELETE",
        _ => "other",
    }
}

fn dry_run(query: Option<&str>) -> DryRun {
    let Some(query) = query.filter(|query| query.contains("dryRun")) else { return DryRun::No };
    let values = query_pairs(query).filter(|(key, _)| key == "dryRun");
    values.fold(DryRun::No, |before, (_, value)| {
        if value == "All" && before != DryRun::Invalid { DryRun::All } else { DryRun::Invalid }
    })
}

#[cfg(test)]
mod tests {
    use isopod_metrics::Exposition;

    use super::*;

    /// The samples of a pod GET that began `seconds` ago and to which `happen` happens.
    fn samples(seconds: u64, happen: impl FnOnce(Arc<Observation>)) -> String {
        let request = http::Request::get("/api/v1/namespaces/a/pods/b").body(()).expect("a request");
        let parts = request.into_parts().0;
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), None);
        let observation = Observation::begin(&parts, &info, Instant::now() - Duration::from_secs(seconds));
        let (facts, metrics) = (isopod_api::facts::builtin().resource("", "v1", "pods"), Arc::default());
        observation.for_resource(&info, facts.expect("built in"), &metrics);
        happen(observation);
        let mut out = Exposition::default();
        crate::metrics::requests::write(&mut out, &metrics.snapshot("", "v1", "pods"));
        out.finish()
    }

    #[test]
    fn a_client_that_gives_up_on_a_slow_request_counts_as_a_timeout() {
        let text = samples(5, drop);
        assert!(text.contains("\napiserver_request_total{code=\"504\","), "{text}");
        assert!(text.contains("\napiserver_request_terminations_total{code=\"504\","), "{text}");
    }

    #[test]
    fn waiting_is_left_out_of_the_sli_only() {
        let text = samples(100, |observation| {
            drop(Waiting { observation: &observation, since: observation.started });
            observation.respond(Response::new(Body::empty()));
        });
        let within_a_minute = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name) && line.contains("le=\"60\""));
            line.and_then(|line| line.rsplit(' ').next())
        };
        assert_eq!(within_a_minute("apiserver_request_duration_seconds_bucket"), Some("0"));
        assert_eq!(within_a_minute("apiserver_request_sli_duration_seconds_bucket"), Some("1"));
    }
}
