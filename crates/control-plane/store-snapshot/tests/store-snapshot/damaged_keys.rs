//! A damaged key neither enters a snapshot nor replaces an intact one.

use super::*;
use isopod_store_snapshot::RestoreOutcome;

/// A snapshot with an empty `sa.key`, as a release that did not check the keys could save it.
async fn snapshot_with_an_empty_key(server: &Server) -> PathBuf {
    let place = SnapshotLocation::Directory(server.data_dir().join("snapshots"));
    let taken = server.save("intact", &place, &Protection::Plain).await.unwrap();
    let (path, _) = place.get(&taken.name.file(), server.data_dir()).await.unwrap();
    let mut notes = isopod_etcd::snapshot::notes(&path).unwrap();
    let (_, keys) = notes.iter_mut().find(|(name, _)| name == b"keys").unwrap();
    let mut parsed: serde_json::Value = serde_json::from_slice(keys).unwrap();
    parsed["bundle"]["files"]["sa.key"] = "".into();
    *keys = parsed.to_string().into_bytes();
    let (mut backup, mut bytes) = (server.source.engine.backup_with(notes).await.unwrap(), Vec::new());
    while let Some(piece) = backup.pieces.recv().await {
        bytes.extend_from_slice(&piece);
    }
    std::fs::write(&path, bytes).unwrap();
    path
}

fn restore_into(data_dir: &Path, snapshot: PathBuf) -> RestoreOutcome {
    let (snapshot, settings) = (&SnapshotFile::read(snapshot).unwrap(), &data_dir.join("cluster.json"));
    restore(&Request { data_dir, snapshot, passphrase: None, without_keys: false, settings, node: "node-1" })
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_an_empty_key_saves_no_snapshot_with_keys() {
    let server = Server::new();
    std::fs::write(server.data_dir().join("pki/sa.key"), "").unwrap();
    let error = server.source.begin(&Protection::Plain).await.unwrap_err().report();
    assert!(error.contains("sa.key"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_servers_intact_keys_if_the_snapshots_are_damaged() {
    let server = Server::new();
    server.put("a", 10).await;
    let snapshot = snapshot_with_an_empty_key(&server).await;
    let key = |directory: &Path| std::fs::read(directory.join("pki/sa.key")).unwrap();

    let same = tempfile::tempdir().unwrap();
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-a").arg(server.data_dir().join("pki")).arg(same.path()).status().unwrap().success());
    let done = restore_into(same.path(), snapshot.clone());
    assert!(!done.keys && done.damaged_keys.unwrap().contains("sa.key"));
    assert_eq!(key(same.path()), key(server.data_dir()));
    assert_eq!(open(&same.path().join("etcd")).range(&RangeRequest::key("a")).await.unwrap().count, 1);

    // A new machine has nothing better.
    let new = tempfile::tempdir().unwrap();
    let done = restore_into(new.path(), snapshot);
    assert!(done.keys && done.damaged_keys.is_some());
}
