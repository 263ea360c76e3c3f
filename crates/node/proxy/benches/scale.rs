//! Benchmarks kube-proxy's rules with 10,000 Services of three endpoints each, in a separate network namespace:
//! rendering and loading the full ruleset, and adding, removing or replacing one endpoint. Needs root. Prints results
//! next to their budgets; asserts nothing.

use isopod_proxy::Kernel;
use isopod_proxy_core::input::{Endpoint, NodeView, Protocol, Service, ServicePort};
use isopod_proxy_core::{Ruleset, plan};
use isopod_testkit::netns::isolated;
use std::time::{Duration, Instant};

const SERVICES: u16 = 10_000;
const CHANGES: u16 = 200;

/// Pause between changes, since a burst would find everything in the CPU caches.
const PAUSE: Duration = Duration::from_millis(20);

fn elements(n: u16, endpoints: impl Iterator<Item = u8>, view: &NodeView) -> plan::Elements {
    let [hi, lo] = n.to_be_bytes();
    let service = Service {
        cluster_ips: vec![[10, 43, hi, lo].into()],
        ports: vec![ServicePort { name: String::new(), protocol: Protocol::Tcp, port: 80, node_port: None }],
        ..Service::default()
    };
    let endpoint = |i: u8| Endpoint {
        port_name: String::new(),
        protocol: Protocol::Tcp,
        address: [10, 100 + i, hi, lo].into(),
        port: 8080,
        ready: true,
        serving: true,
        terminating: false,
        local: false,
        node_hint: None,
        zone_hint: None,
    };
    plan::service_elements(&service, &endpoints.map(endpoint).collect::<Vec<_>>(), view)
}

struct World {
    view: NodeView,
    rules: Ruleset,
    kernel: Kernel,
}

impl World {
    async fn full(&mut self) {
        let start = Instant::now();
        let mut full = self.rules.render_full();
        self.rules.make_ahead(&mut full);
        let rendered = start.elapsed();
        self.kernel.apply(&full).await.expect("rules");
        println!(
            "kube-proxy full sync, {SERVICES} Services: render {rendered:.1?}, both {:.1?} ({} elements; budget 0.5 s)",
            start.elapsed(),
            full.elements.len()
        );
    }

    /// Changes one Service after the other; `endpoints` says for each change which it has.
    async fn change<I: Iterator<Item = u8>>(&mut self, what: &str, endpoints: impl Fn(u16) -> I) {
        let mut times = Vec::new();
        for i in 0..CHANGES {
            let n = i / 2 * 97;
            let start = Instant::now();
            self.rules.set_service(&format!("ns/svc-{n}"), elements(n, endpoints(i), &self.view));
            let mut change = self.rules.take_changes();
            self.rules.make_ahead(&mut change);
            let rendered = start.elapsed();
            self.kernel.apply(&change).await.expect("a change");
            times.push((start.elapsed(), rendered));
            tokio::time::sleep(PAUSE).await;
        }
        times.sort();
        let [p50, p99] = [50, 99].map(|p| times[times.len() * p / 100]);
        println!(
            "kube-proxy {what}: render and load p50 {:.2?} p99 {:.2?} (render alone {:.2?}; budget 1 ms)",
            p50.0, p99.0, p50.1
        );
    }
}

fn main() {
    isolated(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let view = NodeView {
                cluster_cidrs: vec!["10.42.0.0/16".parse().expect("a range")],
                ..NodeView::default()
            };
            let mut rules = Ruleset::new(view.clone());
            for n in 0..SERVICES {
                rules.set_service(&format!("ns/svc-{n}"), elements(n, 0..3, &view));
            }
            let mut world = World { view, rules, kernel: Kernel::default() };
            world.full().await;
            world.full().await;
            let comes_and_goes = |i| 0..3 + (i + 1) as u8 % 2;
            world.change("one endpoint comes or goes", comes_and_goes).await;
            world.change("one endpoint is replaced", |i| [0, 1, 2 + (i + 1) as u8 % 2].into_iter()).await;
        });
    });
}
