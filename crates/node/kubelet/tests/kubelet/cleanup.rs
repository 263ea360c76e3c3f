//! Tests what the kubelet cleans up and repairs in the background.

use std::sync::Arc;

use isopod_cri::v1::PodSandboxConfig;
use isopod_kubelet::thresholds::{Signal, Threshold, Value as Least};
use nix::mount::{MsFlags, mount};
use serde_json::json;

use crate::Node;
use crate::runtime::Fake;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_pressure_removes_finished_containers_and_keeps_their_status() {
    const FILES: usize = 2000;
    let node = Node::start_with(|config| {
        std::fs::create_dir(&config.data_dir).unwrap();
        let options = format!("size=64m,nr_inodes={FILES}");
        let kind = Some("tmpfs");
        mount(kind, &config.data_dir, kind, MsFlags::empty(), Some(options.as_str())).unwrap();
        config.eviction.thresholds = vec![Threshold::hard(Signal::NodefsInodesFree, Least::Percent(5.0))];
    })
    .await;
    node.fake.0.lock().unwrap().image_fs = Some(node.dir.path().join("kubelet").display().to_string());
    node.fake.fail("list_container_stats", u32::MAX);
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "public:1"}]});
    node.pod("done", spec).await;
    node.until("done", "/status/phase", "Running").await;
    node.fake.exit("a", 0);
    node.until("done", "/status/phase", "Succeeded").await;
    assert_eq!(node.fake.count("remove_container"), 0);
    let spare = node.dir.path().join("kubelet/spare");
    std::fs::create_dir(&spare).unwrap();
    for n in 0..FILES * 96 / 100 {
        std::fs::File::create(spare.join(n.to_string())).unwrap();
    }
    node.until_runtime_is_empty().await;
    node.until("done", "/status/containerStatuses/0/state/terminated/reason", "Completed").await;
    assert_eq!(node.fake.count("create_container"), 1);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orphan_keeps_its_directory_until_its_sandbox_is_removed() {
    let fake = Arc::new(Fake::default());
    let labels = [("io.kubernetes.pod.uid".to_owned(), "gone".to_owned())].into();
    let config = PodSandboxConfig { labels, ..PodSandboxConfig::default() };
    fake.0.lock().unwrap().sandboxes.insert("orphan".into(), (config, true));
    fake.fail("stop_pod_sandbox", u32::MAX);
    let prepare = |config: &mut isopod_kubelet::Config| {
        std::fs::create_dir_all(config.data_dir.join("pods/gone")).unwrap();
    };
    let node = Node::start_on(fake, prepare).await;
    node.eventually("the stop is retried", || async {
        let stops = node.fake.count("stop_pod_sandbox");
        if stops >= 3 { Ok(()) } else { Err(format!("{stops} stops")) }
    })
    .await;
    let dir = node.dir.path().join("kubelet/pods/gone");
    assert!(dir.exists());
    node.fake.fail("stop_pod_sandbox", 0);
    node.until_runtime_is_empty().await;
    node.eventually("the directory is removed", || async {
        if dir.exists() { Err("it exists".to_owned()) } else { Ok(()) }
    })
    .await;
    node.end().await;
}

/// The fake runtime writes no logs, so they look deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_log_is_reopened() {
    let node = Node::start().await;
    node.pod("quiet", json!({"containers": [{"name": "a", "image": "public:1"}]})).await;
    node.eventually("the log is reopened", || async {
        if node.fake.count("reopen_container_log") > 0 { Ok(()) } else { Err("no call".to_owned()) }
    })
    .await;
    node.end().await;
}
