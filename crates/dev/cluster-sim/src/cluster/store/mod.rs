//! The store: the product's etcd state machine without its log and disk. Every commit is reported as it happens.
//!
//! It stands for a healthy etcd cluster, so it never fails or loses a write. Only the [connections](connection) to it do.

mod catalog;
mod connection;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use isopod_etcd_core::{Filters, Header, KeyRange, Lessor, Op, Reply, Restore, State, StoredRecord};
use isopod_kv::{Error, KeyValue, LeaseRevokeRequest, PutRequest, RangeRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::observer::Observer;
use crate::world::{Occurrence, Request, Write};
use catalog::{Catalog, Decoded};
pub(super) use connection::Connection;

/// How far `isopod snapshot restore` raises the revision above the last one that was served.
const RESTORE_BUMP: i64 = 1_000_000_000;

/// How often expired leases are revoked.
const EXPIRY_PERIOD: Duration = Duration::from_secs(1);

/// As a key and as the end of a range, this stands for all keys.
const ALL: Bytes = Bytes::from_static(&[0]);

tokio::task_local! {
    /// The request that the current task serves. An API server writes on the task of the request.
    pub(super) static CAUSE: Arc<Request>;
    /// How long the first transaction of that request is held up.
    pub(super) static STALL: Cell<Option<Duration>>;
}

/// The store.
pub(super) struct Store {
    data: Mutex<Data>,
    /// Wakes the watches.
    committed: watch::Sender<()>,
    observer: Observer,
    started: Instant,
}

struct Data {
    state: State,
    lessor: Lessor,
    catalog: Catalog,
    /// The current objects, so that each version is decoded once.
    objects: BTreeMap<Bytes, Decoded>,
    snapshot: Option<(Header, Vec<KeyValue>)>,
}

impl Store {
    pub(super) fn start(observer: Observer) -> Arc<Self> {
        let data = Data {
            state: State::default(),
            lessor: Lessor::default(),
            catalog: Catalog::new(),
            objects: BTreeMap::new(),
            snapshot: None,
        };
        let (data, committed) = (Mutex::new(data), watch::Sender::default());
        let store = Arc::new(Self { data, committed, observer, started: Instant::now() });
        tokio::spawn(store.clone().expire_leases());
        store
    }

    async fn expire_leases(self: Arc<Self>) {
        loop {
            tokio::time::sleep(EXPIRY_PERIOD).await;
            let expired = self.data.lock().lessor.expired(self.started.elapsed(), usize::MAX, EXPIRY_PERIOD);
            for id in expired {
                let _ = self.revoke(id);
            }
        }
    }

    fn revoke(&self, id: i64) -> Result<(), Error> {
        self.data.lock().lessor.remove(id);
        self.commit(Op::LeaseRevoke(LeaseRevokeRequest { id })).map(drop)
    }

    fn commit(&self, op: Op) -> Result<Reply, Error> {
        let mut data = self.data.lock();
        let index = data.state.applied_index() + 1;
        let applied = data.state.apply(index, 1, op.into());
        if let Some(revision) = applied.changed {
            let writes = data.writes(revision);
            drop(data);
            writes.into_iter().for_each(|write| self.observer.record(Occurrence::Write(write)));
            self.committed.send_replace(());
        }
        applied.reply
    }

    /// Gives an object a new resourceVersion and changes nothing else. Returns whether it exists.
    pub(super) fn touch(&self, group: &str, resource: &str, namespace: &str, name: &str) -> bool {
        let key = self.data.lock().catalog.key(group, resource, namespace, name);
        let put = PutRequest { ignore_value: true, ignore_lease: true, ..PutRequest::new(key, "") };
        self.commit(Op::Put(put)).is_ok()
    }

    /// Saves the keys and leases. Their history is not needed, since a restore compacts it.
    pub(super) fn save(&self) {
        let Data { state, snapshot, .. } = &mut *self.data.lock();
        let cursor = state.begin_snapshot();
        let all = state.range(&RangeRequest { range_end: ALL, ..RangeRequest::key(ALL) });
        *snapshot = Some((cursor.header().clone(), all.expect("the current revision can be read").kvs));
        state.end_snapshot(cursor);
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.data.lock().snapshot.is_some()
    }

    /// Goes back to the last snapshot, at a revision that no client has seen and without history. Leases start again. All
    /// connections must be dead.
    pub(super) fn restore(&self) {
        let mut data = self.data.lock();
        let Some((header, stored)) = data.snapshot.clone() else { return };
        let revision = data.state.revision() + RESTORE_BUMP;
        data.lessor = Lessor::default();
        for lease in &header.leases {
            data.lessor.start(lease.id, lease.ttl_s, self.started.elapsed());
        }
        data.objects =
            stored.iter().filter_map(|kv| Some((kv.key.clone(), data.catalog.decode(kv)?))).collect();
        let mut restore = Restore::new(Header { revision, compacted: revision, ..header });
        for KeyValue { key, create_revision, mod_revision, version, value, lease } in stored {
            let record = StoredRecord { key, value, mod_revision, create_revision, version, lease, sub: 0 };
            assert!(restore.push(record), "a range is sorted by key");
        }
        data.state = restore.finish();
        let objects = data.objects.values().filter(|decoded| decoded.kind != "Event");
        let objects = objects.map(|decoded| decoded.object.clone()).collect();
        drop(data);
        self.observer.record(Occurrence::Restored(objects));
    }
}

impl Data {
    /// The changes of objects in the newest revision.
    fn writes(&mut self, revision: i64) -> Vec<Write> {
        let all = KeyRange { key: ALL, range_end: ALL };
        let changes = self.state.events(&all, Filters::default(), revision, usize::MAX, usize::MAX);
        let batch =
            changes.expect("the newest revision is not compacted").read().expect("values are in memory");
        let request = CAUSE.try_with(Arc::clone).ok();
        let write = |kv: KeyValue| {
            let is_deletion = kv.version == 0;
            let new = if is_deletion { None } else { Some(self.catalog.decode(&kv)?) };
            let old = match &new {
                Some(new) => self.objects.insert(kv.key, new.clone()),
                None => self.objects.remove(&kv.key),
            };
            let &Decoded { kind, resource, .. } = new.as_ref().or(old.as_ref())?;
            let [old, new] = [old, new].map(|decoded| decoded.map(|decoded| decoded.object));
            Some(Write { revision, request: request.clone(), kind, resource, old, new })
        };
        batch.events.into_iter().filter_map(|event| event.kv).filter_map(write).collect()
    }
}

#[cfg(test)]
mod tests {
    use isopod_kv::DeleteRangeRequest;

    use super::*;
    use crate::script::Setup;

    #[tokio::test(start_paused = true)]
    async fn the_world_follows_writes_and_a_restore() {
        let observer = Observer::new(Setup::default(), Vec::new());
        let store = Store::start(observer.clone());
        let version = || {
            let world = observer.world();
            let found = world.objects.find("ConfigMap", "default", "a");
            found.map(|object| object["metadata"]["resourceVersion"].to_string())
        };
        let key = "/registry/configmaps/default/a";
        let text = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"namespace":"default","name":"a"}}"#;
        store.commit(Op::Put(PutRequest::new(key, text))).unwrap();
        let saved = version();
        store.save();
        assert!(store.touch("", "configmaps", "default", "a"));
        assert!(saved.is_some() && version().is_some() && version() != saved);
        store.commit(Op::DeleteRange(DeleteRangeRequest::key(key))).unwrap();
        assert_eq!(version(), None);
        assert!(!store.touch("", "configmaps", "default", "a"));

        store.restore();
        assert_eq!(version(), saved);
        assert_eq!(store.data.lock().state.compacted_revision(), 4 + RESTORE_BUMP);
    }
}
