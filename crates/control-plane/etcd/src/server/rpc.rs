//! Routes gRPC paths to methods.

use std::sync::Arc;

use futures::Stream;
use futures::future::BoxFuture;
use hyper::{Request, Response};
use isopod_etcd_core::Caller;
use isopod_kv::grpc::method;
use isopod_kv::{Code, Error};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::auth::{Credentials, RequiredAccess};
use super::counted::{CallMetrics, measured};
use super::{auth, cluster, concurrency, health, kv, lease, maintenance, watch};
use crate::engine::Engine;

/// How much a message may exceed the request size limit. Larger ones are not read.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// One request to one method.
pub(super) struct Call {
    pub(super) engine: Arc<Engine>,
    pub(super) request: Request<Body>,
    pub(super) shutdown: CancellationToken,
    pub(super) credentials: Arc<Credentials>,
    pub(super) rights: RequiredAccess,
}

/// The access that a method requires.
fn rights(path: &str) -> RequiredAccess {
    match path {
        method::AUTHENTICATE | method::AUTH_STATUS => RequiredAccess::Nobody,
        method::STATUS | method::MEMBER_LIST => RequiredAccess::Authenticated,
        method::DEFRAGMENT | method::HASH | method::HASH_KV | method::MOVE_LEADER | method::SNAPSHOT => {
            RequiredAccess::Root
        }
        method::MEMBER_ADD | method::MEMBER_REMOVE | method::MEMBER_UPDATE | method::MEMBER_PROMOTE => {
            RequiredAccess::Root
        }
        path if path.starts_with(HEALTH) => RequiredAccess::Nobody,
        _ => RequiredAccess::Method,
    }
}

/// Whether the client asked to fail if this member has no leader.
fn requires_leader(request: &Request<Body>) -> bool {
    request.headers().get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Whether a learner serves a method, as in etcd. Only serializable ranges are served.
fn is_for_learners(path: &str) -> bool {
    matches!(path, method::STATUS | method::RANGE | method::SNAPSHOT)
}

/// The gRPC health service, which load balancers call.
const HEALTH: &str = "/grpc.health.v1.Health/";

/// A pending response. It is boxed, so that a call takes the memory of its own method and not of the largest.
pub(crate) type ResponseFuture = BoxFuture<'static, Response<Body>>;

/// Answers a gRPC request.
pub(crate) fn dispatch(
    engine: &Arc<Engine>,
    request: Request<Body>,
    credentials: Credentials,
    shutdown: CancellationToken,
) -> ResponseFuture {
    let uri = request.uri().clone();
    if engine.shared().is_learner() && !is_for_learners(uri.path()) {
        return refuse(Error::NotSupportedForLearner);
    }
    if requires_leader(&request) && engine.leader() == 0 {
        return refuse(Error::NoLeader);
    }
    let (engine, credentials, rights) = (engine.clone(), Arc::new(credentials), rights(uri.path()));
    let call = Call { engine, request, shutdown, credentials, rights };
    match uri.path() {
        method::RANGE => call.unary(kv::range),
        method::PUT => call.unary(kv::put),
        method::DELETE_RANGE => call.unary(kv::delete_range),
        method::TXN => call.unary(kv::txn),
        method::COMPACT => call.unary(kv::compact),
        method::WATCH => Box::pin(watch::serve(call)),
        method::LEASE_GRANT => call.unary(lease::grant),
        method::LEASE_REVOKE => call.unary(lease::revoke),
        method::LEASE_TIME_TO_LIVE => call.unary(lease::time_to_live),
        method::LEASE_LEASES => call.unary(lease::leases),
        method::LEASE_KEEP_ALIVE => Box::pin(lease::keep_alive(call)),
        method::STATUS => call.unary(maintenance::status),
        method::ALARM => call.unary(auth::alarm),
        method::DEFRAGMENT => call.unary(maintenance::defragment),
        method::HASH => call.unary(maintenance::hash),
        method::HASH_KV => call.unary(maintenance::hash_kv),
        method::MOVE_LEADER => call.unary(maintenance::move_leader),
        method::SNAPSHOT => Box::pin(maintenance::snapshot(call)),
        method::MEMBER_LIST => call.unary(cluster::member_list),
        method::MEMBER_ADD => call.unary(cluster::member_add),
        method::MEMBER_REMOVE => call.unary(cluster::member_remove),
        method::MEMBER_UPDATE => call.unary(cluster::member_update),
        method::MEMBER_PROMOTE => call.unary(cluster::member_promote),
        method::AUTH_ENABLE => call.unary(auth::enable),
        method::AUTH_DISABLE => call.unary(auth::disable),
        method::AUTH_STATUS => call.unary(auth::status),
        method::AUTHENTICATE => call.unary(auth::authenticate),
        method::USER_ADD => call.unary(auth::user_add),
        method::USER_GET => call.unary(auth::user_get),
        method::USER_LIST => call.unary(auth::user_list),
        method::USER_DELETE => call.unary(auth::user_delete),
        method::USER_CHANGE_PASSWORD => call.unary(auth::user_change_password),
        method::USER_GRANT_ROLE => call.unary(auth::user_grant_role),
        method::USER_REVOKE_ROLE => call.unary(auth::user_revoke_role),
        method::ROLE_ADD => call.unary(auth::role_add),
        method::ROLE_GET => call.unary(auth::role_get),
        method::ROLE_LIST => call.unary(auth::role_list),
        method::ROLE_DELETE => call.unary(auth::role_delete),
        method::ROLE_GRANT_PERMISSION => call.unary(auth::role_grant_permission),
        method::ROLE_REVOKE_PERMISSION => call.unary(auth::role_revoke_permission),
        method::LOCK => call.unary(concurrency::lock),
        method::UNLOCK => call.unary(concurrency::unlock),
        method::CAMPAIGN => call.unary(concurrency::campaign),
        method::PROCLAIM => call.unary(concurrency::proclaim),
        method::LEADER => call.unary(concurrency::leader),
        method::RESIGN => call.unary(concurrency::resign),
        method::OBSERVE => Box::pin(concurrency::observe(call)),
        "/grpc.health.v1.Health/Check" => call.unary(health::check),
        "/grpc.health.v1.Health/Watch" => Box::pin(health::watch(call)),
        path => {
            let message = format!("etcdserver: method {path} is not supported");
            refuse(Error::other(Code::Unimplemented, message))
        }
    }
}

fn refuse(error: Error) -> ResponseFuture {
    Box::pin(std::future::ready(Status::from(error).into_http()))
}

impl Call {
    /// Whether the client asked to fail if this member has no leader.
    pub(super) fn requires_leader(&self) -> bool {
        requires_leader(&self.request)
    }

    /// The largest accepted message.
    pub(super) fn message_bytes_max(&self) -> usize {
        self.engine.config().max_request_bytes + MESSAGE_OVERHEAD_BYTES
    }

    fn grpc<Q, R>(&self) -> Grpc<ProstCodec<R, Q>>
    where
        Q: Message + Default + Send + 'static,
        R: Message + Send + 'static,
    {
        Grpc::new(ProstCodec::default())
            .max_decoding_message_size(self.message_bytes_max())
            .max_encoding_message_size(usize::MAX)
    }

    /// Authenticates the caller, and checks the method's required access.
    pub(super) async fn caller(
        credentials: &Credentials,
        engine: &Engine,
        rights: RequiredAccess,
    ) -> Result<Caller, Error> {
        if rights == RequiredAccess::Nobody {
            return Ok(Caller::default());
        }
        let caller = credentials.caller(engine).await?;
        rights.check(engine, &caller)?;
        Ok(caller)
    }

    /// Serves a server-streaming method.
    pub(super) async fn server_streaming<Q, R, S>(
        self,
        method: impl Fn(Arc<Engine>, Q) -> S + Clone + Send + 'static,
    ) -> Response<Body>
    where
        Q: Message + Default + Send + 'static,
        R: Message + Send + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc::<Q, R>();
        let call = Arc::new(CallMetrics::begin("server_stream", self.request.uri().path()));
        let (engine, credentials, rights) = (self.engine.clone(), self.credentials, self.rights);
        let service = tower::service_fn(move |request: tonic::Request<Q>| {
            let (engine, credentials, method) = (engine.clone(), credentials.clone(), method.clone());
            let call = call.clone();
            async move {
                let allowed = Self::caller(&credentials, &engine, rights).await;
                if let Err(error) = allowed {
                    call.done(error.code());
                    return Err(error.into());
                }
                Ok(tonic::Response::new(measured(call, method(engine, request.into_inner()))))
            }
        });
        grpc.server_streaming(service, self.request).await
    }

    /// Serves a bidirectional streaming method, which checks its caller for each message.
    pub(super) async fn streaming<Q, R, S>(
        self,
        method: impl Fn(Arc<Engine>, Streaming<Q>) -> S + Send,
    ) -> Response<Body>
    where
        Q: Message + Default + Send + 'static,
        R: Message + Send + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc::<Q, R>();
        let call = Arc::new(CallMetrics::begin("bidi_stream", self.request.uri().path()));
        let engine = self.engine.clone();
        let service = tower::service_fn(move |request: tonic::Request<Streaming<Q>>| {
            let answers = measured(call.clone(), method(engine.clone(), request.into_inner()));
            async move { Ok(tonic::Response::new(answers)) }
        });
        grpc.streaming(service, self.request).await
    }
}
