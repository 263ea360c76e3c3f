//! Handles one request, from its head to the response.
//!
//! | condition | status |
//! |---|---|
//! | missing or duplicate host; path traversal (`/a/../b`); malformed body | 400 |
//! | the request body times out | 408 |
//! | basic authentication fails | 401 |
//! | the client's address is not allowed, or an access restriction is not supported | 403 |
//! | no rule matches | 404 |
//! | the rule is invalid or unsupported | 500 |
//! | the backend sends invalid HTTP, or closes the connection before responding | 502 |
//! | no backend exists or is reachable; the client has too many requests in flight | 503 |
//! | the backend times out | 504 |
//!
//! A request that did not reach a backend is retried on another, regardless of method. One that may have reached it is
//! retried once, and only if its method is idempotent and it has no body.

use crate::body::{Progress, ResponseBody, Upload};
use crate::certificates::Keys;
use crate::connection::Connection;
use crate::metrics::{self, AccessLogEntry};
use crate::neighbours::Neighbours;
use crate::passwords::Passwords;
use crate::places::{ConnectionPermit, Limits, Permits, RequestPermit};
use crate::upstream::{Balancer, Failure, send};
use crate::workers::Workers;
use arc_swap::ArcSwap;
use http::header::{
    AUTHORIZATION, CONNECTION, HOST, HeaderMap, HeaderValue, LOCATION, UPGRADE, WWW_AUTHENTICATE,
};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use isopod_ingress_core::forwarding::{self, Client};
use isopod_ingress_core::{Action, BasicAuth, Head, Pages, Rule, Table, Verdict};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long nothing may happen before an answer begins: neither side sends anything. What comes after the head, an event an
/// hour say, may take its time.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Servers that one request is tried at.
pub(crate) const SERVERS_MAX: usize = 4;

/// Where requests go at the moment.
#[derive(Default)]
pub(crate) struct Routing {
    pub(crate) table: Table,
    /// By the numbers that the table has for Services.
    pub(crate) balancers: Pages<Arc<Balancer>>,
    pub(crate) keys: Option<Arc<Keys>>,
}

/// The proxy. All its ports share it.
pub(crate) struct Proxy {
    pub(crate) routing: ArcSwap<Routing>,
    pub(crate) places: Arc<Permits>,
    /// Connections of clients.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) neighbours: Option<Neighbours>,
    /// Whether HTTP/1 connections start on the [fast path](crate::direct). Only the benchmark turns it off.
    pub(crate) fast_path: bool,
    pub(crate) passwords: Arc<Passwords>,
    workers: OnceLock<Workers>,
}

/// An answer of our own.
pub(crate) type ErrorResponse = (StatusCode, &'static str);

const BAD_HOST: ErrorResponse = (StatusCode::BAD_REQUEST, "the request names no host, or several\n");
const BAD_PATH: ErrorResponse = (StatusCode::BAD_REQUEST, "the path is not one that can be served\n");
const BAD_METHOD: ErrorResponse = (StatusCode::METHOD_NOT_ALLOWED, "this is no forward proxy\n");
const NO_PASSWORD: ErrorResponse = (StatusCode::UNAUTHORIZED, "authentication required\n");
const FORBIDDEN: ErrorResponse = (StatusCode::FORBIDDEN, "the client's address is not allowed\n");
const UNKNOWN_SOURCE: ErrorResponse =
    (StatusCode::FORBIDDEN, "access depends on the client's address, which was not preserved\n");
const DENIED: ErrorResponse = (
    StatusCode::FORBIDDEN,
    "an access restriction of the Ingress or route is not supported; see its events or conditions\n",
);
const NO_RULE: ErrorResponse = (StatusCode::NOT_FOUND, "no Ingress or route takes this request\n");
const BAD_RULE: ErrorResponse =
    (StatusCode::INTERNAL_SERVER_ERROR, "the Ingress or route leads nowhere; its status may tell why\n");
const BAD_BODY: ErrorResponse = (StatusCode::BAD_REQUEST, "the body of the request is broken\n");
pub(crate) const BROKEN: ErrorResponse = (StatusCode::BAD_GATEWAY, "the server behind broke off\n");
pub(crate) const NO_SERVER: ErrorResponse =
    (StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoint\n");
pub(crate) const UNREACHABLE: ErrorResponse =
    (StatusCode::SERVICE_UNAVAILABLE, "no endpoint of the Service can be reached\n");
const TOO_MUCH: ErrorResponse = (StatusCode::SERVICE_UNAVAILABLE, "too many requests are under way\n");
pub(crate) const TOO_LATE: ErrorResponse =
    (StatusCode::GATEWAY_TIMEOUT, "the server behind did not answer in time\n");
const NO_BODY: ErrorResponse = (StatusCode::REQUEST_TIMEOUT, "the rest of the request did not come\n");

fn own(status: StatusCode, text: &'static str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::text(text));
    *response.status_mut() = status;
    response
}

fn challenge(auth: &BasicAuth) -> Result<Response<ResponseBody>, ErrorResponse> {
    let value = HeaderValue::try_from(format!("Basic realm=\"{}\"", auth.realm)).map_err(|_| BAD_RULE)?;
    let mut response = own(NO_PASSWORD.0, NO_PASSWORD.1);
    response.headers_mut().insert(WWW_AUTHENTICATE, value);
    Ok(response)
}

/// What the table says of a request.
struct RouteMatch<'t> {
    /// The passwords that the client still has to show.
    logins: Vec<&'t BasicAuth>,
    rule: Arc<Rule>,
    /// Bytes of the path that the rule names.
    matched: usize,
    /// The host, where the URI names it.
    host: Option<HeaderValue>,
    /// Where the client is sent instead.
    redirect: Option<(u16, String)>,
}

impl Proxy {
    pub(crate) fn new(
        stop: CancellationToken,
        limits: Limits,
        neighbours: Option<Neighbours>,
        fast_path: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            routing: ArcSwap::default(),
            places: Permits::new(limits),
            tasks: TaskTracker::new(),
            stop,
            neighbours,
            fast_path,
            passwords: Arc::default(),
            workers: OnceLock::new(),
        })
    }

    /// The threads that serve connections.
    pub(crate) fn workers(&self) -> std::io::Result<&Workers> {
        if self.workers.get().is_none() {
            // Who asks at the same time has as many; one of the two goes at once.
            let _ = self.workers.set(Workers::start()?);
        }
        self.workers.get().ok_or_else(|| std::io::Error::other("no worker threads"))
    }

    /// Serves by this from now on. Requests under way end as they began.
    pub(crate) fn serve(&self, routing: Routing) {
        self.routing.store(Arc::new(routing));
    }

    pub(crate) fn routing(&self) -> Arc<Routing> {
        self.routing.load_full()
    }

    /// Answers a request.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        client: &Client,
        guest: &Arc<ConnectionPermit>,
    ) -> Response<ResponseBody> {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        let asked = AccessLogEntry::new(request.method(), host, request.uri().path());
        let response = match guest.begin(&request) {
            Some(place) => {
                let answered = self.forward(request, client, &place).await;
                let mut response = answered.unwrap_or_else(|(status, text)| own(status, text));
                response.body_mut().hold(place);
                response
            }
            // By HTTP/2 a text would stay until the client wants it.
            None => own(TOO_MUCH.0, if request.version() == Version::HTTP_2 { "" } else { TOO_MUCH.1 }),
        };
        metrics::count(response.status());
        if let Some(asked) = asked {
            asked.log(response.status());
        }
        response
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        client: &Client,
        place: &Arc<RequestPermit>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let routing = self.routing();
        let chosen = choose(&routing.table, &request, client)?;
        if let Some((status, location)) = chosen.redirect {
            let status = StatusCode::from_u16(status).map_err(|_| BAD_RULE)?;
            let mut response = own(status, "");
            response.headers_mut().insert(LOCATION, HeaderValue::try_from(location).map_err(|_| BAD_RULE)?);
            return Ok(response);
        }
        for auth in &chosen.logins {
            if !self.passwords.accept(auth, request.headers()).await {
                return challenge(auth);
            }
        }
        if !chosen.logins.is_empty() {
            // As in ingress-nginx, the backend does not get the password.
            request.headers_mut().remove(AUTHORIZATION);
        }
        let rule = chosen.rule;
        let Action::Forward(split) = &rule.action else { return Err(BAD_RULE) };
        let target = split.pick(rand::random).ok_or(BAD_RULE)?;
        let balancer = target.backend.and_then(|backend| routing.balancers.get(backend)).ok_or(BAD_RULE)?;
        let http2 = balancer.is_http2();
        // HTTP/2 has no such thing, and a request with a body would have to end first.
        let asked = if http2 || !request.body().is_end_stream() || request.version() != Version::HTTP_11 {
            None
        } else {
            forwarding::upgrade(request.headers())
        };
        let upgrade = asked.map(|protocol| (protocol, hyper::upgrade::on(&mut request)));

        let (mut head, body) = request.into_parts();
        let headers = &mut head.headers;
        forwarding::prepare(headers);
        if let Some(host) = chosen.host {
            headers.insert(HOST, host);
        }
        client.announce(headers);
        rule.request.apply(headers);
        target.request.apply(headers);
        if let Some(host) = &rule.host {
            headers.insert(HOST, host.clone());
        }
        if let Some((protocol, _)) = &upgrade {
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(UPGRADE, protocol.clone());
        }
        let uri = uri(&head.uri, &rule, chosen.matched, headers, http2)?;
        let progress = (!body.is_end_stream()).then(|| Progress::new(place));
        let upload = progress.clone().map_or(Upload::Empty, |progress| Upload::BackendBody(body, progress));
        let mut outgoing = Request::new(upload);
        (*outgoing.method_mut(), *outgoing.uri_mut(), *outgoing.headers_mut()) =
            (head.method, uri, head.headers);

        let patience = ResponseTimeout::new(&rule);
        let mut response = send_to_one(balancer, outgoing, http2, progress.as_deref(), &patience).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return self.switch(response, upgrade.map(|(_, client)| client), place);
        }
        let headers = response.headers_mut();
        forwarding::end_hop(headers);
        rule.response.apply(headers);
        target.response.apply(headers);
        if let Some(deadline) = patience.deadline {
            response.body_mut().end_at(deadline);
        }
        Ok(response)
    }

    /// Joins client and server, who go on with another protocol.
    fn switch(
        &self,
        response: Response<ResponseBody>,
        client: Option<OnUpgrade>,
        place: &Arc<RequestPermit>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let protocol = forwarding::upgrade(response.headers());
        let (mut head, body) = response.into_parts();
        // A server that switches unasked is not to be trusted with what comes next.
        let (Some(client), Some(protocol), Some(server)) = (client, protocol, body.into_connection()) else {
            return Err(BROKEN);
        };
        forwarding::end_hop(&mut head.headers);
        head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        head.headers.insert(UPGRADE, protocol);
        let (stop, place) = (self.stop.clone(), place.clone());
        self.tasks.spawn(async move {
            let _place = place;
            tokio::select! {
                () = stop.cancelled() => {}
                ended = join(client, server) => {
                    tracing::debug!(?ended, "upgraded connection closed");
                }
            }
        });
        Ok(Response::from_parts(head, ResponseBody::text("")))
    }
}

async fn join(client: OnUpgrade, server: Box<Connection>) -> std::io::Result<(u64, u64)> {
    let mut client = TokioIo::new(client.await.map_err(std::io::Error::other)?);
    let (mut server, early) = server.into_stream().await;
    client.write_all(&early).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await
}

fn choose<'t>(
    table: &'t Table,
    request: &Request<Incoming>,
    client: &Client,
) -> Result<RouteMatch<'t>, ErrorResponse> {
    let (uri, headers) = (request.uri(), request.headers());
    if request.method() == Method::CONNECT {
        return Err(BAD_METHOD);
    }
    let (host, sent) = forwarding::host(uri, headers).ok_or(BAD_HOST)?;
    let path = uri.path();
    if !path.starts_with('/') || forwarding::climbs(path) {
        return Err(BAD_PATH);
    }
    let head = Head { host: &host, path, query: uri.query(), method: request.method(), headers };
    let routes = match client.secure {
        true => table.secure.get(&client.to_port).map(|secure| &secure.routes),
        false => table.plain.get(&client.to_port),
    };
    let found = routes.ok_or(NO_RULE)?.find(&head);
    let mut logins = Vec::new();
    for access in found.restrictions {
        match access.check(client.source) {
            Verdict::Allowed => {}
            Verdict::Authenticate(auth) => logins.push(auth),
            Verdict::Forbidden => return Err(FORBIDDEN),
            Verdict::UnknownSource => return Err(UNKNOWN_SOURCE),
            Verdict::Denied => return Err(DENIED),
        }
    }
    let route = found.route.ok_or(NO_RULE)?;
    let redirect = match &route.rule.action {
        Action::Redirect(redirect) => {
            let location = redirect.location(&head, client.secure, client.to_port, route.matched);
            Some((redirect.status, location))
        }
        _ => None,
    };
    Ok(RouteMatch { logins, rule: route.rule.clone(), matched: route.matched, host: sent, redirect })
}

/// The URI for the server behind. HTTP/2 has the host there, and HTTP/1 in a field.
fn uri(
    from: &Uri,
    rule: &Rule,
    matched: usize,
    headers: &mut HeaderMap,
    http2: bool,
) -> Result<Uri, ErrorResponse> {
    let mut parts = http::uri::Parts::default();
    parts.path_and_query = match &rule.path {
        None => from.path_and_query().cloned(),
        Some(new) => {
            let query = from.query().map(|query| format!("?{query}")).unwrap_or_default();
            let path = format!("{}{query}", new.of(from.path(), matched));
            Some(PathAndQuery::try_from(path).map_err(|_| BAD_RULE)?)
        }
    };
    if http2 {
        let host = headers.remove(HOST).ok_or(BAD_HOST)?;
        parts.authority = Some(Authority::try_from(host.as_bytes()).map_err(|_| BAD_HOST)?);
        parts.scheme = Some(Scheme::HTTP);
    }
    Uri::from_parts(parts).map_err(|_| BAD_PATH)
}

/// How long is waited for an answer.
struct ResponseTimeout {
    /// For all of it.
    deadline: Option<Instant>,
    /// For its beginning, of one server.
    attempt: Option<Duration>,
    /// Whether the rule leaves it open.
    usual: bool,
}

impl ResponseTimeout {
    fn new(rule: &Rule) -> Self {
        let given = |limit: Option<Duration>| limit.filter(|limit| !limit.is_zero());
        Self {
            deadline: given(rule.request_timeout).map(|limit| Instant::now() + limit),
            attempt: given(rule.attempt_timeout),
            usual: rule.request_timeout.is_none() && rule.attempt_timeout.is_none(),
        }
    }

    async fn wait<T>(
        &self,
        work: impl Future<Output = T>,
        progress: Option<&Progress>,
    ) -> Result<T, ErrorResponse> {
        let mut work = pin!(work);
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let limit = match left.into_iter().chain(self.attempt).min() {
            Some(limit) => limit,
            None if self.usual => SILENCE_MAX,
            None => return Ok(work.await),
        };
        let frames = || progress.map_or(0, Progress::frames);
        loop {
            let before = frames();
            if let Ok(done) = timeout(limit, &mut work).await {
                return Ok(done);
            }
            // A body that goes on is no silence.
            if !self.usual || frames() == before {
                let awaits_client = progress.is_some_and(Progress::awaits_client);
                return Err(if awaits_client { NO_BODY } else { TOO_LATE });
            }
        }
    }
}

async fn send_to_one(
    balancer: &Balancer,
    mut request: Request<Upload>,
    http2: bool,
    progress: Option<&Progress>,
    patience: &ResponseTimeout,
) -> Result<Response<ResponseBody>, ErrorResponse> {
    let idempotent = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE | Method::PUT | Method::DELETE
    );
    let again = idempotent && progress.is_none() && !request.headers().contains_key(UPGRADE);
    let mut spare = again.then(|| copy(&request));
    let mut tried: Vec<SocketAddr> = Vec::new();
    while let Some(server) = balancer.next(&tried).filter(|_| tried.len() < SERVERS_MAX) {
        match patience.wait(send(&server, request, http2, again), progress).await? {
            Ok(response) => return Ok(response),
            Err(_) if progress.is_some_and(Progress::is_broken) => return Err(BAD_BODY),
            Err(Failure { request: unsent, is_kept }) => {
                request = unsent.or_else(|| spare.take()).ok_or(BROKEN)?;
                // Else it may have closed a connection that it had no use for, and be well.
                if !is_kept {
                    tried.push(server.address);
                }
            }
        }
    }
    Err(match (tried.is_empty(), again && spare.is_none()) {
        (true, _) => NO_SERVER,
        // One of them was reached.
        (false, true) => BROKEN,
        (false, false) => UNREACHABLE,
    })
}

fn copy(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::Empty);
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    copy.headers_mut().clone_from(request.headers());
    copy
}
