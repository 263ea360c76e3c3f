//! Files that are damaged while their member runs.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_etcd::{Config, Engine, InitialCluster, open, open_member, serve_peers};
use isopod_kv::{PutRequest, RangeRequest};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const KEYS: u8 = 12;

fn config(directory: &Path) -> Config {
    Config { segment_bytes: 4096, ..Config::new(directory) }
}

fn value(key: u8) -> Vec<u8> {
    vec![b'a' + key; 1000]
}

async fn fill(engine: &Engine, keys: std::ops::Range<u8>) {
    for key in keys {
        engine.put(PutRequest::new(format!("{key:02}"), value(key))).await.unwrap();
    }
}

/// Whether the member's own copy has all values.
async fn has_all(engine: &Engine) -> bool {
    let all = engine.range(&RangeRequest { serializable: true, ..RangeRequest::prefix("") }).await;
    all.is_ok_and(|all| all.kvs.iter().map(|kv| kv.value.to_vec()).eq((0..KEYS).map(value)))
}

fn files(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let names =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut paths: Vec<_> =
        names.filter(|name| name.starts_with(prefix)).map(|name| directory.join(name)).collect();
    paths.sort();
    paths
}

fn flip(path: &Path, offset: usize) {
    let byte = fs::read(path).unwrap()[offset];
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[!byte], offset as u64).unwrap();
}

fn flip_value(path: &Path, key: u8) {
    flip(path, fs::read(path).unwrap().windows(1000).position(|part| part == value(key)).unwrap() + 500);
}

async fn reopened(engine: Arc<Engine>) -> Arc<Engine> {
    let config = engine.config().clone();
    engine.stop().await;
    drop(engine);
    open(config).unwrap()
}

#[tokio::test]
async fn a_single_member_replaces_any_damaged_file_whose_values_it_still_has() {
    let damages: [fn(&Path); 8] = [
        |directory| flip(&files(directory, "checkpoint-")[0], 3),
        |directory| flip(&files(directory, "checkpoint-")[0], 20),
        |directory| fs::remove_file(&files(directory, "checkpoint-")[0]).unwrap(),
        |directory| flip(&files(directory, "wal-")[1], 20),
        |directory| fs::remove_file(&files(directory, "wal-")[1]).unwrap(),
        |directory| {
            let (path, length) = (&files(directory, "wal-")[1], 4096);
            let kept =
                fs::read(path).unwrap().windows(1000).position(|part| part.iter().all(|b| *b == part[0]));
            fs::File::options()
                .write(true)
                .open(path)
                .unwrap()
                .write_all_at(&vec![0; length], kept.unwrap() as u64)
                .unwrap();
        },
        |directory| flip(files(directory, "wal-").last().unwrap(), 20),
        |directory| flip_value(files(directory, "wal-").last().unwrap(), KEYS - 1),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(config(directory.path())).unwrap();
        fill(&engine, 0..2).await;
        engine.checkpoint().await.unwrap();
        fill(&engine, 2..KEYS).await;
        let before = files(directory.path(), "");
        engine.verify_files(Duration::ZERO).await;
        assert_eq!(files(directory.path(), ""), before, "intact files stay");
        damage(directory.path());
        engine.verify_files(Duration::ZERO).await;
        assert_eq!(engine.status().errors, [""; 0], "{number}");
        assert!(has_all(&*reopened(engine).await).await, "{number}");
    }
}

#[tokio::test]
async fn a_single_member_names_the_key_whose_only_copy_is_damaged_and_keeps_its_files() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(config(directory.path())).unwrap();
    fill(&engine, 0..KEYS).await;
    engine.checkpoint().await.unwrap();
    let (before, checkpoint) = (files(directory.path(), ""), &files(directory.path(), "checkpoint-")[0]);
    flip_value(checkpoint, 7);
    engine.verify_files(Duration::ZERO).await;
    assert!(
        engine.status().errors[0].ends_with("the lost values of 1 keys: 07"),
        "{:?}",
        engine.status().errors
    );
    assert_eq!(files(directory.path(), ""), before);
}

#[tokio::test]
async fn a_pass_lets_go_of_a_file_that_a_checkpoint_has_removed() {
    const PAUSE: Duration = Duration::from_secs(16);
    let directory = tempfile::tempdir().unwrap();
    let engine = open(config(directory.path())).unwrap();
    for key in 0..4 {
        engine.put(PutRequest::new(format!("{key}"), vec![key; 1 << 20])).await.unwrap();
    }
    engine.checkpoint().await.unwrap();
    let removed = format!("{} (deleted)", files(directory.path(), "checkpoint-")[0].display());
    let is_open = || {
        let mut descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|file| file == Path::new(&removed)))
    };

    let mut pass = std::pin::pin!(engine.verify_files(PAUSE));
    tokio::time::pause();
    tokio::time::timeout(PAUSE / 2, &mut pass).await.unwrap_err();
    tokio::time::resume();
    fill(&engine, 0..1).await;
    engine.checkpoint().await.unwrap();
    assert!(is_open());
    tokio::time::pause();
    let _ = tokio::time::timeout(PAUSE * 2, &mut pass).await;
    assert!(!is_open());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_gets_a_damaged_value_from_a_peer() {
    let (directory, shutdown) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let listeners =
        [TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap()];
    let urls = listeners.each_ref().map(|listener| format!("http://{}", listener.local_addr().unwrap()));
    let (mut engines, mut served) = (Vec::new(), Vec::new());
    for (name, (listener, url)) in ["a", "b"].into_iter().zip(listeners.into_iter().zip(&urls)) {
        let initial = InitialCluster {
            name: name.to_owned(),
            initial_cluster: vec![format!("a={}", urls[0]), format!("b={}", urls[1])],
            existing: false,
            token: "test".to_owned(),
            peer_urls: vec![url.clone()],
        };
        let config = Config {
            name: name.into(),
            peer_urls: vec![url.clone()],
            ..config(&directory.path().join(name))
        };
        let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
        served.push(tokio::spawn(serve_peers(engine.clone(), vec![listener], None, shutdown.clone())));
        engines.push(engine);
    }
    while engines[0].put(PutRequest::new("00", value(0))).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    fill(&engines[0], 1..KEYS).await;
    // The peer has applied all of it.
    engines[1].range(&RangeRequest::key("00")).await.unwrap();
    engines[0].checkpoint().await.unwrap();
    flip_value(&files(&directory.path().join("a"), "checkpoint-")[0], 7);
    assert!(!has_all(&engines[0]).await);
    engines[0].verify_files(Duration::ZERO).await;
    assert!(has_all(&engines[0]).await);
    let on_disk = fs::read(&files(&directory.path().join("a"), "checkpoint-")[0]).unwrap();
    assert!(on_disk.windows(1000).any(|part| part == value(7)));
    shutdown.cancel();
    futures::future::join_all(served).await;
}
