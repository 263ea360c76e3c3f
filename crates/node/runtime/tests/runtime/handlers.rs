//! Pods whose RuntimeClass names another OCI runtime. Needs root, and Debian's runc below `target/tools`.

use std::os::unix::fs::PermissionsExt;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use isopod_runtime::Handlers;

const RUNC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools/runc/usr/sbin/runc");

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_created_by_the_pods_runtime_handler() {
    // A process that another test forks while the script below is open for writing would make it fail with ETXTBSY.
    isopod_testkit::own_process!();
    let directory = tempfile::tempdir().unwrap();
    let (program, asked) = (directory.path().join("crun"), directory.path().join("asked"));
    let script = format!("#!/bin/sh\necho \"$3\" >> {}\nexec '{RUNC}' \"$@\"\n", asked.display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let node = Node::with_handlers(Handlers::of(directory.path().to_owned())).await;

    let run = async |name: &str, handler: &str| {
        let config = node.sandbox(name);
        std::fs::create_dir_all(&config.log_directory).unwrap();
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: handler.to_owned() };
        node.runtime.run_pod_sandbox(request).await.map(|answer| answer.pod_sandbox_id)
    };
    let error = run("unknown", "kata").await.unwrap_err();
    assert_eq!(error.message, "no runtime for \"kata\" is configured");
    let sandbox = run("pod", "crun").await.unwrap();
    let id = node.create(&sandbox, container("main", "echo hello; exec sleep 1000")).await;
    node.start(&id).await;
    node.until("its output", || node.log("main.log") == ["stdout F hello"]).await;
    assert_eq!(node.exec(&id, "hostname").await, ("pod\n".to_owned(), String::new(), 0));
    assert_eq!(std::fs::read_to_string(&asked).unwrap(), "create\nstart\n");
    let stop = StopContainerRequest { container_id: id.clone(), timeout: 0 };
    node.runtime.stop_container(stop).await.unwrap();
    assert_eq!(node.wait_exit(&id).await.exit_code, 137);

    // The built-in runtime serves the `runc` handler.
    let sandbox = run("built-in", "runc").await.unwrap();
    let id = node.create(&sandbox, container("other", "true")).await;
    node.start(&id).await;
    assert_eq!(node.wait_exit(&id).await.exit_code, 0);
    assert_eq!(std::fs::read_to_string(&asked).unwrap().lines().count(), 2);
}
