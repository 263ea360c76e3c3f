//! Benchmarks a Service from a client machine to a pod on another: connections, requests and bytes per second. Compares
//! every backend, a direct connection to the pod, and Debian's HAProxy in TCP mode as a reference for the userspace
//! backend. Scenarios have their own network namespaces and run interleaved. Needs root and `haproxy`. Prints medians
//! next to the budget, and the cost of open connections; asserts nothing.
//!
//! An argument selects one measurement, as in `-- requests`: `connections`, `requests`, `stream` or `open`.
//! `cargo test -p isopod-proxy --bench forward` runs a minimal smoke test.

use isopod_figures::{Table, Unit};
use isopod_proxy::{Config, Mode};
use isopod_testkit::Process;
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, isolated};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Clients at a time.
const CLIENTS: usize = 16;

/// The size of a benchmark run.
struct Workload {
    rounds: usize,
    /// Of each client in a round.
    connections: usize,
    requests: usize,
    streams: usize,
    /// Connections that are held open together, and for how long.
    held: usize,
    quiet: Duration,
}

const MUCH: Workload = Workload {
    rounds: 7,
    connections: 250,
    requests: 2_000,
    streams: 4,
    held: 1_000,
    quiet: Duration::from_secs(10),
};

const LITTLE: Workload = Workload {
    rounds: 1,
    connections: 2,
    requests: 10,
    streams: 1,
    held: 20,
    quiet: Duration::from_millis(100),
};

/// Bytes of one answer to [`STREAM`].
const STREAM_BYTES: u64 = 8 << 20;

/// Bytes of a request and of its answer.
const MESSAGE: usize = 128;

const SERVICE: &str = "10.43.0.80:80";
const POD: &str = "10.42.0.2:8080";
const HAPROXY: &str = "192.0.2.1:8000";

/// The scenario that is compared with HAProxy.
const FORWARDING: &str = "userspace";

/// What a client asks for with its first byte: an answer to each message, that many bytes, or an answer and then nothing
/// for as long as the benchmark runs.
const ECHO: u8 = 0;
const STREAM: u8 = 1;
const HOLD: u8 = 2;

/// A path from the client to the pod.
struct Scenario {
    name: &'static str,
    to: &'static str,
    client: Netns,
    node: Netns,
}

impl Scenario {
    fn new(name: &'static str, to: &'static str) -> Self {
        let (client, node, pod) = (Netns::new(), Netns::new(), Netns::new());
        node.run("sysctl -qw net.ipv4.ip_forward=1");
        node.join("up0", "192.0.2.1/24", &client, "eth0", "192.0.2.9/24");
        node.join("pod", "10.42.0.1/24", &pod, "eth0", "10.42.0.2/24");
        for from in [&client, &node] {
            // Ports in TIME_WAIT are not reused for a minute, and searching for a free one is slow.
            let range = || std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535");
            from.within(range).expect("more ports");
        }
        client.run("ip route add default via 192.0.2.1");
        pod.run("ip route add default via 10.42.0.1");
        let listener = pod.within(|| TcpListener::bind(POD)).expect("bind in the pod");
        for _ in 0..2 * CLIENTS {
            let listener = listener.try_clone().expect("a second handle");
            std::thread::spawn(move || {
                // Clients that have what they want go away in the middle.
                let mut held = Vec::new();
                for mut stream in listener.incoming().flatten() {
                    if serve(&mut stream).is_ok_and(|hold| hold) {
                        held.push(stream);
                    }
                }
            });
        }
        Self { name, to, client, node }
    }

    /// Runs `work` on all clients concurrently, and returns the elapsed time.
    fn time(&self, work: impl Fn(&str) -> std::io::Result<()> + Sync) -> Duration {
        self.client.within(|| {
            let start = Instant::now();
            std::thread::scope(|scope| {
                for _ in 0..CLIENTS {
                    scope.spawn(|| work(self.to).expect("an answer"));
                }
            });
            start.elapsed()
        })
    }
}

/// Returns whether the connection should be held open.
fn serve(stream: &mut TcpStream) -> std::io::Result<bool> {
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; 256 << 10];
    stream.read_exact(&mut buffer[..MESSAGE])?;
    if buffer[0] == STREAM {
        let mut left = STREAM_BYTES;
        while left > 0 {
            let part = buffer.len().min(left as usize);
            stream.write_all(&buffer[..part])?;
            left -= part as u64;
        }
        return Ok(false);
    }
    loop {
        stream.write_all(&buffer[..MESSAGE])?;
        if buffer[0] == HOLD {
            return Ok(true);
        }
        stream.read_exact(&mut buffer[..MESSAGE])?;
    }
}

fn ask(stream: &mut TcpStream, times: usize) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut message = [ECHO; MESSAGE];
    for _ in 0..times {
        stream.write_all(&message)?;
        stream.read_exact(&mut message)?;
    }
    Ok(())
}

fn stream(to: &str) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(to)?;
    stream.write_all(&[STREAM; MESSAGE])?;
    let (mut buffer, mut got) = (vec![0; 256 << 10], 0);
    while got < STREAM_BYTES {
        match stream.read(&mut buffer)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            read => got += read as u64,
        }
    }
    Ok(())
}

/// Memory of this process and of the kernel's objects, in KiB. What else the machine does is in it too.
fn memory_kib() -> i64 {
    let value = |file: &str, name: &str| -> i64 {
        let text = std::fs::read_to_string(file).expect("procfs");
        let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("a known line");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    value("/proc/self/status", "VmRSS:") + value("/proc/meminfo", "Slab:")
}

/// The CPU time of this process.
fn computed() -> Duration {
    let used = getrusage(UsageWho::RUSAGE_SELF).expect("the process's own usage");
    let time = |t: TimeVal| Duration::from_micros(t.num_microseconds() as u64);
    time(used.user_time()) + time(used.system_time())
}

/// Measures memory per open connection. Both ends are in this process, so a scenario's cost is its excess over the
/// first.
#[allow(clippy::disallowed_methods, reason = "nothing here is async")]
fn hold(ways: &[Scenario], amounts: &Workload) {
    let (count, quiet) = (amounts.held, amounts.quiet);
    let mut direct = None;
    for way in ways {
        let before = memory_kib();
        let held: Vec<TcpStream> = way.client.within(|| {
            let open = |_| {
                let mut stream = TcpStream::connect(way.to).expect("a connection");
                let mut message = [HOLD; MESSAGE];
                stream.write_all(&message).expect("a question");
                stream.read_exact(&mut message).expect("an answer");
                stream
            };
            (0..count).map(open).collect()
        });
        let taken = (memory_kib() - before) as f64 / count as f64;
        let more = taken - *direct.get_or_insert(taken);
        println!(
            "kube-proxy open connection, {:<10} {more:>5.1} KiB more than direct, of {count} (budget 64)",
            way.name
        );
        let before = computed();
        std::thread::sleep(quiet);
        println!(
            "kube-proxy {count} idle connections, {:<10} {:.1?} of CPU in {quiet:.1?} (budget none)",
            way.name,
            computed() - before
        );
        drop(held);
    }
}

/// Runs kube-proxy in a mode on a scenario's node, with one Service, until the process ends.
fn run_proxy(way: &Scenario, mode: Mode) {
    way.node.within(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let api = FakeApi::default();
        api.put(
            "api/v1/services",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "ns"},
            "spec": {"clusterIP": "10.43.0.80", "clusterIPs": ["10.43.0.80"], "ports": [{"port": 80}]}}),
        );
        api.put(
            "apis/discovery.k8s.io/v1/endpointslices",
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": "web-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [{"addresses": ["10.42.0.2"]}]}),
        );
        let config = Config {
            mode: Some(mode),
            service_cidrs: vec!["10.43.0.0/16".parse().expect("a range")],
            ..Config::new("node-1")
        };
        let entered = runtime.enter();
        runtime.spawn(isopod_proxy::run(config, api.client().into(), CancellationToken::new()));
        drop(entered);
        std::mem::forget(runtime);
    });
    let deadline = Instant::now() + Duration::from_secs(60);
    while way.client.within(|| TcpStream::connect(way.to)).is_err() {
        assert!(Instant::now() < deadline, "{mode} serves nothing");
    }
}

/// Starts HAProxy on a scenario's node.
fn start_haproxy(way: &Scenario, directory: &std::path::Path) -> Process {
    let file = directory.join("haproxy.cfg");
    let text = format!(
        "global\n  maxconn 1000\ndefaults\n  mode tcp\n  option splice-auto\n  timeout connect 5s\n  timeout client 1m\n  timeout server 1m\n\
         listen web\n  bind {HAPROXY}\n  server pod {POD}\n"
    );
    std::fs::write(&file, text).expect("write HAProxy's configuration");
    let child = way.node.within(|| Process::start(Command::new("haproxy").arg("-db").arg("-f").arg(&file)));
    let haproxy = child.expect("start haproxy (Debian package haproxy)");
    let deadline = Instant::now() + Duration::from_secs(60);
    while way.client.within(|| TcpStream::connect(HAPROXY)).is_err() {
        assert!(Instant::now() < deadline, "HAProxy serves nothing");
    }
    haproxy
}

/// Whether something is to be measured.
fn chosen(what: &str) -> bool {
    let mut names = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).peekable();
    names.peek().is_none() || names.any(|name| name == what)
}

/// Runs the work in each scenario in turn; `amount` is per client. The first scenario is direct, the last uses HAProxy.
fn measure(
    (what, unit): (&str, &str),
    amount: f64,
    (ways, rounds): (&[Scenario], usize),
    work: impl Fn(&str) -> std::io::Result<()> + Sync,
) {
    if !chosen(what) {
        return;
    }
    let mut rates = vec![Vec::new(); ways.len()];
    for _ in 0..rounds {
        for (way, rates) in ways.iter().zip(&mut rates) {
            rates.push(CLIENTS as f64 * amount / way.time(&work).as_secs_f64());
        }
    }
    let median = |values: &mut dyn Iterator<Item = f64>| {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    for (way, own) in ways.iter().zip(&rates) {
        // Compare within a round, to reduce the effect of other load.
        let of = |other: &[f64]| median(&mut own.iter().zip(other).map(|(own, other)| own / other));
        let (of_direct, of_peer) = (of(&rates[0]), of(&rates[ways.len() - 1]));
        let median = median(&mut own.iter().copied());
        Table::Forwarding
            .row(format!("{unit}, {}", way.name))
            .column("Rate", median, Unit::PerSecond)
            .column("Relative to direct", of_direct, Unit::Times)
            .column("Relative to HAProxy", of_peer, Unit::Times)
            .at_least((way.name == FORWARDING).then_some(1.0))
            .report();
    }
}

fn main() {
    // `cargo bench` passes `--bench`.
    let amounts = if std::env::args().any(|argument| argument == "--bench") { MUCH } else { LITTLE };
    isolated(|| {
        let directory = tempfile::tempdir().expect("a directory for HAProxy's configuration");
        let ways = [("direct", POD), ("nftables", SERVICE), (FORWARDING, SERVICE), ("HAProxy", HAPROXY)]
            .map(|(n, to)| Scenario::new(n, to));
        run_proxy(&ways[1], Mode::Nftables);
        run_proxy(&ways[2], Mode::Userspace);
        let _haproxy = start_haproxy(&ways[3], directory.path());
        let Workload { rounds, connections, requests, streams, .. } = amounts;
        let turns = (&ways[..], rounds);
        measure(("connections", "connections"), connections as f64, turns, |to| {
            (0..connections).try_for_each(|_| ask(&mut TcpStream::connect(to)?, 1))
        });
        measure(("requests", "requests"), requests as f64, turns, |to| {
            ask(&mut TcpStream::connect(to)?, requests)
        });
        let megabytes = (streams as u64 * STREAM_BYTES) as f64 / 1e6;
        measure(("stream", "MB"), megabytes, turns, |to| (0..streams).try_for_each(|_| stream(to)));
        if chosen("open") {
            // HAProxy's memory is not in this process.
            hold(&ways[..3], &amounts);
        }
    });
}
