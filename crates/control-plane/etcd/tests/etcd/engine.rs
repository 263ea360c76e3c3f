//! The engine on a real directory.

use std::sync::Arc;

use futures::StreamExt;
use isopod_etcd::{Config, Engine, OpenError, is_member, open};
use isopod_kv::{
    CompactionRequest, Compare, DeleteRangeRequest, Error, LeaseGrantRequest, PutRequest, RangeRequest,
    TxnRequest, WatchCreateRequest,
};

fn config(dir: &tempfile::TempDir) -> Config {
    Config::new(dir.path())
}

async fn put(engine: &Engine, key: &str, value: &str) -> i64 {
    let request = PutRequest::new(key.to_owned(), value.to_owned());
    engine.put(request).await.expect("a put").header.expect("a header").revision
}

async fn get(engine: &Engine, key: &str) -> Option<String> {
    let response = engine.range(&RangeRequest::key(key.to_owned())).await.expect("a range");
    response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

#[tokio::test]
async fn keys_leases_and_history_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(config(&dir)).unwrap();
    let (cluster, member) = (engine.cluster_id(), engine.member_id());
    assert_eq!(put(&engine, "a", "1").await, 2);
    assert_eq!(put(&engine, "b", "2").await, 3);
    engine.delete_range(DeleteRangeRequest::key("a")).await.unwrap();
    let lease = engine.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await.unwrap();
    assert_eq!((lease.id, lease.ttl), (7, 100));
    engine.put(PutRequest { lease: 7, ..PutRequest::new("c", "3") }).await.unwrap();
    assert!(matches!(open(config(&dir)), Err(OpenError::Locked { .. })));
    engine.stop().await;
    assert_eq!(engine.put(PutRequest::new("d", "4")).await, Err(Error::Stopped));
    drop(engine);
    for round in 0..3 {
        let engine = open(config(&dir)).unwrap();
        assert_eq!((engine.cluster_id(), engine.member_id()), (cluster, member));
        assert_eq!(engine.revision(), 5 + round);
        assert_eq!(get(&engine, "a").await, None);
        assert_eq!(get(&engine, "b").await.as_deref(), Some("2"));
        assert_eq!(engine.lease_leases().leases.len(), 1);
        let old = engine.range(&RangeRequest { revision: 2, ..RangeRequest::key("a") }).await.unwrap();
        assert_eq!(old.kvs[0].value, "1");
        assert_eq!(put(&engine, "n", "x").await, 6 + round);
        if round > 0 {
            engine.checkpoint().await.unwrap();
        }
        engine.stop().await;
    }
}

#[tokio::test]
async fn checkpoint_round_trips_many_large_values() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { fsync: false, ..config(&dir) };
    let engine = open(config.clone()).unwrap();
    let value = "x".repeat(1 << 20);
    // More than a record may hold, in neighbouring keys and in the history of one.
    for n in 0..40 {
        put(&engine, &format!("key/{n:02}"), &value).await;
        put(&engine, "long", &format!("{n}{value}")).await;
    }
    engine.checkpoint().await.unwrap();
    let hash = engine.hash_kv(0).await.unwrap().hash;
    engine.stop().await;
    drop(engine);
    let engine = open(config).unwrap();
    assert_eq!(engine.hash_kv(0).await.unwrap().hash, hash);
    let old = engine.range(&RangeRequest { revision: 3, ..RangeRequest::key("long") }).await.unwrap();
    assert!(old.kvs[0].value.starts_with(b"0x"));
    engine.stop().await;
}

#[tokio::test]
async fn a_watch_follows_from_a_revision_and_reports_progress() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(config(&dir)).unwrap();
    put(&engine, "/a/1", "1").await;
    put(&engine, "/b/1", "1").await;
    let mut watch =
        engine.watch(&WatchCreateRequest { prev_kv: true, ..WatchCreateRequest::prefix("/a/", 2) });
    let response = watch.next().await.unwrap().unwrap();
    assert_eq!((response.events.len(), response.header.unwrap().revision), (1, 3));
    put(&engine, "/b/1", "2").await;
    watch.request_progress();
    let response = watch.next().await.unwrap().unwrap();
    assert_eq!((response.events.len(), response.header.unwrap().revision), (0, 4));
    put(&engine, "/a/1", "2").await;
    let response = watch.next().await.unwrap().unwrap();
    let event = &response.events[0];
    assert_eq!(event.kv.as_ref().unwrap().value, "2");
    assert_eq!(event.prev_kv.as_ref().unwrap().value, "1");
    engine.compact(CompactionRequest { revision: 5, physical: true }).await.unwrap();
    let mut late = engine.watch(&WatchCreateRequest::prefix("/a/", 3));
    assert_eq!(late.next().await.unwrap(), Err(Error::Compacted));
    assert_eq!(late.compact_revision(), 5);
    assert!(late.next().await.is_none());
    engine.stop().await;
    assert_eq!(watch.next().await.unwrap(), Err(Error::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_are_all_applied_and_watched_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(config(&dir)).unwrap();
    let mut watch = engine.watch(&WatchCreateRequest::prefix("/k/", 0));
    let writers: Vec<_> = (0..50)
        .map(|writer| {
            let engine = engine.clone();
            tokio::spawn(async move {
                for round in 0..20 {
                    put(&engine, &format!("/k/{writer}"), &round.to_string()).await;
                }
            })
        })
        .collect();
    let mut seen = 0;
    let mut last = 0;
    while seen < 1000 {
        let response = watch.next().await.unwrap().unwrap();
        for event in &response.events {
            let revision = event.kv.as_ref().unwrap().mod_revision;
            assert!(revision > last, "events come in order, each once");
            last = revision;
            seen += 1;
        }
    }
    for writer in writers {
        writer.await.unwrap();
    }
    assert_eq!(engine.revision(), 1001);
}

#[tokio::test]
async fn lease_expiry_deletes_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(config(&dir)).unwrap();
    let lease = engine.lease_grant(LeaseGrantRequest { ttl: 1, id: 0 }).await.unwrap();
    engine.put(PutRequest { lease: lease.id, ..PutRequest::new("a", "1") }).await.unwrap();
    let mut watch = engine.watch(&WatchCreateRequest::key("a", 0));
    let response = watch.next().await.unwrap().unwrap();
    assert_eq!(response.events[0].r#type, 1);
    assert_eq!(engine.lease_keep_alive(lease.id).await, Err(Error::LeaseNotFound));
}

#[test]
fn upstream_etcd_data_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let settings = config(&dir);
    std::fs::create_dir_all(settings.data_dir.join("member/snap")).unwrap();
    assert!(is_member(&settings.data_dir).unwrap_err().to_string().contains("snapshot restore"));
    assert!(matches!(open(settings), Err(OpenError::Foreign { .. })));
}

#[tokio::test]
async fn a_quota_stops_writes_until_space_is_made_and_the_alarm_cleared() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(Config { quota_bytes: 20_000, ..config(&dir) }).unwrap();
    let big = |key: String| PutRequest::new(key, vec![0u8; 5000]);
    for n in 0..3 {
        engine.put(big(format!("k{n}"))).await.unwrap();
    }
    assert_eq!(engine.put(big("k9".into())).await, Err(Error::NoSpace));
    assert_eq!(engine.put(PutRequest::new("small", "x")).await, Err(Error::NoSpace));
    assert_eq!(engine.status().errors.len(), 1);
    // This is how the API server deletes.
    let exists = vec![Compare::mod_revision_is("k0", 2)];
    let (delete, read) = (DeleteRangeRequest::key("k0").into(), RangeRequest::key("k0").into());
    assert!(engine.txn(TxnRequest::new(exists, vec![delete], vec![read])).await.unwrap().succeeded);
    engine.delete_range(DeleteRangeRequest::prefix("k")).await.unwrap();
    let revision = engine.revision();
    engine.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let alarm = isopod_kv::AlarmRequest { action: 2, member_id: engine.member_id(), alarm: 1 };
    engine.alarm(alarm).await.unwrap();
    engine.put(big("k1".into())).await.unwrap();
}

#[tokio::test]
async fn rewriting_one_key_never_fills_an_embedded_store() {
    const QUOTA: i64 = 4 << 20;
    const VALUE: usize = 100_000;
    let dir = tempfile::tempdir().unwrap();
    // Checkpoints, which pin history, follow each other closely.
    let settings = Config {
        quota_bytes: QUOTA as u64,
        checkpoint_log_bytes: 200_000,
        fsync: false,
        ..Config::embedded(dir.path())
    };
    let engine = open(settings).unwrap();
    for _ in 0..200 {
        engine.put(PutRequest::new("a", vec![0; VALUE])).await.unwrap();
        let status = engine.status();
        assert!(status.errors.is_empty(), "{status:?}");
        assert!(status.db_size_in_use <= QUOTA + QUOTA / 8 + 2 * VALUE as i64, "{status:?}");
    }
}

#[tokio::test]
async fn a_directory_with_the_nospace_alarm_recovers_as_an_embedded_store() {
    let dir = tempfile::tempdir().unwrap();
    let big = || PutRequest::new("a", vec![0; 5000]);
    let engine = open(Config { quota_bytes: 100_000, ..config(&dir) }).unwrap();
    while engine.put(big()).await.is_ok() {}
    let revision = engine.revision();
    drop(engine);
    let engine = open(Config { quota_bytes: 50_000, ..Config::embedded(dir.path()) }).unwrap();
    assert_eq!((engine.revision(), engine.status().errors), (revision, Vec::new()));
    put(&engine, "new", "1").await;
    assert!(engine.status().db_size_in_use < 50_000);
}

#[tokio::test]
async fn request_size_txn_op_count_and_duplicate_keys_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    let engine: Arc<Engine> = open(config(&dir)).unwrap();
    assert_eq!(engine.put(PutRequest::new("a", vec![0u8; 2 << 20])).await, Err(Error::RequestTooLarge));
    let puts = (0..129).map(|n| PutRequest::new(format!("k{n}"), "x").into()).collect();
    assert_eq!(engine.txn(TxnRequest::new(vec![], puts, vec![])).await, Err(Error::TooManyOps));
    let both = vec![PutRequest::new("k", "x").into(), DeleteRangeRequest::prefix("k").into()];
    assert_eq!(engine.txn(TxnRequest::new(vec![], both, vec![])).await, Err(Error::DuplicateKey));
    let guarded = |revision| {
        TxnRequest::new(
            vec![Compare::mod_revision_is("k", revision)],
            vec![PutRequest::new("k", "x").into()],
            vec![],
        )
    };
    assert!(engine.txn(guarded(0)).await.unwrap().succeeded);
    assert!(!engine.txn(guarded(0)).await.unwrap().succeeded);
    assert!(engine.txn(guarded(2)).await.unwrap().succeeded);
}

/// Reads go through the page cache while direct writes extend the same blocks, and checkpoints replace the files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_read_from_files_that_are_being_written_and_replaced() {
    const WRITES: usize = 300;
    let value = |number: usize| format!("{number:0700}");
    let dir = tempfile::tempdir().unwrap();
    let (segment_bytes, checkpoint_log_bytes) = (32 << 10, 48 << 10);
    let settings = Config { segment_bytes, checkpoint_log_bytes, recent_value_bytes: 0, ..config(&dir) };
    let engine = open(settings).unwrap();
    let mut watch = engine.watch(&WatchCreateRequest::prefix("k", 2));
    let watched = tokio::spawn(async move {
        let mut values = Vec::new();
        while values.len() < WRITES {
            let events = watch.next().await.unwrap().unwrap().events;
            values.extend(events.into_iter().map(|event| event.kv.unwrap().value));
        }
        values
    });
    for number in 0..WRITES {
        put(&engine, "k", &value(number)).await;
        assert_eq!(get(&engine, "k").await, Some(value(number)));
    }
    assert_eq!(watched.await.unwrap(), (0..WRITES).map(value).collect::<Vec<_>>());
    engine.checkpoint().await.unwrap();
    for (revision, number) in (2..).zip(0..WRITES) {
        let old = engine.range(&RangeRequest { revision, ..RangeRequest::key("k") }).await.unwrap();
        assert_eq!(old.kvs[0].value, value(number));
    }
}
