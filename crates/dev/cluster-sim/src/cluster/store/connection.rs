//! The connection of one life of an API server to the store.

use std::cell::Cell;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{Stream, StreamExt as _};
use isopod_etcd_core::{Filters, KeyRange, MAX_TXN_OPS, Op, Reply, validate_txn};
use isopod_kv::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Error, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusResponse, TxnRequest, TxnResponse, WatchControl, WatchCreateRequest, WatchResponse, WatchStream,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{STALL, Store};
use crate::cluster::conditions::{Conditions, Latency};
use crate::cluster::relay::{Interruption, Relay};
use crate::world::Component;

/// A connection. Requests and responses take time, so that other writes fall between a read and the write based on it.
pub(in crate::cluster) struct Connection {
    pub(in crate::cluster) store: Arc<Store>,
    pub(in crate::cluster) conditions: Conditions,
    pub(in crate::cluster) server: Component,
    pub(in crate::cluster) latency: Latency,
    /// Once this is cancelled, every call waits for ever.
    pub(in crate::cluster) life: CancellationToken,
}

/// Commits an operation, whose reply has the same name.
macro_rules! commit {
    ($store:expr, $operation:ident, $request:expr) => {
        $store.commit(Op::$operation($request)).map(|reply| match reply {
            Reply::$operation(response) => response,
            other => unreachable!("the reply to another operation: {other:?}"),
        })
    };
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl Connection {
    async fn call<T>(&self, execute: impl FnOnce(&Store) -> Result<T, Error>) -> Result<T, Error> {
        self.travel().await?;
        self.read(execute).await
    }

    /// A call that changes nothing needs only one timer: what matters is that its result is old when it arrives.
    async fn read<T>(&self, execute: impl FnOnce(&Store) -> Result<T, Error>) -> Result<T, Error> {
        let response = execute(&self.store);
        self.travel().await?;
        response
    }

    async fn travel(&self) -> Result<(), Error> {
        let has_arrived = self.conditions.carry(self.server, self.latency).await;
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        if has_arrived { Ok(()) } else { Err(Error::TimeoutDueToConnectionLost) }
    }
}

/// A watch's place in the history.
struct Cursor {
    store: Arc<Store>,
    range: KeyRange,
    filters: Filters,
    next_revision: i64,
    progress: Arc<Notify>,
}

struct Progress(Arc<Notify>);

impl WatchControl for Progress {
    fn request_progress(&self) {
        self.0.notify_one();
    }
}

impl Cursor {
    /// One response for each revision, so that an API server sees every intermediate state.
    async fn next(&mut self) -> WatchResponse {
        let mut committed = self.store.committed.subscribe();
        let mut wants_progress = false;
        loop {
            let (batch, revision) = {
                let state = &self.store.data.lock().state;
                (state.events(&self.range, self.filters, self.next_revision, 1, usize::MAX), state.revision())
            };
            let response = WatchResponse { header: header(revision), ..WatchResponse::default() };
            let batch = match batch {
                Ok(batch) => batch.read().expect("values are in memory"),
                Err(compact_revision) => {
                    return WatchResponse { canceled: true, compact_revision, ..response };
                }
            };
            self.next_revision = batch.next_revision;
            if wants_progress && !batch.events.is_empty() {
                self.progress.notify_one();
            }
            if wants_progress || !batch.events.is_empty() {
                return WatchResponse { events: batch.events, ..response };
            }
            tokio::select! {
                biased;
                _ = committed.changed() => {}
                () = self.progress.notified() => wants_progress = true,
            }
        }
    }

    fn responses(self) -> impl Stream<Item = WatchResponse> {
        futures::stream::unfold(Some(self), async |cursor| {
            let mut cursor = cursor?;
            let response = cursor.next().await;
            let rest = (!response.canceled).then_some(cursor);
            Some((response, rest))
        })
    }
}

#[async_trait]
impl isopod_kv::Store for Connection {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.read(|store| store.data.lock().state.range(&request)).await
    }

    async fn put(&self, request: PutRequest) -> Result<PutResponse, Error> {
        self.call(|store| commit!(store, Put, request)).await
    }

    async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        self.call(|store| commit!(store, DeleteRange, request)).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        if let Ok(Some(time)) = STALL.try_with(Cell::take) {
            tokio::time::sleep(time).await;
        }
        self.call(|store| validate_txn(&request, MAX_TXN_OPS).and_then(|_| commit!(store, Txn, request)))
            .await
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.call(|store| {
            store.commit(Op::Compact(CompactionRequest { revision, physical: false }))?;
            store.data.lock().state.scrub(usize::MAX);
            Ok(())
        })
        .await
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<WatchStream, Error> {
        let created = self.call(|store| Ok(store.data.lock().state.revision())).await?;
        let progress = Arc::new(Notify::new());
        let cursor = Cursor {
            store: self.store.clone(),
            filters: Filters::new(&request.filters, request.prev_kv),
            next_revision: if request.start_revision == 0 { created + 1 } else { request.start_revision },
            range: KeyRange { key: request.key, range_end: request.range_end },
            progress: progress.clone(),
        };
        let store = self.store.clone();
        let concerns = move |response: &WatchResponse, resource: &str| {
            let catalog = &store.data.lock().catalog;
            let changed = response.events.iter().filter_map(|event| event.kv.as_ref());
            changed.filter_map(|kv| catalog.resource_of(&kv.key)).any(|(plural, _)| plural == resource)
        };
        let (conditions, server) = (self.conditions.clone(), self.life.clone());
        let relay = Relay { conditions, receiver: self.server, latency: self.latency, server };
        let responses = relay.carry(cursor.responses(), concerns).map(|arrival| {
            arrival.map_err(|interruption| match interruption {
                Interruption::Broken => Error::WatchCanceled,
                Interruption::Expired => Error::Compacted,
            })
        });
        Ok(WatchStream::new(created, responses, Box::new(Progress(progress))))
    }

    async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        let id = if request.id == 0 { rand::random_range(1..i64::MAX) } else { request.id };
        self.call(|store| {
            let granted = commit!(store, LeaseGrant, LeaseGrantRequest { id, ..request })?;
            store.data.lock().lessor.start(id, granted.ttl, store.started.elapsed());
            Ok(granted)
        })
        .await
    }

    async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        self.call(|store| store.revoke(id)).await
    }

    async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        self.call(|store| {
            let mut data = store.data.lock();
            let ttl = data.state.lease(id).ok_or(Error::LeaseNotFound)?.ttl_s;
            data.lessor.start(id, ttl, store.started.elapsed());
            Ok(LeaseKeepAliveResponse { header: header(data.state.revision()), id, ttl })
        })
        .await
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.call(|store| {
            let (data, id) = (store.data.lock(), request.id);
            let (lease, remaining) =
                (data.state.lease(id), data.lessor.remaining(id, store.started.elapsed()));
            Ok(LeaseTimeToLiveResponse {
                header: header(data.state.revision()),
                id,
                ttl: remaining.map_or(-1, |remaining| remaining.as_secs().cast_signed()),
                granted_ttl: lease.map_or(0, |lease| lease.ttl_s),
                keys: lease
                    .filter(|_| request.keys)
                    .into_iter()
                    .flat_map(|lease| &lease.keys)
                    .cloned()
                    .collect(),
            })
        })
        .await
    }

    async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.call(|store| {
            let state = &store.data.lock().state;
            let leases = state.leases().map(|(id, _)| LeaseStatus { id }).collect();
            Ok(LeaseLeasesResponse { header: header(state.revision()), leases })
        })
        .await
    }

    async fn status(&self) -> Result<StatusResponse, Error> {
        let header = self.call(|store| Ok(header(store.data.lock().state.revision()))).await?;
        Ok(StatusResponse { header, version: "3.6.0".to_owned(), ..StatusResponse::default() })
    }
}
