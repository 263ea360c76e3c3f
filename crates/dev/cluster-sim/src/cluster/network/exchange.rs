//! The way of one request to an API server, and of its response back.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use http::request::Parts;
use http_body_util::{BodyExt as _, Full};
use isopod_api::shared::{RequestObject, SharedQueue};
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver::net::in_process::Service;
use isopod_apiserver::request_info::RequestInfo;
use isopod_apiserver::{Body, BoxError};
use jiff::Timestamp;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::flakes::Flake;
use super::traps::Caught;
use super::{Network, Server};
use crate::cluster::relay::{Interruption, Relay};
use crate::cluster::store::{CAUSE, STALL};
use crate::script::{Effect, Span};
use crate::world::{Component, Occurrence, Request, Sender, Verb};

type Response = http::Response<Body>;

/// The sending end of a client.
pub(super) struct Caller {
    pub(super) network: Network,
    pub(super) sender: Sender,
    pub(super) life: CancellationToken,
    /// Whether objects pass in memory instead of as text.
    pub(super) is_sharing: bool,
}

impl Caller {
    pub(super) async fn send(
        self: Arc<Self>,
        request: http::Request<kube::client::Body>,
    ) -> Result<Response, BoxError> {
        let (mut parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        if !self.is_sharing {
            parts.extensions.remove::<SharedQueue>();
        }
        self.stop_if_killed().await;
        // In a task of its own, since a request that is sent does not depend on its sender any more.
        let response = tokio::spawn(self.clone().exchange(parts, body)).await;
        self.stop_if_killed().await;
        response?
    }

    /// Holds up the tasks of a killed process that have no other way to learn of it. They then cost no time.
    async fn stop_if_killed(&self) {
        if self.life.is_cancelled() {
            std::future::pending().await
        }
    }

    async fn travel(&self) -> io::Result<()> {
        let has_arrived = self.network.conditions.carry(self.sender.component, self.network.latency).await;
        if has_arrived { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    }

    async fn exchange(self: Arc<Self>, parts: Parts, body: Bytes) -> Result<Response, BoxError> {
        let sent = crate::isolation::now();
        self.travel().await?;
        let server = self.network.server_of(self.sender.component);
        let server = server.ok_or(io::Error::from(io::ErrorKind::ConnectionRefused))?;
        let served = tokio::select! {
            biased;
            () = server.life.cancelled() => None,
            served = self.serve(&server, sent, parts, body) => served,
        };
        self.travel().await?;
        Ok(served.ok_or(io::Error::from(io::ErrorKind::ConnectionReset))?)
    }

    /// The response, unless the connection breaks.
    async fn serve(
        self: &Arc<Self>,
        server: &Server,
        sent: Timestamp,
        parts: Parts,
        body: Bytes,
    ) -> Option<Response> {
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
        let request = Arc::new(describe(self.sender.clone(), sent, &info));
        let can_conflict = || requires_version(request.verb, &parts, &body);
        let serving = Component::ApiServer(server.number);
        let caught = self.network.traps.catch(&request, serving, can_conflict);
        let flake =
            caught.is_none().then(|| Flake::draw(&self.network, &request, serving, can_conflict)).flatten();
        let effect = caught.as_ref().map(|caught| caught.effect).or(flake.as_ref().map(|flake| flake.effect));
        if let Some(Effect::DelayRequest(time)) = effect {
            delay(caught.as_ref(), time).await;
        }
        let RequestInfo { group, resource, namespace, name, .. } = &info;
        let response = match effect {
            Some(Effect::Error) => refusal(&Status::internal("a simulated fault")),
            // A conflict promises that a newer version exists, and a client may rightly wait for its event.
            Some(Effect::Conflict) if self.network.store.touch(group, resource, namespace, name) => {
                refusal(&Status::stale(group, resource, name))
            }
            _ => {
                let handled = Service::new(server.api.clone())
                    .oneshot(http::Request::from_parts(parts, Full::new(body)));
                let stall = if let Some(Effect::DelayCommit(time)) = effect { Some(time.0) } else { None };
                let handled = STALL.scope(Cell::new(stall), handled);
                let Ok(response) = CAUSE.scope(request.clone(), handled).await;
                response
            }
        };
        let (head, body) = response.into_parts();
        if request.verb.is_write() && head.status.is_success() {
            let _ = self.network.writes.send(request.clone());
        }
        let body = if request.verb == Verb::Watch && head.status.is_success() {
            self.clone().events(server, info.resource, body)
        } else {
            if request.verb != Verb::Watch {
                self.network.observer.record(Occurrence::Response { request, status: head.status.as_u16() });
            }
            Body::full(body.collect().await.ok()?.to_bytes())
        };
        if let Some(Effect::DelayResponse(time)) = effect {
            delay(caught.as_ref(), time).await;
        }
        (effect != Some(Effect::LoseResponse)).then(|| Response::from_parts(head, body))
    }

    /// The body of a watch, as it reaches the client.
    fn events(self: Arc<Self>, server: &Server, watched: String, body: Body) -> Body {
        let relay = Relay {
            conditions: self.network.conditions.clone(),
            receiver: self.sender.component,
            latency: self.network.latency,
            server: server.life.clone(),
        };
        let chunks = body.into_data_stream().take_until(self.life.clone().cancelled_owned());
        let arrivals = relay.carry(chunks, move |_, resource| resource == watched);
        let chunks = arrivals.map(|arrival| match arrival {
            Ok(chunk) => chunk,
            Err(Interruption::Broken) => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
            Err(Interruption::Expired) => {
                let status = Status::expired("too old resource version").to_value();
                let mut line = json!({"type": "ERROR", "object": status}).to_json();
                line.push(b'\n');
                Ok(line.into())
            }
        });
        Body::stream(futures::stream::unfold((self, Box::pin(chunks)), async |(caller, mut chunks)| {
            let chunk = chunks.next().await;
            caller.stop_if_killed().await;
            Some((chunk?, (caller, chunks)))
        }))
    }
}

async fn delay(caught: Option<&Caught>, time: Span) {
    match caught {
        Some(caught) => caught.delay(time).await,
        None => tokio::time::sleep(time.0).await,
    }
}

fn describe(sender: Sender, sent: Timestamp, info: &RequestInfo) -> Request {
    let verb = match info.verb.as_str() {
        "list" => Verb::List,
        "watch" => Verb::Watch,
        "create" => Verb::Create,
        "update" => Verb::Update,
        "patch" => Verb::Patch,
        "delete" => Verb::Delete,
        "deletecollection" => Verb::DeleteCollection,
        _ => Verb::Get,
    };
    Request {
        sender,
        sent,
        verb,
        resource: info.resource.clone(),
        subresource: info.subresource.clone(),
        namespace: info.namespace.clone(),
        name: if info.named_by_path { info.name.clone() } else { String::new() },
    }
}

/// Whether a write names the resourceVersion that it applies to. The API server retries any other one itself.
fn requires_version(verb: Verb, parts: &Parts, body: &[u8]) -> bool {
    let place = match verb {
        Verb::Update | Verb::Patch => "metadata",
        Verb::Delete => "preconditions",
        _ => return false,
    };
    let sent: Value = match parts.extensions.get() {
        Some(RequestObject(object)) => object.clone(),
        None => serde_json::from_slice(body).unwrap_or(Value::Null),
    };
    sent[place]["resourceVersion"].as_str().is_some_and(|version| !version.is_empty())
}

fn refusal(status: &Status) -> Response {
    let response = http::Response::builder().status(status.code).header("content-type", "application/json");
    response.body(Body::full(status.to_value().to_json())).expect("a Status has a valid code")
}
