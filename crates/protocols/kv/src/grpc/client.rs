//! [`Store`] as calls to the current endpoint.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::StreamExt;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::rpc::{method, ready, unary};
use super::watch;
use crate::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, Error, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse, Store, TxnRequest, TxnResponse, WatchCreateRequest, WatchStream,
};

/// A client for a list of endpoints. Calls are cheap, since a channel is a handle to a shared connection.
pub(super) struct Client {
    /// Returns one channel for each endpoint.
    channels: Box<dyn Fn() -> Arc<[Channel]> + Send + Sync>,
    endpoints: usize,
    /// Index of the endpoint that answered last.
    current: AtomicUsize,
}

impl Client {
    pub(super) fn new(channels: impl Fn() -> Arc<[Channel]> + Send + Sync + 'static) -> Client {
        Client { endpoints: channels().len(), channels: Box::new(channels), current: AtomicUsize::new(0) }
    }

    /// Makes one attempt at the current endpoint, and switches to the next if it is unavailable.
    async fn once<R, F>(&self, call: impl FnOnce(Channel) -> F) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let index = self.current.load(Ordering::Relaxed);
        let channels = (self.channels)();
        let result = call(channels[index].clone()).await;
        if matches!(&result, Err(error) if error.is_unavailable()) {
            let next = (index + 1) % channels.len();
            // Losing this race is fine: another call has switched already.
            let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
        }
        result
    }

    /// Tries each endpoint in turn; only for read-only requests.
    async fn read<R, F>(&self, call: impl Fn(Channel) -> F) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let mut result = self.once(&call).await;
        for _ in 1..self.endpoints.max(2) {
            match &result {
                Err(error) if error.is_unavailable() => result = self.once(&call).await,
                _ => break,
            }
        }
        result
    }
}

#[async_trait]
impl Store for Client {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.read(|channel| {
            let request = request.clone();
            async move { unary(&channel, method::RANGE, request).await }
        })
        .await
    }

    async fn put(&self, request: PutRequest) -> Result<PutResponse, Error> {
        self.once(|channel| async move { unary(&channel, method::PUT, request).await }).await
    }

    async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        self.once(|channel| async move { unary(&channel, method::DELETE_RANGE, request).await }).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.once(|channel| async move { unary(&channel, method::TXN, request).await }).await
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        let request = CompactionRequest { revision, physical: false };
        let _: CompactionResponse =
            self.once(|channel| async move { unary(&channel, method::COMPACT, request).await }).await?;
        Ok(())
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<WatchStream, Error> {
        self.read(|channel| watch::open(channel, request.clone())).await
    }

    async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        self.once(|channel| async move { unary(&channel, method::LEASE_GRANT, request).await }).await
    }

    async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        let request = LeaseRevokeRequest { id };
        let _: LeaseRevokeResponse =
            self.once(|channel| async move { unary(&channel, method::LEASE_REVOKE, request).await }).await?;
        Ok(())
    }

    async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        self.read(|channel| keep_alive(channel, id)).await
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.read(|channel| {
            let request = request.clone();
            async move { unary(&channel, method::LEASE_TIME_TO_LIVE, request).await }
        })
        .await
    }

    async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.read(|channel| async move { unary(&channel, method::LEASE_LEASES, LeaseLeasesRequest {}).await })
            .await
    }

    async fn status(&self) -> Result<StatusResponse, Error> {
        self.read(|channel| async move { unary(&channel, method::STATUS, StatusRequest {}).await }).await
    }
}

/// Renews a lease on a new stream: the method is bidirectional, but each request has one response.
async fn keep_alive(channel: Channel, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
    let mut grpc = ready(&channel).await?;
    let codec = ProstCodec::<LeaseKeepAliveRequest, LeaseKeepAliveResponse>::default();
    let requests = tonic::Request::new(futures::stream::iter([LeaseKeepAliveRequest { id }]));
    let path = http::uri::PathAndQuery::from_static(method::LEASE_KEEP_ALIVE);
    let mut answers = grpc.streaming(requests, path, codec).await?.into_inner();
    match answers.next().await {
        Some(Ok(answer)) if answer.ttl > 0 => Ok(answer),
        // This is how the server reports an expired lease.
        Some(Ok(_)) => Err(Error::LeaseNotFound),
        Some(Err(status)) => Err(status.into()),
        None => Err(Error::other(crate::Code::Unavailable, "the keep-alive stream ended without a response")),
    }
}
