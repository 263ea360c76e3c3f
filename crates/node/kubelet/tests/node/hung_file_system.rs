//! Tests that an unresponsive file server blocks only the pods that use it.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::json;

use crate::support::Cluster;

/// A file system whose server reads no request. Dropping it fails the blocked calls.
struct HungFileSystem {
    server: Option<File>,
    at: PathBuf,
}

impl HungFileSystem {
    fn mount(at: &Path) -> Self {
        fs::create_dir(at).unwrap();
        let server = File::options().read(true).write(true).open("/dev/fuse").unwrap();
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        mount(Some("hanging"), at, Some("fuse"), MsFlags::empty(), Some(options.as_str())).unwrap();
        HungFileSystem { server: Some(server), at: at.to_owned() }
    }
}

impl Drop for HungFileSystem {
    fn drop(&mut self) {
        self.server.take();
        let _ = umount2(&self.at, MntFlags::MNT_DETACH);
    }
}

pub(crate) async fn unresponsive_file_server_blocks_only_its_pods(c: &mut Cluster) {
    let at = c.dir.path().join("hanging");
    let server = HungFileSystem::mount(&at);
    // More than the async runtime has worker threads.
    let count = 2 * available_parallelism().unwrap().get();
    let mut far = Vec::new();
    for n in 0..count {
        for (kind, part) in [("Directory", ""), ("", "part"), ("", "")] {
            let name = format!("far-{n}-{}{part}", kind.to_lowercase());
            let mut mount = json!({"name": "v", "mountPath": "/v"});
            if !part.is_empty() {
                mount["subPath"] = json!(part);
            }
            c.pod(
                name.trim_end_matches('-'),
                json!({"terminationGracePeriodSeconds": 0,
                    "containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": [mount]}],
                    "volumes": [{"name": "v", "hostPath": {"path": at, "type": kind}}]}),
            )
            .await;
            far.push(name.trim_end_matches('-').to_owned());
        }
    }
    for name in ["near", "next"] {
        c.pod(name, json!({"containers": [{"name": "c", "command": ["sleep", "1000"]}]})).await;
        c.phase(name, "Running").await;
        c.delete(name, 0).await;
    }
    // A pod that waits for the server can be deleted. A grace period of zero would not involve the kubelet.
    let mount = json!({"name": "v", "mountPath": "/v"});
    let spec = json!({"containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": [mount]}],
        "volumes": [{"name": "v", "hostPath": {"path": at, "type": "Directory"}}]});
    c.pod("waiting", spec).await;
    c.field("waiting", "/status/containerStatuses/0/state/waiting/reason", json!("ContainerCreating")).await;
    c.delete("waiting", 1).await;
    drop(server);
    for name in far {
        c.delete(&name, 0).await;
    }
}
