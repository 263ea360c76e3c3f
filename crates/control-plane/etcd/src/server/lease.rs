//! The Lease service.

use std::sync::Arc;
use std::task::Poll;

use futures::future::FusedFuture;
use futures::{FutureExt, Stream, StreamExt};
use hyper::Response;
use isopod_etcd_core::{Caller, State};
use isopod_kv::{
    Error, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use tonic::body::Body;
use tonic::{Status, Streaming};

use super::rpc::Call;
use crate::engine::{Engine, as_caller};

pub(super) async fn grant(
    engine: Arc<Engine>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Error> {
    engine.lease_grant(request).await
}

pub(super) async fn revoke(
    engine: Arc<Engine>,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Error> {
    engine.lease_revoke(request.id).await
}

pub(super) async fn time_to_live(
    engine: Arc<Engine>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Error> {
    let authenticated = |state: &State, caller: &Caller| state.auth().check_authenticated(caller);
    let response = engine.checked(authenticated, engine.lease_time_to_live(request)).await?;
    // The keys are checked as they are returned, since the lease can get more of them while the leader is asked.
    let readable = |state: &State, caller: &Caller| {
        response.keys.iter().try_for_each(|key| state.auth().check_read(caller, key, &[]))
    };
    engine.checked(readable, async { Ok(()) }).await?;
    Ok(response)
}

pub(super) async fn leases(
    engine: Arc<Engine>,
    _request: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Error> {
    let check = |state: &State, caller: &Caller| {
        state.auth().check_authenticated(caller)?;
        state.leases().try_for_each(|(id, _)| state.check_lease_read(caller, id))
    };
    engine.checked(check, async { Ok(engine.lease_leases()) }).await
}

/// Sends one response per request, in order, until the client closes the stream. A client that requires a leader gets
/// an error when there is none, so that it renews its leases at another member.
pub(super) async fn keep_alive(call: Call) -> Response<Body> {
    let shutdown = call.shutdown.clone();
    let requires_leader = call.requires_leader();
    let credentials = call.credentials.clone();
    call.streaming(move |engine: Arc<Engine>, requests: Streaming<LeaseKeepAliveRequest>| {
        let requests = requests.take_until(shutdown.clone().cancelled_owned());
        let credentials = credentials.clone();
        let member = engine.clone();
        let answers = requests.then(move |request| {
            let (engine, credentials) = (engine.clone(), credentials.clone());
            async move {
                // Checked for each request, since permissions may be revoked while the stream is open.
                let caller = credentials.caller(&engine).await?;
                as_caller(caller, renew(&engine, request?)).await
            }
        });
        match requires_leader {
            true => until_leader_lost(member, answers).left_stream(),
            false => answers.right_stream(),
        }
    })
    .await
}

/// Forwards responses until the leader is lost, and then ends with that error.
fn until_leader_lost<T>(
    engine: Arc<Engine>,
    answers: impl Stream<Item = Result<T, Status>> + Send,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let mut lost = Box::pin(async move { engine.leader_lost().await }.fuse());
    let mut answers = Box::pin(answers.fuse());
    futures::stream::poll_fn(move |cx| {
        if lost.is_terminated() {
            return Poll::Ready(None);
        }
        match lost.poll_unpin(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(Error::NoLeader.into()))),
            Poll::Pending => answers.poll_next_unpin(cx),
        }
    })
}

/// A lease that is gone is answered with a TTL of 0.
async fn renew(engine: &Engine, request: LeaseKeepAliveRequest) -> Result<LeaseKeepAliveResponse, Status> {
    let check = |state: &State, caller: &Caller| {
        state.auth().check_authenticated(caller)?;
        state.check_lease_write(caller, request.id)
    };
    match engine.checked(check, engine.lease_keep_alive(request.id)).await {
        Ok(response) => Ok(response),
        Err(Error::LeaseNotFound) => {
            Ok(LeaseKeepAliveResponse { header: engine.shared().header(), id: request.id, ttl: 0 })
        }
        Err(error) => Err(error.into()),
    }
}
