//! Handles one request, from its head to the response.
//!
//! The steps are in nginx's order: the [`route`] and the client's address, CORS preflight, redirects, the body size,
//! [`rates`], passwords and [`auth`] services; then the request is rewritten, copied to [`mirrors`], and sent in an
//! [`exchange`]. [`errors`] lists the responses of the proxy itself.

mod auth;
pub(crate) mod errors;
mod exchange;
mod mirrors;
mod rates;
pub(crate) mod route;
pub(crate) mod timeouts;
mod upgrade;

use crate::acme::challenges::{self, Challenges};
use crate::body::ResponseBody;
use crate::certificates::Keys;
use crate::concurrency_limits::{ConnectionPermit, Limits, Permits, RequestPermit};
use crate::metrics::{self, AccessLogEntry};
use crate::neighbours::Neighbours;
use crate::outcome::{self, Ending};
use crate::passwords::Passwords;
use crate::responses::Counts;
use crate::upload::{ClientBody, Stage, Upload};
use crate::upstream::{Balancer, Upstreams};
use crate::workers::Workers;
use arc_swap::ArcSwap;
use auth::AuthCookies;
use errors::{
    BAD_BODY, BAD_RESPONSE, ErrorResponse, NO_BODY, OVERLOADED, RATE_LIMITED, TOO_LARGE, challenge,
    error_response, redirect,
};
use exchange::{Exchange, Pinned};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method, Version};
use hyper::body::{Body, Incoming};
use hyper::{Request, Response, StatusCode};
use isopod_client::{Clock, SystemClock};
use isopod_ingress_core::forwarding::{self, Client, REQUEST_ID, request_id};
use isopod_ingress_core::header_names;
use isopod_ingress_core::policy::{CorsAnswer, Session};
use isopod_ingress_core::{Pages, Table};
use mirrors::Mirrors;
use rates::Rates;
use route::RouteMatch;
use std::sync::{Arc, OnceLock};
use timeouts::Timeouts;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use upgrade::Upgrade;

/// The current routing state.
#[derive(Default)]
pub(crate) struct Routing {
    pub(crate) table: Table,
    /// Indexed like the table's backends.
    pub(crate) balancers: Pages<Arc<Balancer>>,
    pub(crate) keys: Option<Arc<Keys>>,
}

/// The proxy. All its ports share it.
pub(crate) struct Proxy {
    pub(crate) routing: ArcSwap<Routing>,
    pub(crate) places: Arc<Permits>,
    /// Tasks of client connections.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) neighbours: Option<Neighbours>,
    /// Whether HTTP/1 connections start on the [fast path](crate::direct). Only the benchmark turns it off.
    pub(crate) fast_path: bool,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) upstreams: Arc<Upstreams>,
    /// Unset without a cluster.
    pub(crate) challenges: OnceLock<Challenges>,
    mirrors: Mirrors,
    rates: Rates,
    workers: OnceLock<Workers>,
}

impl Proxy {
    pub(crate) fn new(
        stop: CancellationToken,
        limits: Limits,
        neighbours: Option<Neighbours>,
        fast_path: bool,
    ) -> Arc<Self> {
        let places = Permits::new(limits);
        let upstreams = Arc::new(Upstreams::new(places.routed.clone()));
        Arc::new(Self {
            routing: ArcSwap::default(),
            places,
            tasks: TaskTracker::new(),
            stop,
            neighbours,
            fast_path,
            passwords: Arc::default(),
            upstreams,
            challenges: OnceLock::new(),
            mirrors: Mirrors::default(),
            rates: Rates::default(),
            workers: OnceLock::new(),
        })
    }

    /// The threads that serve connections.
    pub(crate) fn workers(&self) -> std::io::Result<&Workers> {
        if self.workers.get().is_none() {
            // If two callers race, the loser's threads are dropped at once.
            let _ = self.workers.set(Workers::start()?);
        }
        self.workers.get().ok_or_else(|| std::io::Error::other("no worker threads"))
    }

    /// Replaces the routing state. In-flight requests keep the old one.
    pub(crate) fn serve(&self, routing: Routing) {
        self.routing.store(Arc::new(routing));
    }

    pub(crate) fn routing(&self) -> Arc<Routing> {
        self.routing.load_full()
    }

    /// Handles a request.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        client: &Client,
        guest: &Arc<ConnectionPermit>,
    ) -> Response<ResponseBody> {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        let log_entry = AccessLogEntry::new(request.method(), host, request.uri().path());
        let place = guest.begin(&request);
        let request = ClientBody::wrap(request, place.clone());
        let is_http2_head = request.version() == Version::HTTP_2 && request.method() == Method::HEAD;
        let mut response = match place {
            Some(place) => {
                let (routing, forwarded) = (self.routing(), client.forwarded(request.headers()));
                let client = forwarded.as_ref().unwrap_or(client);
                let mut handler = Handler {
                    proxy: self,
                    routing: &routing,
                    client,
                    place: &place,
                    cors: None,
                    counts: None,
                    backend: None,
                    outcome: None,
                    cookies: AuthCookies::default(),
                };
                let mut response = handler.handle(request).await.unwrap_or_else(|error| {
                    handler.outcome = outcome::of_error(error, handler.backend);
                    error_response(error)
                });
                // Also on the proxy's own errors, or a script could not read their status.
                if let Some(cors) = handler.cors.take() {
                    cors.apply(response.headers_mut());
                }
                std::mem::take(&mut handler.cookies).apply(&mut response);
                if let Some(counts) = handler.counts.take() {
                    let (status, service) =
                        (response.status(), handler.backend.map_or("", Balancer::service));
                    counts.add(status, service, handler.outcome);
                    if let Some(ending) = handler.outcome.filter(|_| !response.body().is_end_stream()) {
                        let service = service.to_owned();
                        response.body_mut().on_cut(move || counts.cut_short(status, &service, ending));
                    }
                }
                drop(handler);
                response.body_mut().hold(place);
                response
            }
            // Over HTTP/2, a body would stay in memory until the client reads it.
            None if request.version() == Version::HTTP_2 => error_response((OVERLOADED.0, "")),
            None => error_response(OVERLOADED),
        };
        // hyper omits the body only in HTTP/1, and in HTTP/2 it is a protocol error.
        if is_http2_head {
            *response.body_mut() = ResponseBody::text("");
        }
        metrics::count(response.status());
        if let Some(log_entry) = log_entry {
            log_entry.log(response.status());
        }
        response
    }
}

/// The state of one request.
struct Handler<'a> {
    proxy: &'a Proxy,
    routing: &'a Routing,
    client: &'a Client,
    place: &'a Arc<RequestPermit>,
    cors: Option<CorsAnswer>,
    /// Those of the route that has the request.
    counts: Option<Arc<Counts>>,
    backend: Option<&'a Balancer>,
    outcome: Option<Ending>,
    cookies: AuthCookies,
}

impl Drop for Handler<'_> {
    /// A request that has a response has given up its counts.
    fn drop(&mut self) {
        if let Some((counts, backend)) = self.counts.as_ref().zip(self.backend) {
            counts.abandon(backend.service());
        }
    }
}

impl<'a> Handler<'a> {
    async fn handle(
        &mut self,
        request: Request<ClientBody>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let (mut head, body) = request.into_parts();
        // Before the host's redirects and restrictions, which are not meant for the CA.
        if let Some(token) = head.uri.path().strip_prefix(challenges::PREFIX)
            && let Some(challenges) = self.proxy.challenges.get().filter(|_| head.method == Method::GET)
            && let Some(answer) = Box::pin(challenges.answer(token)).await
        {
            return Ok(Response::new(ResponseBody::text(answer)));
        }
        let mut chosen = route::choose(&self.routing.table, &mut head, self.client, &mut self.counts)?;
        self.cors = chosen.cors().map(|cors| cors.answer(&head.method, &head.headers));
        if self.cors.as_ref().is_some_and(|cors| cors.is_preflight) {
            return Ok(error_response((StatusCode::NO_CONTENT, "")));
        }
        if let Some((status, location)) = chosen.redirect.take() {
            let mut response = redirect(status, location)?;
            chosen.edit_response(response.headers_mut());
            return Ok(response);
        }
        if chosen.rule.body_limit.is_some_and(|limit| body.size_hint().lower() > limit) {
            return Err(TOO_LARGE);
        }
        if !self.proxy.rates.admit(&chosen.rule.rate_limits, self.client) {
            return Err(RATE_LIMITED);
        }
        if !self.charge(&chosen) {
            // Over HTTP/2, a body would keep the request's permits until the client reads it.
            return Err(if head.version == Version::HTTP_2 { (OVERLOADED.0, "") } else { OVERLOADED });
        }
        let upgrade = Upgrade::of(&mut head).filter(|_| body.is_end_stream());
        // Before authentication, so that the client's Connection header cannot remove what an auth service adds.
        forwarding::prepare(&mut head.headers);
        header_names::remove_untrusted(&mut head.headers, chosen.rule.header_names, self.client);
        self.client.announce(&mut head.headers);
        if head.headers.get(REQUEST_ID).is_none_or(HeaderValue::is_empty)
            && let Ok(id) = HeaderValue::from_bytes(&request_id(rand::random()))
        {
            head.headers.insert(REQUEST_ID, id);
        }
        if let Some(refusal) = self.authenticate(&chosen, &mut head).await? {
            return Ok(refusal);
        }
        let body = Upload::new(body, chosen.rule.body_limit, self.place);
        self.forward(&chosen, head, body, upgrade).await
    }

    /// Counts the request against a namespace, before it waits for anything that the namespace controls.
    fn charge(&self, chosen: &RouteMatch<'_>) -> bool {
        match chosen.main_backend(&self.routing.balancers) {
            Some(balancer) => self.place.charge(&balancer.share),
            None => chosen
                .auth_namespace()
                .is_none_or(|namespace| self.place.charge(&self.proxy.places.routed.of(namespace))),
        }
    }

    /// Returns the response for a client that has to sign in first.
    async fn authenticate(
        &mut self,
        chosen: &RouteMatch<'_>,
        head: &mut Parts,
    ) -> Result<Option<Response<ResponseBody>>, ErrorResponse> {
        for login in &chosen.logins {
            if !self.proxy.passwords.accept(login, &head.headers).await {
                return challenge(login).map(Some);
            }
        }
        let password = head.headers.get(AUTHORIZATION).filter(|_| !chosen.logins.is_empty()).cloned();
        for service in &chosen.auth_services {
            let check =
                auth::check(service, head, self.client.is_https(), &self.proxy.upstreams, &mut self.cookies);
            if let Some(refusal) = Box::pin(check).await? {
                return Ok(Some(refusal));
            }
        }
        chosen.remove_unconfirmed(&mut head.headers);
        // As in ingress-nginx, the backend does not get the password.
        if password.is_some() && head.headers.get(AUTHORIZATION) == password.as_ref() {
            head.headers.remove(AUTHORIZATION);
        }
        Ok(None)
    }

    async fn forward(
        &mut self,
        chosen: &RouteMatch<'a>,
        mut head: Parts,
        body: Upload,
        upgrade: Option<Upgrade>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let (rule, balancers) = (chosen.rule, &self.routing.balancers);
        let (balancer, affinity) = chosen.backend(balancers, &head.headers)?;
        self.backend = Some(balancer);
        let session = affinity.and_then(|affinity| affinity.session(&head.headers));
        // A form may be redirected to its own URL.
        let asked = head
            .headers
            .get(HOST)
            .filter(|_| head.method.is_safe())
            .map(|host| (host.clone(), head.uri.clone()));
        chosen.rewrite(&mut head)?;
        head.version = Version::default();
        // Its extensions have the case of the header names, and the raw target.
        let mut request = Request::from_parts(head, body);
        for mirror in rule.mirrors.iter().chain(chosen.target.iter().flat_map(|target| &target.mirrors)) {
            if let Some(balancer) = balancers.get(mirror.backend).filter(|_| mirror.takes(rand::random())) {
                self.proxy.mirrors.copy(&mut request, balancer);
            }
        }

        let timeouts = Timeouts::new(rule);
        if let Some(active) = balancer.count_request() {
            self.place.keep(active);
        }
        let mut exchange = Timeouts::step(timeouts.attempt_end(), Exchange::new(balancer, &timeouts)).await?;
        exchange.pinned = affinity.zip(session).and_then(|(affinity, session)| {
            Some(Pinned { server: balancer.by_id(session.endpoint)?, may_move: affinity.change_on_failure })
        });
        if rule.buffers_body && !exchange.http2 && request.body().size_hint().exact().is_none() {
            Box::pin(request.body_mut().buffer()).await.map_err(|stage| match stage {
                Stage::TooLarge => TOO_LARGE,
                Stage::AwaitsClient => NO_BODY,
                _ => BAD_BODY,
            })?;
            if let Some(length) = request.body().size_hint().exact() {
                request.headers_mut().insert(CONTENT_LENGTH, length.into());
            }
        }
        // HTTP/2 has no upgrades.
        let upgrade = upgrade.filter(|_| !exchange.http2);
        if let Some(upgrade) = &upgrade {
            upgrade.ask(request.headers_mut());
        }
        let (mut response, server) = exchange.send(request, rule.retry.as_deref()).await?;
        let is_loop = || {
            asked.as_ref().is_some_and(|(host, uri)| {
                let target = uri.path_and_query().map_or("/", |target| target.as_str());
                let url = outcome::Url { is_https: self.client.is_https(), host: host.as_bytes(), target };
                url.is_location_in(
                    response.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes())),
                )
            })
        };
        self.outcome = Some(outcome::of_response(response.status(), &server, is_loop));
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            response = upgrade::switch(upgrade, response, self.place, &self.proxy.tasks, &self.proxy.stop)?;
        } else {
            // The version is the backend's. As HTTP/1.0, the response would end the client's connection.
            let version = std::mem::take(response.version_mut());
            if !forwarding::prepare_response(version, response.headers_mut()) {
                return Err(BAD_RESPONSE);
            }
            chosen.edit_response(response.headers_mut());
            timeouts.limit(response.body_mut());
        }
        let served = Session { endpoint: server.id, backend: balancer.id };
        if let Some(affinity) = affinity.filter(|_| session != Some(served))
            && let Some(cookie) = affinity.set_cookie(served, self.client.is_https(), SystemClock.now())
        {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        Ok(response)
    }
}
