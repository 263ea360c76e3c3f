//! Saves snapshots of an in-process store to a directory and a bucket, and restores them.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod compat;
mod damaged_keys;
mod odd_servers;

use isopod_client::{Clock, SystemClock};
use isopod_etcd::Engine;
use isopod_kv::{PutRequest, RangeRequest};
use isopod_pki::shared::Settings;
use isopod_store_snapshot::s3::{Credentials, Location, Lookup};
use isopod_store_snapshot::{
    CompletedSnapshot, Error, Owner, Protection, Pruner, Request, Schedule, Scheduler, Secret, SnapshotFile,
    SnapshotLocation, Source, control_client, finish, restore, socket,
};
use isopod_testkit::bucket::{self, Bucket};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

/// A server as far as snapshots know it.
struct Server {
    directory: TempDir,
    source: Source,
}

impl Server {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pki = directory.path().join("pki");
        let config = isopod_pki::Config {
            directory: pki.clone(),
            node_name: "node-1".into(),
            server_names: Vec::new(),
            node_addresses: vec![[192, 0, 2, 7].into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        isopod_pki::ensure(&config, SystemClock.now()).unwrap();
        let settings = Settings {
            cluster_cidr: "10.42.0.0/16".into(),
            service_cidr: "10.43.0.0/16".into(),
            cluster_domain: "cluster.local".into(),
        };
        let owner = Owner {
            node: "node-1".into(),
            pki,
            clustered: true,
            settings,
            flags: vec!["--max-pods=7".into()],
            encryption_provider_config: None,
        };
        let engine = open(&directory.path().join("etcd"));
        Server { directory, source: Source { engine, owner } }
    }

    fn data_dir(&self) -> &Path {
        self.directory.path()
    }

    async fn put(&self, key: &str, bytes: usize) {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: vec![b'x'; bytes].into(),
            ..PutRequest::default()
        };
        self.source.engine.put(request).await.unwrap();
    }

    async fn save(
        &self,
        label: &str,
        place: &SnapshotLocation,
        protection: &Protection,
    ) -> Result<CompletedSnapshot, Error> {
        finish(self.source.begin(protection).await?, label, place, self.data_dir()).await
    }
}

fn open(directory: &Path) -> Arc<Engine> {
    isopod_etcd::open(isopod_etcd::Config { fsync: false, ..isopod_etcd::Config::new(directory) }).unwrap()
}

/// A bucket of this process, and how to reach it.
fn bucket() -> (Bucket, SnapshotLocation) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let place = location(listener.local_addr().unwrap(), "clusters/number one");
    (Bucket::on(listener), place)
}

fn location(address: SocketAddr, folder: &str) -> SnapshotLocation {
    let location = Location {
        endpoint: format!("http://{address}"),
        bucket: bucket::BUCKET.into(),
        folder: folder.into(),
        region: bucket::REGION.into(),
        lookup: Lookup::Path,
        credentials: Credentials {
            access_key: bucket::ACCESS_KEY.into(),
            secret_key: bucket::SECRET_KEY.to_owned().into(),
            session_token: None,
        }
        .into(),
        endpoint_ca: None,
    };
    SnapshotLocation::S3(location.checked(true).unwrap())
}

async fn files(place: &SnapshotLocation) -> Vec<String> {
    place.list().await.unwrap().into_iter().map(|found| found.file).collect()
}

fn restore_snapshot(data_dir: &Path, snapshot: PathBuf, passphrase: Option<&Secret>) -> Result<(), Error> {
    let snapshot = SnapshotFile::read(snapshot)?;
    let settings = data_dir.join("cluster.json");
    let request = Request {
        data_dir,
        snapshot: &snapshot,
        passphrase,
        without_keys: false,
        settings: &settings,
        node: "other",
    };
    let done = restore(&request)?;
    assert!(done.keys && done.clustered && done.aside.is_none());
    let origin = done.origin.unwrap();
    assert_eq!((origin.node.as_str(), origin.flags), ("node-1", vec!["--max-pods=7".to_owned()]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_object_lock_accepts_single_and_multipart_uploads() {
    let server = Server::new();
    let (bucket, place) = bucket();
    bucket.state().locked = true;
    server.put("a", 10).await;
    let small = server.save("small", &place, &Protection::None).await.unwrap();
    assert_eq!(bucket.state().parts, 0, "one request");
    for key in 0..12 {
        server.put(&format!("large-{key}"), 1 << 20).await;
    }
    // A busy server is asked again.
    bucket.state().busy = 1;
    let large = server.save("large", &place, &Protection::None).await.unwrap();
    assert_eq!(bucket.state().parts, 2);
    let both = [large.name.file(), small.name.file()];
    let mut found = files(&place).await;
    found.sort();
    assert_eq!(found, both);
    let (path, fetched) = place.get(&large.name.file(), server.data_dir()).await.unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().len(), large.bytes);
    isopod_etcd::snapshot::verify(&path).unwrap();
    drop(fetched);
    assert!(!path.exists(), "what was fetched goes");
    let deleted =
        Pruner::new(server.data_dir()).prune(&place, 0, |name| name.label == "small").await.unwrap().deleted;
    assert_eq!(deleted, [small.name.file()]);
    assert_eq!(files(&place).await, [large.name.file()]);

    bucket.state().closed = true;
    let error = server.save("refused", &place, &Protection::None).await.unwrap_err().report();
    assert!(error.starts_with("failed to store clusters/number one/refused_node-1_"), "{error}");
    assert!(error.ends_with("the server answered AccessDenied: closed & locked"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_on_a_new_machine_recovers_store_and_keys() {
    let server = Server::new();
    server.put("a", 10).await;
    let place = SnapshotLocation::Directory(server.data_dir().join("snapshots"));
    let passphrase = Secret::from("correct horse battery".to_owned());
    let protection = Protection::Passphrase(passphrase.clone());
    let taken = server.save("manual", &place, &protection).await.unwrap();
    server.put("later", 10).await;
    let (path, _) = place.get(&taken.name.file(), server.data_dir()).await.unwrap();

    let other = tempfile::tempdir().unwrap();
    let refused = restore_snapshot(other.path(), path.clone(), None).unwrap_err().report();
    assert!(refused.contains("--passphrase-file"), "{refused}");
    assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 0, "nothing was changed");
    restore_snapshot(other.path(), path, Some(&passphrase)).unwrap();
    let key = |directory: &Path| std::fs::read(directory.join("pki/sa.key")).unwrap();
    assert_eq!(key(other.path()), key(server.data_dir()));
    let engine = open(&other.path().join("etcd"));
    for (key, count) in [("a", 1), ("later", 0)] {
        assert_eq!(engine.range(&RangeRequest::key(key)).await.unwrap().count, count, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_socket_takes_snapshots_and_sets_the_schedule() {
    let server = Server::new();
    server.put("a", 10).await;
    let data_dir = server.data_dir();
    let place = SnapshotLocation::Directory(data_dir.join("snapshots"));
    let none = control_client::report(data_dir).await.unwrap_err().report();
    assert!(none.starts_with("failed to connect to the server at "), "{none}");

    let scheduler = Arc::new(Scheduler::new(data_dir, server.source.clone(), None, true));
    let shutdown = CancellationToken::new();
    let serving = socket::serve(socket::listen(data_dir).unwrap(), scheduler, shutdown.clone());
    let serving = tokio::spawn(serving);
    let begun = control_client::begin(data_dir, &Protection::Plain).await.unwrap();
    let taken = finish(begun, "asked", &place, data_dir).await.unwrap();
    assert_eq!(files(&place).await, [taken.name.file()]);
    let schedule = |every: &str| Schedule {
        every: every.into(),
        keep: 2,
        place: place.clone(),
        protection: Protection::Plain,
    };
    let refused = control_client::set(data_dir, Some(&schedule("often"))).await.unwrap_err().report();
    assert!(refused.contains("--every"), "{refused}");
    let report = control_client::set(data_dir, Some(&schedule("6h"))).await.unwrap();
    assert_eq!((report.schedule, report.by_flags), (Some(schedule("6h")), false));
    assert!(report.next.is_some());
    assert!(control_client::set(data_dir, None).await.unwrap().schedule.is_none());
    shutdown.cancel();
    serving.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_restore_of_one_snapshot_starts_at_a_higher_revision() {
    let server = Server::new();
    let directory = server.data_dir().join("snapshots");
    let place = SnapshotLocation::Directory(directory.clone());
    let saved = server.save("once", &place, &Protection::Plain).await.unwrap();
    let mut last = saved.name.revision;
    for _ in 0..2 {
        let machine = tempfile::tempdir().unwrap();
        restore_snapshot(machine.path(), directory.join(saved.name.file()), None).unwrap();
        let revision = isopod_etcd::snapshot::last_revision(&machine.path().join("etcd")).unwrap();
        assert!(revision > last, "{revision} after {last}");
        last = revision;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_schedule_lasts_until_it_is_switched_off() {
    let server = Server::new();
    let start =
        |allows_default| Scheduler::new(server.data_dir(), server.source.clone(), None, allows_default);
    assert_eq!(start(true).report().schedule, None, "a server of an earlier release");
    let before = SystemClock.now();
    isopod_store_snapshot::begin_default_schedule(server.data_dir()).unwrap();
    let report = start(true).report();
    let schedule = report.schedule.unwrap();
    assert_eq!((schedule.every.as_str(), schedule.keep), ("12h", 5));
    assert!(report.next.unwrap().duration_since(before).as_hours() >= 12);
    assert_eq!(start(false).report().schedule, None);

    start(true).set(None).unwrap();
    isopod_store_snapshot::begin_default_schedule(server.data_dir()).unwrap();
    assert_eq!(start(true).report().schedule, None);
}

#[tokio::test]
async fn damaged_schedule_files_stop_only_the_schedule_that_a_user_has_set() {
    let server = Server::new();
    let report = || Scheduler::new(server.data_dir(), server.source.clone(), None, true).report();
    let [default, own] =
        ["snapshot-default.json", "snapshot-schedule.json"].map(|name| server.data_dir().join(name));
    std::fs::write(&default, "").unwrap();
    assert!(report().schedule.is_some() && report().last.error.is_none());
    assert_ne!(std::fs::read(&default).unwrap(), b"");

    std::fs::write(&own, "{").unwrap();
    let report = report();
    assert!(report.schedule.is_none());
    assert!(report.last.error.unwrap().ends_with("set the schedule again with `isopod snapshot schedule`"));
    assert_eq!(std::fs::read(&own).unwrap(), b"{");
}
