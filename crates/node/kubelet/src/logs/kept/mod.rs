//! Keeps the logs of deleted pods, in `<data>/log/kept/NAMESPACE/UID/CONTAINER/N.log`. Upstream has nothing like it.
//!
//! The files are hard links, or copies if `/var/log` is on another file system. All state is on disk. A pod's record is
//! written when its sandbox is created, so that it is known even if the pod is deleted while the kubelet is down.

mod identity;
pub(crate) mod record;
mod retention;
pub(crate) mod runs;

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_client::{Client, Clock};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::layout::{PodLogs, PodName};
use crate::config::Config;
use crate::node::facts;
use identity::Identities;
use record::Record;
use retention::{Entry, Limits};
use runs::attempt;

/// The record's file, in the directory of a pod and in that of its kept logs. No container's name has a dot.
const RECORD: &str = "log-record.json";
/// Kept logs take at most this share of their disk, and at most so many bytes and pods.
const DISK_PERCENT_MAX: u64 = 2;
const BYTES_MAX: u64 = 1 << 30;
const PODS_MAX: u64 = 2000;
/// The most that is copied of a file: the default size of rotation, which a fast writer exceeds between two checks.
const COPY_BYTES_MAX: u64 = 10 << 20;
/// What a file or directory takes at least.
const BLOCK_BYTES: u64 = 4096;
/// The pods that are deleted within this time cause one check of the limits.
const BATCH: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The record of a deleted pod.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeletedPod {
    pub(crate) record: Record,
    pub(crate) deleted_at: Timestamp,
    pub(crate) bytes: u64,
}

/// The last two log files of a container, the newest first.
pub(crate) struct ContainerFiles {
    pub(crate) name: String,
    pub(crate) files: Vec<PathBuf>,
}

/// The logs of a node's deleted pods.
pub(crate) struct KeptLogs {
    config: Arc<Config>,
    clock: Arc<dyn Clock>,
    /// Held while files change, since a directory has no record until it is complete.
    changing: Mutex<()>,
    added: Notify,
    identities: Identities,
    /// Pods that are deleted together wait here, and not each on a thread for `changing`.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl KeptLogs {
    pub(crate) fn new(config: Arc<Config>, clock: Arc<dyn Clock>) -> Self {
        Self {
            config,
            clock,
            changing: Mutex::default(),
            added: Notify::new(),
            identities: Identities::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.config.kept_log_retention.is_zero()
    }

    /// Records a pod that starts, in the background. `exists` tells whether the API still has the pod with a UID.
    pub(crate) fn prepare(
        &self,
        client: &Client,
        pod: &Pod,
        exists: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) {
        let directory = self.config.pod_dir(pod.uid());
        let path = directory.join(RECORD);
        if !self.is_enabled() || path.exists() {
            return;
        }
        // The setup of the volumes, which may come later, also creates it and reports a failure. The task below must
        // not, since it can outlive the pod.
        let _ = fs::DirBuilder::new().recursive(true).mode(0o750).create(directory);
        let (client, mut record) = (client.clone(), Record::of(pod, None, self.clock.now()));
        let shared = self.identities.of(pod);
        isopod_files::blocking::spawn(async move {
            let lookup = async {
                let answer = shared.get_or_fetch(identity::fetch(&client, &record)).await?;
                if answer.holds_for(&record.uid, &exists) {
                    return Some(answer);
                }
                identity::fetch(&client, &record).await
            };
            let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, lookup);
            if let Ok(Some(identity)) = lookup.await {
                record.namespace_uid = Some(identity.namespace_uid);
                record.add_owners(identity.job_owner);
            }
            // The pod's directory may be gone already.
            if let Err(error) = write(&path, &record) {
                tracing::debug!(path = %path.display(), %error, "failed to record a pod for its logs");
            }
        });
    }

    /// The record of a pod. After its directory is removed, a late event may still give the pod another worker.
    pub(crate) fn record(&self, pod: &Pod) -> Record {
        let mut record = Record::of(pod, None, self.clock.now());
        let kept = || self.get(pod.namespace(), pod.uid()).map(|(deleted, _)| deleted.record);
        if let Some(prepared) = read::<Record>(&self.config.pod_dir(pod.uid())).or_else(kept) {
            record.namespace_uid = prepared.namespace_uid;
            record.add_owners(prepared.owners);
        }
        record
    }

    /// Keeps the logs of a pod whose containers are gone. `pod` is `None` if it was deleted while the kubelet was down.
    pub(crate) fn keep(&self, uid: &str, pod: Option<&Pod>) {
        if !self.is_enabled() {
            return;
        }
        let record = pod.map(|pod| self.record(pod)).or_else(|| read(&self.config.pod_dir(uid)));
        let Some(record) = record else { return };
        let Some(target) = self.directory(&record.namespace, uid) else { return };
        let name = PodName { namespace: &record.namespace, name: &record.pod, uid };
        let source = PodLogs::of(&self.config).path(&name.directory());
        let _changing = self.changing.lock();
        if let Err(error) = store(&source, &target, record, self.clock.now()) {
            tracing::warn!(uid, %error, "failed to keep the logs of a deleted pod");
        }
        self.added.notify_one();
    }

    /// Where a pod's logs are kept; `None` if a name could lead elsewhere.
    fn directory(&self, namespace: &str, uid: &str) -> Option<PathBuf> {
        (is_plain(namespace) && is_plain(uid)).then(|| self.config.kept_log_dir.join(namespace).join(uid))
    }

    /// A deleted pod, and the directory of its logs.
    pub(crate) fn get(&self, namespace: &str, uid: &str) -> Option<(DeletedPod, PathBuf)> {
        let directory = self.directory(namespace, uid)?;
        Some((read(&directory)?, directory))
    }

    /// The same for all deleted pods of the namespaces of this name.
    pub(crate) fn list(&self, namespace: &str) -> Vec<(DeletedPod, PathBuf)> {
        let directories = is_plain(namespace).then(|| children(&self.config.kept_log_dir.join(namespace)));
        directories
            .into_iter()
            .flatten()
            .filter_map(|directory| Some((read(&directory)?, directory)))
            .collect()
    }

    /// Drops all logs, to free the disk. Returns whether there were any.
    pub(crate) fn clear(&self) -> bool {
        let _changing = self.changing.lock();
        let namespaces = children(&self.config.kept_log_dir);
        namespaces.iter().for_each(|namespace| remove(namespace));
        !namespaces.is_empty()
    }

    /// Enforces the limits. Returns the time until the next logs expire.
    fn prune(&self) -> Option<Duration> {
        let (_changing, now) = (self.changing.lock(), self.clock.now());
        let namespaces = children(&self.config.kept_log_dir);
        let (mut entries, mut directories) = (Vec::new(), Vec::new());
        for directory in namespaces.iter().flat_map(|namespace| children(namespace)) {
            let Some(DeletedPod { record, deleted_at, bytes }) = read(&directory) else {
                remove(&directory);
                continue;
            };
            entries.push(Entry { namespace: record.namespace, deleted_at, bytes });
            directories.push(directory);
        }
        let limits = Limits {
            age: self.config.kept_log_retention.try_into().unwrap_or(SignedDuration::MAX),
            bytes: BYTES_MAX.min(facts::disk(&self.config.kept_log_dir).capacity / 100 * DISK_PERCENT_MAX),
            pods: PODS_MAX,
        };
        let dropped = retention::surplus(&entries, &limits, now);
        dropped.iter().for_each(|i| remove(&directories[*i]));
        for namespace in namespaces {
            // Fails unless it is empty.
            let _ = fs::remove_dir(namespace);
        }
        let left = entries.iter().enumerate().filter(|(i, _)| !dropped.contains(i));
        let oldest = left.map(|(_, entry)| entry.deleted_at).min()?;
        Some(limits.age.saturating_sub(now.duration_since(oldest)).unsigned_abs())
    }
}

/// Enforces the limits until shutdown. Does not wake while there are no logs.
pub(crate) async fn run(kept: Arc<KeptLogs>) {
    loop {
        let logs = kept.clone();
        match tokio::task::spawn_blocking(move || logs.prune()).await {
            Ok(Some(wait)) => drop(tokio::time::timeout(wait, kept.added.notified()).await),
            _ => kept.added.notified().await,
        }
        tokio::time::sleep(BATCH).await;
    }
}

/// The containers that have logs in a pod's log directory, by the time of their first line. Symlinks are skipped.
pub(crate) fn containers(directory: &Path) -> Vec<ContainerFiles> {
    let mut found = Vec::new();
    for container in children(directory).into_iter().filter(|path| !path.is_symlink()) {
        let mut files = children(&container);
        files.retain(|file| attempt(file).is_some() && file.symlink_metadata().is_ok_and(|m| m.is_file()));
        files.sort_by_key(|file| std::cmp::Reverse(attempt(file)));
        files.truncate(2);
        if let Some(name) = container.file_name().and_then(|name| name.to_str()).filter(|_| !files.is_empty())
        {
            found.push(ContainerFiles { name: name.to_owned(), files });
        }
    }
    found.sort_by_cached_key(|one| (one.files.last().and_then(|file| first_time(file)), one.name.clone()));
    found
}

fn first_time(log: &Path) -> Option<Timestamp> {
    let mut start = Vec::new();
    isopod_dir_tree::open_regular(log, File::options().read(true))
        .ok()?
        .take(64)
        .read_to_end(&mut start)
        .ok()?;
    String::from_utf8_lossy(&start).split(' ').next()?.parse().ok()
}

fn store(source: &Path, target: &Path, record: Record, deleted_at: Timestamp) -> io::Result<()> {
    let containers = containers(source);
    if containers.is_empty() {
        return Ok(());
    }
    // A static pod has the same UID each time.
    if target.exists() {
        isopod_dir_tree::remove(target)?;
    }
    let mut bytes = 2 * BLOCK_BYTES;
    for container in containers {
        let directory = target.join(container.name);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        for file in container.files {
            let kept = directory.join(file.file_name().unwrap_or_default());
            if fs::hard_link(&file, &kept).is_err() {
                copy_end(&file, &kept, COPY_BYTES_MAX)?;
            }
            bytes += kept.symlink_metadata()?.len().next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES;
        }
    }
    write(&target.join(RECORD), &DeletedPod { record, deleted_at, bytes })
}

/// Copies the lines that start within the last `bytes_max` bytes of a log.
fn copy_end(source: &Path, target: &Path, bytes_max: u64) -> io::Result<()> {
    let original = isopod_dir_tree::open_regular(source, File::options().read(true))?;
    let start = original.metadata()?.len().saturating_sub(bytes_max);
    let mut reader = BufReader::new(original);
    if let Some(before) = start.checked_sub(1) {
        reader.seek(SeekFrom::Start(before))?;
        reader.skip_until(b'\n')?;
    }
    io::copy(&mut reader.take(bytes_max), &mut File::create_new(target)?).map(drop)
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn children(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn read<T: DeserializeOwned>(directory: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(directory.join(RECORD)).ok()?).ok()
}

/// Without a sync: a record that a crash has cut short counts as missing.
fn write(path: &Path, record: &impl Serialize) -> io::Result<()> {
    fs::write(path, serde_json::to_vec(record)?)
}

fn remove(path: &Path) {
    if let Err(error) = isopod_dir_tree::remove(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove the logs of a deleted pod");
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View as _;
    use isopod_pki::tls::{ClientTrust, ServingCertificate};
    use isopod_pki::{Identity, Leaf};

    use super::*;
    use crate::config::Tls;

    /// A node on which pod `shop/web`, with UID `1`, has started and written a log.
    fn node(data_dir: &Path) -> KeptLogs {
        let clock = isopod_client::SystemClock;
        let leaf =
            Leaf::self_signed(&Identity::client("n1", None), Duration::from_secs(60), clock.now()).unwrap();
        let clients = Arc::new(ClientTrust::new(&leaf.certificate_pem).unwrap());
        let tls = Tls { serving: ServingCertificate::awaited(), clients };
        let mut config = Config::new("n1", [127, 0, 0, 1].into(), data_dir.to_owned(), tls);
        config.kept_log_retention = Duration::from_secs(3600);
        let pod =
            Pod::from_json(isopod_api::json!({"metadata": {"name": "web", "namespace": "shop", "uid": "1"}}));
        let logs = config.pod_log_dir.join("shop_web_1/app");
        fs::create_dir_all(&logs).unwrap();
        fs::write(logs.join("0.log"), "line\n").unwrap();
        fs::create_dir_all(config.pod_dir("1")).unwrap();
        write(&config.pod_dir("1").join(RECORD), &Record::of(&pod, Some("7".to_owned()), clock.now()))
            .unwrap();
        KeptLogs::new(Arc::new(config), Arc::new(clock))
    }

    #[test]
    fn a_pod_deleted_while_the_kubelet_was_down_is_known_by_its_record() {
        let root = tempfile::tempdir().unwrap();
        let kept = node(root.path());
        kept.keep("1", None);
        let (pod, directory) = kept.get("shop", "1").unwrap();
        assert_eq!(pod.record.namespace_uid.as_deref(), Some("7"));
        assert_eq!(fs::read_to_string(directory.join("app/0.log")).unwrap(), "line\n");
        assert!(kept.get("shop", "../shop/1").is_none());
    }

    #[tokio::test]
    async fn a_pod_whose_sandbox_comes_before_its_volumes_is_recorded_with_its_cronjob() {
        let root = tempfile::tempdir().unwrap();
        let kept = node(root.path());
        let service = tower::service_fn(async |_: http::Request<kube::client::Body>| {
            let identity =
                r#"{"podUid": "2", "namespaceUid": "7", "jobOwner": {"kind": "CronJob", "name": "c"}}"#;
            Ok::<_, io::Error>(http::Response::new(kube::client::Body::from(identity.as_bytes().to_vec())))
        });
        let pod =
            Pod::from_json(isopod_api::json!({"metadata": {"name": "job", "namespace": "shop", "uid": "2"}}));
        // The task owns the closure, so the channel closes when the task ends.
        let (running, mut ended) = tokio::sync::mpsc::channel::<()>(1);
        kept.prepare(&Client::new(service, "default"), &pod, move |_| !running.is_closed());
        ended.recv().await;
        assert!(kept.record(&pod).belongs_to("CronJob", "c"));
    }

    #[test]
    fn clearing_drops_all_logs_and_reports_whether_there_were_any() {
        let root = tempfile::tempdir().unwrap();
        let kept = node(root.path());
        kept.keep("1", None);
        assert!(kept.clear());
        assert!(kept.list("shop").is_empty() && !kept.clear());
    }

    #[test]
    fn the_last_two_runs_outlive_the_pods_directory_and_symlinks_do_not() {
        let root = tempfile::tempdir().unwrap();
        let (source, target) = (root.path().join("pod"), root.path().join("kept"));
        fs::create_dir_all(source.join("app")).unwrap();
        for name in ["8.log", "9.log", "10.log", "10.log.20260101-000000"] {
            fs::write(source.join("app").join(name), name).unwrap();
        }
        std::os::unix::fs::symlink("8.log", source.join("app/11.log")).unwrap();
        std::os::unix::fs::symlink("app", source.join("other")).unwrap();
        let now = Timestamp::UNIX_EPOCH;
        store(&source, &target, Record::of(&Pod::default(), None, now), now).unwrap();
        fs::remove_dir_all(source).unwrap();
        let files = containers(&target).into_iter().flat_map(|container| container.files);
        assert_eq!(Vec::from_iter(files.map(|file| fs::read_to_string(file).unwrap())), ["10.log", "9.log"]);
        assert!(read::<DeletedPod>(&target).is_some());
    }

    #[test]
    fn a_copy_has_the_last_whole_lines() {
        let root = tempfile::tempdir().unwrap();
        let source = root.path().join("0.log");
        fs::write(&source, "one\ntwo\n").unwrap();
        for (bytes_max, wanted) in [(8, "one\ntwo\n"), (7, "two\n"), (4, "two\n"), (3, "")] {
            let target = root.path().join(bytes_max.to_string());
            copy_end(&source, &target, bytes_max).unwrap();
            assert_eq!(fs::read_to_string(target).unwrap(), wanted, "{bytes_max}");
        }
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn logs_on_another_file_system_are_copied() {
        let root = tempfile::tempdir().unwrap();
        let (source, target) = (root.path().join("pod"), root.path().join("kept"));
        fs::create_dir(&source).unwrap();
        crate::volumes::mounts::tmpfs(&source, None).unwrap();
        fs::create_dir(source.join("app")).unwrap();
        fs::write(source.join("app/0.log"), "line\n").unwrap();
        let now = Timestamp::UNIX_EPOCH;
        let stored = store(&source, &target, Record::of(&Pod::default(), None, now), now);
        crate::volumes::mounts::unmount_within(root.path()).unwrap();
        stored.unwrap();
        assert_eq!(fs::read_to_string(target.join("app/0.log")).unwrap(), "line\n");
    }

    #[test]
    fn logs_that_are_kept_twice_stay_with_their_namespace() {
        let directory = tempfile::tempdir().unwrap();
        let kept = node(directory.path());
        let pod =
            Pod::from_json(isopod_api::json!({"metadata": {"name": "web", "namespace": "shop", "uid": "1"}}));
        kept.keep("1", Some(&pod));
        fs::remove_dir_all(kept.config.pod_dir("1")).unwrap();
        kept.keep("1", Some(&pod));
        assert_eq!(kept.get("shop", "1").unwrap().0.record.namespace_uid.as_deref(), Some("7"));
    }

    #[test]
    fn containers_are_listed_in_the_order_in_which_they_began_to_log() {
        let root = tempfile::tempdir().unwrap();
        for (name, second) in [("app", "02.5"), ("migrate", "01.000000001"), ("proxy", "10")] {
            fs::create_dir(root.path().join(name)).unwrap();
            let line = format!("2026-01-01T00:00:{second}Z stdout F text\n");
            fs::write(root.path().join(name).join("0.log"), line).unwrap();
        }
        let names = Vec::from_iter(containers(root.path()).into_iter().map(|container| container.name));
        assert_eq!(names, ["migrate", "app", "proxy"]);
    }
}
