//! Writes: stateless validation, then enqueueing.

use isopod_etcd_core::{Command, Op, Reply, validate_delete_range, validate_put, validate_txn};
use isopod_kv::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, Error, PutRequest,
    PutResponse, TxnRequest, TxnResponse, request_op,
};
use prost::Message;
use tokio::sync::oneshot;

use super::queue::{QueuedRequest, Request};
use super::{Engine, expect_reply};
use crate::member::Outcome;

/// Extracts one variant of a reply.
macro_rules! reply_of {
    ($reply:expr, $kind:ident) => {
        expect_reply($reply, |reply| match reply {
            Reply::$kind(response) => Some(response),
            _ => None,
        })
    };
}
pub(super) use reply_of;

impl Engine {
    /// Writes one key.
    ///
    /// # Errors
    /// As etcd's `Put`.
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse, Error> {
        validate_put(&request)?;
        crate::metrics::PUTS.inc();
        let reply = self.propose(Op::Put(request)).await?;
        let mut response = reply_of!(reply, Put);
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Deletes a range.
    ///
    /// # Errors
    /// As etcd's `DeleteRange`.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        validate_delete_range(&request)?;
        crate::metrics::DELETES.inc();
        let reply = self.propose(Op::DeleteRange(request)).await?;
        let mut response = reply_of!(reply, DeleteRange);
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Compares and writes. A transaction without a write does not touch the log.
    ///
    /// # Errors
    /// As etcd's `Txn`.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let writes = validate_txn(&request, self.shared.config.max_txn_ops)?;
        crate::metrics::TXNS.inc();
        let mut response = if writes {
            reply_of!(self.propose(Op::Txn(request)).await?, Txn)
        } else {
            self.settle(is_serializable(&request, TXN_DEPTH)).await?;
            self.shared.state.read().read_txn(&request)?
        };
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Compacts history. With `physical`, waits until the memory is freed.
    ///
    /// # Errors
    /// As etcd's `Compact`.
    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Error> {
        let physical = request.physical;
        let reply = self.propose(Op::Compact(request)).await?;
        let mut response = reply_of!(reply, Compact);
        if physical {
            self.wait_for_scrub().await;
        }
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    async fn wait_for_scrub(&self) {
        loop {
            // Created before the check, so that no notification is missed.
            let scrubbed = self.live.scrubbed.notified();
            if !self.shared.state.read().needs_scrub() || self.live.stopped.is_cancelled() {
                return;
            }
            tokio::select! {
                () = scrubbed => {}
                () = self.live.stopped.cancelled() => {}
            }
        }
    }

    /// Proposes a command and waits for its reply.
    pub(super) async fn propose(&self, op: Op) -> Result<Reply, Error> {
        if self.shared.is_learner() {
            return Err(Error::NotSupportedForLearner);
        }
        let grows = op.adds_data();
        let command = Command { caller: super::caller::current(), ..op.into() };
        let bytes = command.encoded_len();
        if bytes > self.shared.config.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        if grows {
            self.check_quota(bytes).await?;
        }
        self.enqueue(command, bytes).await
    }

    pub(super) async fn enqueue(&self, command: Command, bytes: usize) -> Result<Reply, Error> {
        match self.request(Request::Propose(command), bytes).await? {
            Outcome::Applied(reply) => Ok(reply),
            _ => Err(Error::Stopped),
        }
    }

    /// Sends a request to the member and waits for the outcome.
    pub(crate) async fn request(&self, request: Request, bytes: usize) -> Result<Outcome, Error> {
        let (reply, outcome) = oneshot::channel();
        if let Some(pending) = self.try_run_inline(QueuedRequest { request, bytes, reply }) {
            self.live.queue.push(pending)?;
        }
        // The thread drops the sender only when it has ended.
        outcome.await.map_err(|_| Error::Stopped)?
    }

    /// Waits until the state contains all acknowledged writes, unless the read is serializable.
    pub(crate) async fn settle(&self, serializable: bool) -> Result<(), Error> {
        if serializable || self.shared.is_alone() {
            return Ok(());
        }
        if self.shared.is_learner() {
            return Err(Error::NotSupportedForLearner);
        }
        self.catch_up().await
    }

    /// Waits until the state contains all acknowledged writes. It also works on a learner.
    ///
    /// # Errors
    /// There is no leader, or it does not respond in time.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        if self.shared.is_alone() {
            return Ok(());
        }
        self.request(Request::Read, 0).await.map(drop)
    }
}

/// How deep to look into nested transactions. Deeper ones are refused before they get here.
const TXN_DEPTH: usize = 64;

/// Whether all of a transaction's reads are serializable, as in etcd.
fn is_serializable(request: &TxnRequest, depth: usize) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        Some(request_op::Request::RequestTxn(inner)) => depth > 0 && is_serializable(inner, depth - 1),
        _ => false,
    })
}
