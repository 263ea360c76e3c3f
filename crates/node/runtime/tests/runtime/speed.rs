//! Prints the duration of each step of a pod start. Asserts no timings.

use std::time::Instant;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;

#[tokio::test(flavor = "multi_thread")]
async fn print_the_time_of_each_step() {
    let node = Node::new().await;
    for round in 0..5 {
        let config = node.sandbox(&format!("pod{round}"));
        let begin = Instant::now();
        let sandbox = node.run_sandbox(&config).await;
        let sandboxed = begin.elapsed();
        let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
        let created = begin.elapsed();
        node.start(&id).await;
        let started = begin.elapsed();
        let begin = Instant::now();
        node.exec(&id, "true").await;
        let executed = begin.elapsed();
        let begin = Instant::now();
        node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
        println!(
            "sandbox {sandboxed:?}, create {:?}, start {:?}, exec {executed:?}, remove {:?}",
            created - sandboxed,
            started - created,
            begin.elapsed()
        );
    }
}
