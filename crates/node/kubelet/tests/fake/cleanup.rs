//! Tests what the kubelet cleans up and repairs in the background.

use isopod_kubelet::thresholds::{Signal, Threshold, Value as Least};
use nix::mount::{MsFlags, mount};
use serde_json::json;

use crate::Node;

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
