//! The running engine on a disk that fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_etcd::storage::{Fault, SimStorage, Storage};
use isopod_etcd::{Config, Engine, WhenFull, open_in};
use isopod_kv::{
    AlarmRequest, AlarmType, Code, DeleteRangeRequest, Error, PutRequest, RangeRequest, alarm_request,
};

fn engine(storage: &SimStorage) -> Arc<Engine> {
    open_in(Arc::new(storage.clone()), Config::new("sim")).unwrap()
}

async fn value(engine: &Engine, key: &'static str) -> Option<Vec<u8>> {
    engine.range(&RangeRequest::key(key)).await.unwrap().kvs.first().map(|kv| kv.value.to_vec())
}

#[tokio::test]
async fn a_full_disk_refuses_writes_and_recovers_by_itself() {
    let storage = SimStorage::new(1);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    storage.set_fault(Some(Fault::Full { left: 10 }));
    assert_eq!(engine.put(PutRequest::new("a", "2")).await, Err(Error::NoSpace));
    assert_eq!(engine.delete_range(DeleteRangeRequest::key("a")).await, Err(Error::NoSpace));
    assert!(!engine.is_healthy());
    assert_eq!(engine.status().errors.len(), 1);
    assert_eq!(value(&engine, "a").await.unwrap(), b"1");
    storage.set_fault(None);
    engine.put(PutRequest::new("b", "3")).await.unwrap();
    assert!(engine.is_healthy());
    engine.stop().await;
    // After a power loss, rejected writes must be absent and acknowledged ones present.
    storage.crash();
    let engine = self::engine(&storage);
    assert_eq!(value(&engine, "a").await.unwrap(), b"1");
    assert_eq!(value(&engine, "b").await.unwrap(), b"3");
}

#[tokio::test]
async fn failed_fsync_refuses_writes_until_a_restart() {
    let storage = SimStorage::new(2);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    storage.set_fault(Some(Fault::SyncFails));
    assert_eq!(engine.put(PutRequest::new("a", "2")).await.unwrap_err().code(), Code::Unavailable);
    // The disk works again, but what it holds is not known.
    assert_eq!(engine.put(PutRequest::new("a", "3")).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(value(&engine, "a").await.unwrap(), b"1");
    assert!(!engine.is_healthy());
    engine.stop().await;
    let engine = self::engine(&storage);
    engine.put(PutRequest::new("a", "4")).await.unwrap();
    assert_eq!(value(&engine, "a").await.unwrap(), b"4");
}

#[tokio::test]
async fn a_failed_checkpoint_loses_nothing_and_is_reported() {
    let storage = SimStorage::new(3);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    storage.set_fault(Some(Fault::Full { left: 0 }));
    assert_eq!(engine.checkpoint().await.unwrap_err().code(), Code::Internal);
    storage.set_fault(None);
    engine.checkpoint().await.unwrap();
    engine.put(PutRequest::new("b", "2")).await.unwrap();
    engine.stop().await;
    storage.crash();
    let engine = self::engine(&storage);
    assert_eq!(value(&engine, "a").await.unwrap(), b"1");
    assert_eq!(value(&engine, "b").await.unwrap(), b"2");
}

#[tokio::test]
async fn a_newer_format_is_refused() {
    let storage = SimStorage::new(4);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    engine.stop().await;
    let name = storage.list().unwrap().remove(0);
    let mut prelude = storage.content(&name).unwrap()[..12].to_vec();
    prelude[8] = 9;
    let crc = crc32c::crc32c(&prelude);
    prelude.extend_from_slice(&crc.to_le_bytes());
    storage.open(&name).unwrap().write_at(0, &prelude).unwrap();
    let error = open_in(Arc::new(storage.clone()), Config::new("sim")).err().unwrap();
    assert_eq!(
        error.to_string(),
        format!("sim/{name} has format version 9, this program reads versions up to 2; use a newer isopod")
    );
}

#[tokio::test]
async fn a_wal_that_lost_its_end_after_a_clean_stop_is_refused() {
    let storage = SimStorage::new(5);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    engine.put(PutRequest::new("b", "x".repeat(10_000))).await.unwrap();
    engine.stop().await;
    let name = storage.list().unwrap().remove(0);
    storage.open(&name).unwrap().truncate(4096).unwrap();
    let error = open_in(Arc::new(storage.clone()), Config::new("sim")).err().unwrap().to_string();
    assert!(
        error.contains(
            "writes are lost (in a cluster of only this member, you may remove sim/wal.seal to start"
        ),
        "{error}"
    );
    assert_eq!(storage.content(&name).unwrap().len(), 4096);
    storage.remove("wal.seal").unwrap();
    let engine = self::engine(&storage);
    assert_eq!((value(&engine, "a").await, value(&engine, "b").await), (Some(b"1".to_vec()), None));
}

#[tokio::test]
async fn an_outdated_or_damaged_seal_does_not_keep_the_store_from_opening() {
    let storage = SimStorage::new(6);
    engine(&storage).stop().await;
    let outdated = storage.content("wal.seal").unwrap();
    let mut damaged = outdated.clone();
    *damaged.last_mut().unwrap() |= 0x70;
    for seal in [outdated, damaged, Vec::new()] {
        let engine = engine(&storage);
        engine.put(PutRequest::new("a", "1")).await.unwrap();
        engine.stop().await;
        storage.create("wal.seal").unwrap().write_at(0, &seal).unwrap();
        assert_eq!(value(&self::engine(&storage), "a").await.unwrap(), b"1");
    }
}

#[tokio::test]
async fn a_member_whose_files_were_removed_leaves_no_seal() {
    let storage = SimStorage::new(7);
    let engine = engine(&storage);
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    storage.list().unwrap().iter().for_each(|name| storage.remove(name).unwrap());
    engine.stop().await;
    assert_eq!(storage.list().unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn no_write_is_acknowledged_in_a_deleted_wal_and_the_data_stays_readable() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Arc::new(isopod_etcd::storage::DiskStorage::open(directory.path()).unwrap());
    let engine = open_in(storage.clone(), Config::new(directory.path())).unwrap();
    engine.put(PutRequest::new("a", "1")).await.unwrap();
    storage.list().unwrap().iter().for_each(|name| storage.remove(name).unwrap());
    engine.put(PutRequest::new("a", "2")).await.unwrap_err();
    assert_eq!(value(&engine, "a").await.unwrap(), b"1");
    assert!(!engine.is_healthy());
    engine.stop().await;
}

/// Far longer than the interval between free space checks.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A store on a disk with little space, written to until it takes no more.
async fn nearly_full(storage: &SimStorage, when_full: WhenFull) -> Arc<Engine> {
    let config = Config {
        segment_bytes: 16 << 10,
        checkpoint_log_bytes: 32 << 10,
        recent_value_bytes: 0,
        when_full,
        ..Config::new("sim")
    };
    let engine = open_in(Arc::new(storage.clone()), config).unwrap();
    storage.set_capacity(Some(storage.used() + (300 << 10)));
    for n in 0..1000 {
        match engine.put(PutRequest::new(format!("k{n}"), vec![b'x'; 1000])).await {
            Ok(_) => {}
            Err(error) => {
                assert_eq!(error, Error::NoSpace);
                return engine;
            }
        }
    }
    panic!("a thousand values fit")
}

async fn put_until(engine: &Engine, wanted: &Result<(), Error>) {
    let end = Instant::now() + TIMEOUT;
    while engine.put(PutRequest::new("a", "1")).await.map(drop) != *wanted {
        assert!(Instant::now() < end, "writes do not come to {wanted:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn disarm(engine: &Engine) {
    let (action, alarm) = (alarm_request::AlarmAction::Deactivate as i32, AlarmType::NoSpace as i32);
    engine.alarm(AlarmRequest { action, member_id: engine.member_id(), alarm }).await.unwrap();
}

#[tokio::test]
async fn nospace_alarm_is_raised_before_the_disk_is_full() {
    let storage = SimStorage::new(5);
    let engine = nearly_full(&storage, WhenFull::Alarm).await;
    assert!(engine.status().errors.iter().any(|error| error.contains("NOSPACE")), "{:?}", engine.status());
    // There is enough space to recover: for the WAL and a checkpoint.
    assert!(storage.space().unwrap().unwrap() > 16 << 10);
    engine.delete_range(DeleteRangeRequest::key("k1")).await.unwrap();
    engine.checkpoint().await.unwrap();
    assert!(engine.is_healthy());
    assert!(value(&engine, "k0").await.is_some());
    // An alarm that is disarmed too early is raised again.
    disarm(&engine).await;
    put_until(&engine, &Err(Error::NoSpace)).await;
    storage.set_capacity(None);
    let end = Instant::now() + TIMEOUT;
    loop {
        disarm(&engine).await;
        // The alarm must stay cleared for two check intervals.
        let calm = Instant::now() + Duration::from_secs(11);
        let mut good = true;
        while good && Instant::now() < calm {
            good = engine.put(PutRequest::new("a", "1")).await.is_ok();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        if good {
            break;
        }
        assert!(Instant::now() < end, "the alarm comes again and again");
    }
    engine.stop().await;
}

#[tokio::test]
async fn embedded_store_clears_the_nospace_alarm_once_there_is_space() {
    let storage = SimStorage::new(6);
    let engine = nearly_full(&storage, WhenFull::Restrict { essential_prefixes: &[] }).await;
    assert_eq!(engine.put(PutRequest::new("a", "1")).await, Err(Error::NoSpace));
    assert!(engine.status().errors.iter().any(|error| error.contains("NOSPACE")), "{:?}", engine.status());
    storage.set_capacity(None);
    put_until(&engine, &Ok(())).await;
    assert!(engine.status().errors.is_empty());
    engine.stop().await;
}
