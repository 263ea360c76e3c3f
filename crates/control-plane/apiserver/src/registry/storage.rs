//! Reads and writes of single objects in the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use isopod_api::Value;
use isopod_api::codec::proto::Message;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_component_server::traces::{Kind, Span};
use isopod_kv::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, Store, TxnRequest,
    TxnResponse, response_op,
};

use super::Stored;
use crate::cache::entry::Template;
use crate::cache::resource::Announced;
use crate::cache::{Entry, Json, Prepared, Unversioned};

/// The newest known state of an object.
#[derive(Debug, Clone)]
pub struct CurrentObject {
    /// The object in the storage version, with its resourceVersion.
    pub object: Value,
    /// Revision of the last change.
    pub revision: i64,
    /// The stored value, which may have another version, media type or encryption key than a write would use. `None`
    /// if only the cache was asked, which may be behind the store.
    pub bytes: Option<Bytes>,
}

/// How a write to one key ended.
#[derive(Debug)]
pub enum Outcome<T> {
    /// Written, or deleted.
    Done(T),
    /// The key was changed concurrently; has its current value.
    Conflict(Option<CurrentObject>),
}

/// The format in which a write returns its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseFormat {
    /// The caller reads its fields.
    Value,
    /// It will be sent as JSON.
    Json,
    /// It will be sent as protobuf, or not at all.
    Protobuf,
}

/// An object as a write leaves it, in the storage version.
#[derive(Debug)]
pub enum WrittenObject {
    /// Decoded.
    Value(Value),
    /// Ready to send as JSON.
    Json(Json),
    /// Ready to send as protobuf.
    Protobuf(Message),
}

impl WrittenObject {
    /// The object as a value.
    pub fn into_value(self) -> Value {
        match self {
            WrittenObject::Value(object) => object,
            WrittenObject::Json(json) => json.value(),
            WrittenObject::Protobuf(message) => message.object(),
        }
    }
}

/// What a write retains of its object while it waits for the store with hundreds of others. Dropping the value early
/// lets the next request reuse its memory while that is still in the CPU caches.
enum CachedForm {
    Value(Value),
    Encoded(Unversioned),
}

impl CachedForm {
    fn of(object: Value, stored: Option<Unversioned>, wanted: ResponseFormat) -> CachedForm {
        match (wanted, stored) {
            (ResponseFormat::Json, Some(stored @ Unversioned::Json(_)))
            | (ResponseFormat::Protobuf, Some(stored @ Unversioned::Protobuf(_))) => {
                CachedForm::Encoded(stored)
            }
            (ResponseFormat::Json, Some(_)) => CachedForm::Encoded(Unversioned::Json(Template::new(&object))),
            _ => CachedForm::Value(object),
        }
    }

    fn at(self, revision: i64) -> WrittenObject {
        match self {
            CachedForm::Value(mut object) => {
                set_revision(&mut object, revision);
                WrittenObject::Value(object)
            }
            CachedForm::Encoded(Unversioned::Json(template)) => WrittenObject::Json(template.at(revision)),
            CachedForm::Encoded(Unversioned::Protobuf(message)) => {
                WrittenObject::Protobuf(message.at(revision))
            }
        }
    }
}

/// The failure of a store as clients see it.
pub fn store_error(error: &isopod_kv::Error) -> Status {
    match error {
        isopod_kv::Error::Compacted => {
            Status::expired("The resourceVersion for the provided list is too old.")
        }
        isopod_kv::Error::RequestTooLarge => Status::too_large("etcdserver: request is too large"),
        isopod_kv::Error::NoSpace => crate::store_space::insufficient_storage(),
        isopod_kv::Error::TooManyRequests => Status::too_many_requests(error.to_string(), 1),
        e if e.is_unavailable() => Status::service_unavailable(e.to_string()),
        e => Status::internal(e),
    }
}

/// Puts the revision into an object's metadata.
pub fn set_revision(object: &mut Value, revision: i64) {
    object.metadata_mut().set(ObjectMeta::RESOURCE_VERSION, revision.to_string());
}

/// The store's gRPC service, which names the spans of calls to it.
const KV: &str = "etcdserverpb.KV";

/// Makes a call of the KV service in a span, whose context goes to an external etcd as gRPC metadata.
pub(super) fn traced<'a, T: Send + 'a>(
    method: &str,
    call: BoxFuture<'a, Result<T, isopod_kv::Error>>,
) -> BoxFuture<'a, Result<T, isopod_kv::Error>> {
    let span = Span::call(KV, method);
    if !span.is_on() {
        return call;
    }
    let mut metadata = http::HeaderMap::new();
    span.inject(&mut metadata);
    Box::pin(async move {
        let result = isopod_kv::grpc::with_metadata(metadata, call).await;
        span.end(result)
    })
}

/// One object's key-value as the store has it now.
pub async fn get_kv(store: &dyn Store, key: String) -> Result<Option<KeyValue>, Status> {
    let response = traced("Range", store.range(RangeRequest::key(key))).await.map_err(|e| store_error(&e))?;
    Ok(response.kvs.into_iter().next())
}

impl Stored {
    /// The object as the store has it now; the cache saves decoding when it is up to date.
    pub async fn current(&self, namespace: &str, name: &str) -> Result<Option<CurrentObject>, Status> {
        match get_kv(self.store(), self.store_key(namespace, name)).await? {
            Some(kv) => self.current_of(&kv).await.map(Some),
            None => Ok(None),
        }
    }

    /// The cache keeps the answers of a conversion webhook that has been corrected since, which must not be written back.
    fn trusts_cache(&self) -> bool {
        !self.form.asks_webhook()
    }

    fn cached_at(&self, key: &str, revision: i64) -> Option<Arc<Entry>> {
        self.cache.get(key).filter(|entry| entry.revision == revision && self.trusts_cache())
    }

    /// The object as the cache has it. A write that starts from it finds out by its comparison whether it is current.
    pub(super) fn cached(&self, namespace: &str, name: &str) -> Option<CurrentObject> {
        let key = self.key(namespace, name);
        let entry = self.cache.base_of_update(&key).filter(|_| self.trusts_cache())?;
        Some(CurrentObject {
            object: self.cache.take_object(&key, &entry),
            revision: entry.revision,
            bytes: None,
        })
    }

    /// The stored value, if the object is still at `revision`.
    pub(super) async fn confirm(
        &self,
        namespace: &str,
        name: &str,
        revision: i64,
    ) -> Result<Outcome<Bytes>, Status> {
        Ok(match get_kv(self.store(), self.store_key(namespace, name)).await? {
            Some(kv) if kv.mod_revision == revision => Outcome::Done(kv.value),
            Some(kv) => Outcome::Conflict(Some(self.current_of(&kv).await?)),
            None => Outcome::Conflict(None),
        })
    }

    /// The entry as the store has it now, ready to send.
    pub async fn entry(&self, namespace: &str, name: &str) -> Result<Option<Arc<Entry>>, Status> {
        let key = self.key(namespace, name);
        // Concurrent readers share one fetch of the store's revision. Under write load the cache usually lags slightly,
        // and the object is read from the store; so is one missing from the cache, which may exist but be undecodable.
        if !self.cache.spec.asks_others() && self.cache.get(&key).is_some() {
            let now = self.feed.current().await.map_err(|e| store_error(&e))?;
            if self.feed.progress() >= now
                && let Some(entry) = self.cache.get(&key)
            {
                return Ok(Some(entry));
            }
        }
        let Some(kv) = get_kv(self.store(), self.store_key(namespace, name)).await? else { return Ok(None) };
        if let Some(entry) = self.cached_at(&key, kv.mod_revision) {
            return Ok(Some(entry));
        }
        let object = self.decode(&self.store_key(namespace, name), &kv.value).await?;
        Ok(Some(Arc::new(self.cache.spec.prepare(&object, &kv.value).entry(&key, kv.mod_revision))))
    }

    /// Decodes a key-value.
    pub async fn current_of(&self, kv: &KeyValue) -> Result<CurrentObject, Status> {
        let key = self.cache.suffix(&kv.key).unwrap_or_default();
        let bytes = Some(kv.value.clone());
        if let Some(entry) = self.cached_at(key, kv.mod_revision) {
            return Ok(CurrentObject { object: entry.object(), revision: kv.mod_revision, bytes });
        }
        let store_key = String::from_utf8_lossy(&kv.key);
        let mut object = self.decode(&store_key, &kv.value).await?;
        set_revision(&mut object, kv.mod_revision);
        Ok(CurrentObject { object, revision: kv.mod_revision, bytes })
    }

    /// Writes an object if its key is at `expected` (0: does not exist), and gives it with its new resourceVersion.
    pub async fn put(
        &self,
        mut object: Value,
        expected: i64,
        lease: i64,
        wanted: ResponseFormat,
    ) -> Result<Outcome<WrittenObject>, Status> {
        object.metadata_mut().remove(ObjectMeta::RESOURCE_VERSION);
        let key = self.key(object.metadata().namespace(), object.metadata().name());
        let store_key = format!("{}{key}", self.cache.spec.prefix);
        Span::current_event("About to store object in database");
        let mut span = Span::nested(
            Kind::Internal,
            if expected == 0 { "Create etcd3" } else { "GuaranteedUpdate etcd3" },
        );
        span.text("key", &store_key).text("resource", &self.plural).event("About to Encode");
        let foreign = self.form.foreign(&object).await?;
        let (value, message) = self.encode(&store_key, foreign.as_ref().unwrap_or(&object))?;
        span.event("Encode succeeded");
        if let Some(foreign) = foreign {
            // Return the webhook's conversion, which is what readers will see.
            object = self.in_served_version(self.form.revive(foreign)?).await?;
        } else if self.form.definition().is_some() && object.get("status").is_none() {
            // A create drops the status, and readers get the CRD's default for it.
            object = self.form.revive(object)?;
        }
        if cfg!(debug_assertions) && !self.cache.spec.asks_others() {
            let read = (self.cache.spec.decode)(&store_key, &value).ok();
            assert_eq!(read.as_ref(), Some(&object), "a restart would not read what the cache serves");
        }
        let store_key = Bytes::from(store_key);
        let encoded = self.cache.is_ready().then(|| {
            message.map_or_else(|| Unversioned::Json(Template::new(&object)), Unversioned::Protobuf)
        });
        let prepared = encoded.clone().map(|encoded| Prepared::encoded(encoded, &object, &self.form));
        let shared = (expected != 0 || self.cache.is_shared()).then(|| object.clone());
        let kept = CachedForm::of(object, encoded, wanted);
        // Yield so that other ready writes reach the store together and share one fsync. A lone write is not delayed.
        tokio::task::yield_now().await;
        if let Some(prepared) = prepared {
            self.cache.announce(&key, Announced { value: value.clone(), prepared, object: shared });
        }
        let put = PutRequest { key: store_key.clone(), value, lease, ..PutRequest::default() };
        let refused = match span.scope(std::pin::pin!(self.commit(store_key, expected, put.into()))).await {
            Ok(Outcome::Done(revision)) => return Ok(Outcome::Done(kept.at(revision))),
            Ok(Outcome::Conflict(now)) => Ok(Outcome::Conflict(now)),
            Err(status) => Err(status),
        };
        self.cache.retract(&key);
        refused
    }

    /// Deletes an object if its key is at `expected`.
    pub async fn remove(&self, namespace: &str, name: &str, expected: i64) -> Result<Outcome<i64>, Status> {
        let key = Bytes::from(self.store_key(namespace, name));
        let delete = DeleteRangeRequest::key(key.clone());
        self.commit(key, expected, delete.into()).await
    }

    async fn commit(&self, key: Bytes, expected: i64, operation: RequestOp) -> Result<Outcome<i64>, Status> {
        let compare = Compare::mod_revision_is(key.clone(), expected);
        let otherwise = RangeRequest::key(key);
        let request = TxnRequest::new(vec![compare], vec![operation], vec![otherwise.into()]);
        let response = traced("Txn", self.store().txn(request)).await.map_err(|e| store_error(&e))?;
        Span::current_event("Txn call completed");
        if response.succeeded {
            let revision = response.header.map_or(0, |h| h.revision);
            self.written.fetch_max(revision, Ordering::AcqRel);
            return Ok(Outcome::Done(revision));
        }
        match found(response) {
            Some(kv) => Ok(Outcome::Conflict(Some(self.current_of(&kv).await?))),
            None => Ok(Outcome::Conflict(None)),
        }
    }
}

/// The key-value that the failure branch of a transaction read.
fn found(response: TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use isopod_client::{Clock, SystemClock};
    use isopod_component_server::traces::{Config, Tracer};

    use super::*;

    #[tokio::test]
    async fn only_a_traced_call_sends_a_trace_context_to_an_external_etcd() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = isopod_kv::grpc::connect(&[listener.local_addr().unwrap().to_string()], None).unwrap();
        let (sender, mut parents) = tokio::sync::mpsc::channel(2);
        let etcd = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            sender.try_send(request.headers().get("traceparent").cloned()).unwrap();
            let unimplemented = http::Response::builder().header("grpc-status", "12");
            std::future::ready(unimplemented.body(http_body_util::Empty::<Bytes>::new()))
        });
        tokio::spawn(async move {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(stream, etcd)
                .await
        });
        let directory = tempfile::tempdir().unwrap();
        let collector = format!("unix://{}/otlp.sock", directory.path().display());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let tracer = Tracer::start(Some(&Config::new(Some(&collector), Some(0)).unwrap()), &[], &clock);
        let (request, mut own) = (tracer.root(Kind::Server, "GET"), http::HeaderMap::new());
        request.inject(&mut own);

        request.scope(get_kv(&*store, "/a".to_owned())).await.unwrap_err();
        let sent = parents.recv().await.unwrap().unwrap();
        let trace_id = |parent: &http::HeaderValue| parent.as_bytes()[3..35].to_vec();
        assert_eq!(trace_id(&sent), trace_id(&own["traceparent"]));
        assert_ne!(sent, own["traceparent"], "the call has a span of its own");
        get_kv(&*store, "/a".to_owned()).await.unwrap_err();
        assert_eq!(parents.recv().await, Some(None));
    }
}
