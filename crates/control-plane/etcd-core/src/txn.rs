//! Writes: put, delete and transactions.
//!
//! A transaction checks everything that can fail before it changes anything, so it is atomic. Reads inside it see its
//! own earlier writes.
//!
//! A value that only the response needs (`prev_kv`, or a range in a transaction) may be unreadable on one member. That
//! member still makes every change, as the others do, and replaces the response with the error.

use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::request_op::Request;
use isopod_kv::response_op::Response;
use isopod_kv::{
    DeleteRangeRequest, DeleteRangeResponse, Error, KeyValue, PutRequest, PutResponse, RangeRequest,
    RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

use crate::history::{History, Record};
use crate::range::bounds;
use crate::state::State;
use crate::value::Value;

/// The revision being written.
pub(crate) struct Writer {
    main: i64,
    sub: u32,
    /// Why the response is incomplete.
    unreadable: Option<Error>,
}

impl Writer {
    /// Takes what was read for the response; a placeholder if that failed, which [`Writer::respond`] never returns.
    fn for_response<T: Default>(&mut self, read: Result<T, Error>) -> T {
        read.unwrap_or_else(|error| {
            self.unreadable.get_or_insert(error);
            T::default()
        })
    }

    fn respond<T>(self, response: T) -> Result<T, Error> {
        self.unreadable.map_or(Ok(response), Err)
    }

    /// The revision for response headers: the new one once something has changed.
    fn revision(&self) -> i64 {
        if self.sub == 0 { self.main - 1 } else { self.main }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision(), ..Default::default() })
    }
}

impl State {
    pub(crate) fn writer(&self) -> Writer {
        Writer { main: self.revision + 1, sub: 0, unreadable: None }
    }

    pub(crate) fn finish(&mut self, writer: &Writer) {
        self.revision = writer.revision();
    }

    pub(crate) fn put(&mut self, request: PutRequest) -> Result<PutResponse, Error> {
        self.check_put(&request)?;
        let mut writer = self.writer();
        let response = self.write_put(&mut writer, request);
        self.finish(&writer);
        writer.respond(response)
    }

    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        let mut writer = self.writer();
        let response = self.write_delete(&mut writer, request);
        self.finish(&writer);
        writer.respond(response)
    }

    /// Runs the branches in `path`, which comes from [`State::choose`].
    pub(crate) fn txn(&mut self, request: TxnRequest, path: Vec<bool>) -> Result<TxnResponse, Error> {
        self.check_ops(&request, &mut path.iter().copied())?;
        let mut writer = self.writer();
        let response = self.write_txn(&mut writer, request, &mut path.into_iter());
        self.finish(&writer);
        writer.respond(response)
    }

    /// A transaction that only reads, without a command.
    ///
    /// # Errors
    /// A revision that is compacted or not reached; a value that cannot be read.
    ///
    /// # Panics
    /// When the transaction contains a write.
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let succeeded = self.holds_all(&request.compare)?;
        let ops = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(ResponseOp::from(match &op.request {
                Some(Request::RequestRange(range)) => Response::ResponseRange(self.range(range)?),
                Some(Request::RequestTxn(inner)) => Response::ResponseTxn(self.read_txn(inner)?),
                Some(_) => panic!("a write needs a command"),
                None => continue,
            }));
        }
        Ok(TxnResponse { header: self.header(), succeeded, responses })
    }

    /// Evaluates the comparisons of a transaction and of those nested in the branches taken, outermost first. All
    /// of them look at the state before the first write.
    pub(crate) fn choose(&self, request: &TxnRequest, path: &mut Vec<bool>) -> Result<(), Error> {
        let succeeded = self.holds_all(&request.compare)?;
        path.push(succeeded);
        for op in branch(request, succeeded) {
            if let Some(Request::RequestTxn(inner)) = &op.request {
                self.choose(inner, path)?;
            }
        }
        Ok(())
    }

    fn check_ops(&self, request: &TxnRequest, path: &mut impl Iterator<Item = bool>) -> Result<(), Error> {
        let succeeded = path.next().expect("one choice for each transaction on the path");
        for op in branch(request, succeeded) {
            match &op.request {
                Some(Request::RequestRange(range)) => self.check_revision(range.revision).map(drop)?,
                Some(Request::RequestPut(put)) => self.check_put(put)?,
                Some(Request::RequestTxn(inner)) => self.check_ops(inner, path)?,
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(())
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        let needs_previous = request.ignore_value || request.ignore_lease;
        if needs_previous && self.live(&request.key).is_none() {
            return Err(Error::KeyNotFound);
        }
        if request.lease != 0 && !self.leases.contains(request.lease) {
            return Err(Error::LeaseNotFound);
        }
        Ok(())
    }

    fn write_txn(
        &mut self,
        writer: &mut Writer,
        request: TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> TxnResponse {
        let succeeded = path.next().expect("one choice for each transaction on the path");
        let ops = if succeeded { request.success } else { request.failure };
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(ResponseOp::from(match op.request {
                Some(Request::RequestRange(range)) => {
                    Response::ResponseRange(self.range_in_txn(writer, &range))
                }
                Some(Request::RequestPut(put)) => Response::ResponsePut(self.write_put(writer, put)),
                Some(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(self.write_delete(writer, &delete))
                }
                Some(Request::RequestTxn(inner)) => {
                    Response::ResponseTxn(self.write_txn(writer, inner, path))
                }
                // As etcd: an operation without a request is skipped.
                None => continue,
            }));
        }
        TxnResponse { header: writer.header(), succeeded, responses }
    }

    fn range_in_txn(&self, writer: &mut Writer, request: &RangeRequest) -> isopod_kv::RangeResponse {
        let revision = if request.revision > 0 { request.revision } else { i64::MAX };
        let mut response = writer.for_response(self.range_at(request, revision));
        response.header = writer.header();
        response
    }

    fn write_put(&mut self, writer: &mut Writer, request: PutRequest) -> PutResponse {
        let previous = self.live(&request.key).cloned();
        // A copy, because the request's key may be a slice that keeps the whole request in memory.
        let key =
            previous.as_ref().map_or_else(|| Bytes::copy_from_slice(&request.key), |old| old.key.clone());
        let kept_value = previous.as_ref().filter(|_| request.ignore_value).map(|previous| previous.slot());
        let mut kv = KeyValue {
            key,
            create_revision: writer.main,
            mod_revision: writer.main,
            version: 1,
            value: request.value,
            lease: request.lease,
        };
        if let Some(previous) = &previous {
            kv.create_revision = previous.create_revision;
            kv.version = previous.version + 1;
            if request.ignore_lease {
                kv.lease = previous.lease;
            }
        }
        let old_lease = previous.as_ref().map_or(0, |previous| previous.lease);
        if old_lease != kv.lease {
            self.leases.detach(old_lease, &kv.key);
            self.leases.attach(kv.lease, &kv.key);
        }
        self.live_keys += usize::from(previous.is_none());
        self.append(writer, kv, kept_value);
        let prev_kv =
            previous.filter(|_| request.prev_kv).map(|previous| writer.for_response(previous.key_value()));
        PutResponse { header: writer.header(), prev_kv }
    }

    fn write_delete(&mut self, writer: &mut Writer, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let doomed = self.live_in(&request.key, &request.range_end);
        for record in &doomed {
            self.delete_record(writer, record);
        }
        let prev_kvs = if request.prev_kv {
            writer.for_response(doomed.iter().map(|record| record.key_value()).collect())
        } else {
            Vec::new()
        };
        DeleteRangeResponse { header: writer.header(), deleted: doomed.len() as i64, prev_kvs }
    }

    /// Deletes a key that exists.
    pub(crate) fn delete_record(&mut self, writer: &mut Writer, record: &Record) {
        self.leases.detach(record.lease, &record.key);
        self.live_keys -= 1;
        let kv = KeyValue { key: record.key.clone(), mod_revision: writer.main, ..Default::default() };
        self.append(writer, kv, None);
    }

    fn append(&mut self, writer: &mut Writer, mut kv: KeyValue, value: Option<Value>) {
        // All versions of a key share one allocation for the key.
        let history = self.keys.get_mut(&kv.key);
        if let Some(history) = &history {
            kv.key = history.latest().key.clone();
        }
        let record = Arc::new(Record::new(kv, writer.sub, value));
        debug_assert!(
            self.log.back().is_none_or(|last| last.revision() < record.revision()),
            "changes are logged in the order of their revisions"
        );
        debug_assert!(
            match history.as_ref().and_then(|history| history.live()) {
                Some(_) if record.is_tombstone() => true,
                Some(live) =>
                    (record.version, record.create_revision) == (live.version + 1, live.create_revision),
                None => (record.version, record.create_revision) == (1, record.mod_revision),
            },
            "a version follows on from the key's live one, and only a live key is deleted"
        );
        writer.sub += 1;
        self.size += record.size();
        self.usage.append(history.as_ref().map(|history| &**history.latest()), &record);
        self.log.push_back(record.clone());
        match history {
            Some(history) => history.push(record),
            None => {
                self.keys.insert(record.key.clone(), History::One(record));
            }
        }
    }

    /// The newest version of a key that exists.
    pub(crate) fn live(&self, key: &[u8]) -> Option<&Arc<Record>> {
        self.keys.get(key).and_then(History::live)
    }

    /// The newest versions of the keys that exist in a range, in order.
    fn live_in(&self, key: &Bytes, range_end: &Bytes) -> Vec<Arc<Record>> {
        if range_end.is_empty() {
            return self.live(key).cloned().into_iter().collect();
        }
        let Some(bounds) = bounds(key, range_end) else { return Vec::new() };
        self.keys.range::<[u8], _>(bounds).filter_map(|(_, history)| history.live().cloned()).collect()
    }
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}
