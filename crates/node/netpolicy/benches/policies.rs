//! Benchmarks network policies that select 1,000 pods, 100 of them local, in a separate network namespace: adding or
//! removing a remote pod, changing a policy, and a full sync. Needs root. Asserts nothing.

use isopod_figures::{Table, Unit};
use isopod_netpolicy::Kernel;
use isopod_netpolicy_core::{Pod, Ruleset};
use isopod_nftables::Family;
use isopod_testkit::netns::isolated;
use std::time::{Duration, Instant};

const PODS: u16 = 1_000;
const LOCAL: u16 = 100;
const CHANGES: u16 = 200;

/// Pause between changes, since a burst would find everything in the CPU caches.
const PAUSE: Duration = Duration::from_millis(20);

fn pod(n: u16) -> Pod {
    let [high, low] = n.to_be_bytes();
    Pod {
        labels: [("app".to_owned(), "web".to_owned())].into(),
        ips: vec![[10, 42, high, low].into()],
        ports: Vec::new(),
        local: n < LOCAL,
    }
}

fn key(name: impl ToString) -> (String, String) {
    ("ns".to_owned(), name.to_string())
}

struct World {
    rules: Ruleset,
    kernel: Kernel,
}

impl World {
    fn put_policy(&mut self, port: u16) {
        let policy = format!(
            r#"{{"metadata": {{}}, "spec": {{"podSelector": {{}}, "ingress": [
                {{"from": [{{"podSelector": {{"matchLabels": {{"app": "web"}}}}}}], "ports": [{{"port": {port}}}]}}]}}}}"#
        );
        self.rules.set_policy(key("p"), Some(&serde_json::from_str(&policy).expect("a policy")));
    }

    async fn measure(&mut self, what: &str, change: impl Fn(&mut Self, u16)) {
        let mut times = Vec::new();
        for n in 0..CHANGES {
            let start = Instant::now();
            change(self, n);
            self.kernel.apply(&mut self.rules).await.expect("a change");
            times.push(start.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        times.sort();
        let [p50, p99] = [50, 99].map(|p| times[times.len() * p / 100].as_secs_f64() * 1e3);
        let row = Table::NetworkPolicies.row(what);
        row.column("p50", p50, Unit::Milliseconds).column("p99", p99, Unit::Milliseconds).report();
    }
}

fn main() {
    isolated(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut world = World { rules: Ruleset::new(vec![Family::V4]), kernel: Kernel::default() };
            for n in 0..PODS {
                world.rules.set_pod(key(n), Some(pod(n)));
            }
            world.put_policy(80);
            world.measure("full sync", |world, _| world.rules.forget()).await;
            world
                .measure("a pod on another node is added or removed", |world, n| {
                    world.rules.set_pod(key("new"), (n % 2 == 0).then(|| pod(PODS)));
                })
                .await;
            world.measure("a policy changes", |world, n| world.put_policy(8_000 + n)).await;
        });
    });
}
