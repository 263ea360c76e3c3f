//! From the creation of a pod whose image is in a registry until its container runs, and what that costs the node.

use super::images::{Compression, DIGEST_SCRIPT, Image, Layer, REPOSITORY, TAG};
use super::node::{self, Node, pod};
use super::relay::{ROUND_TRIP, Relay};
use super::{MEGABYTE, Measurement, Options, megabytes, sleep_until};
use crate::load::STEP_TIME_MAX;
use crate::millis;
use crate::node::{IMAGE, cpu_seconds};
use anyhow::{Context, Result, ensure};
use isopod_figures::{Table, Unit, number};
use isopod_testkit::{Service, until};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::fs::{self, File};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Both runtimes speak plain HTTP to a registry on loopback.
const REGISTRY: &str = "127.0.0.1:5055";
const DISTANT_REGISTRY: &str = "127.0.0.1:5056";
const LARGE_LAYER_BYTES: [usize; 2] = [420 * MEGABYTE, 368 * MEGABYTE];
/// A base image, packages, an application, and the small layers of a Dockerfile's other lines.
const TEN_LAYER_BYTES: [usize; 10] = [
    75 * MEGABYTE,
    10 * MEGABYTE,
    5000,
    45 * MEGABYTE,
    1000,
    20 * MEGABYTE,
    5 * MEGABYTE,
    44 * MEGABYTE,
    MEGABYTE,
    2000,
];
const SMALL_FILES: usize = 100_000;
const MEMORY_INTERVAL: Duration = Duration::from_millis(50);
/// Between two reads of the API, and between two writes.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
const BUSY_SCRIPT: &str = "while :; do :; done";

/// Debian's docker-registry on a node's host, with one image.
struct Registry<'a> {
    node: &'a Node,
    image: &'a Image,
    _service: Service,
}

impl<'a> Registry<'a> {
    fn start(node: &'a Node, image: &'a Image) -> Result<Self> {
        let (host, directory) = (&node.cluster.host, &node.directory);
        let config = json!({"version": "0.1", "http": {"addr": REGISTRY},
            "storage": {"filesystem": {"rootdirectory": image.storage}}});
        let file = directory.join("registry.yml");
        fs::write(&file, config.to_string())?;
        let mut command = host.command("docker-registry");
        let service = Service::start(command.arg("serve").arg(file), &directory.join("registry.log"))?;
        until("the registry listens", STEP_TIME_MAX, || host.enter(|| Ok(TcpStream::connect(REGISTRY)?)))
            .with_context(|| service.log())?;
        image.warm()?;
        // A pull that syncs would also wait for what was written before it.
        nix::unistd::syncfs(File::open(directory)?)?;
        Ok(Self { node, image, _service: service })
    }

    /// Returns the seconds until a pod of the image runs, and the node's CPU time for that.
    fn pull(&self, address: &str) -> Result<(f64, f64)> {
        let before = node::cpu_seconds()?;
        let seconds = self.node.run(pod("pulled", &format!("{address}/{REPOSITORY}:{TAG}"), "sleep 3600"))?;
        Ok((seconds, node::cpu_seconds()? - before))
    }

    /// Fails unless the container has the content of every file.
    fn verify(&self) -> Result<()> {
        let output = self.node.shell("pulled", DIGEST_SCRIPT)?;
        let mut digests: Vec<&str> = output.lines().filter_map(|line| line.split(' ').next()).collect();
        digests.sort_unstable();
        ensure!(digests == self.image.content_digests, "the container's files differ from the image's");
        Ok(())
    }
}

/// Runs `work`, and meanwhile `observe`, which must return once its flag is set.
fn observed<T, O: Send>(
    observe: impl FnOnce(&AtomicBool) -> Result<O> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(O, T)> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let observer = scope.spawn(|| observe(&is_over));
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        Ok((observer.join().expect("no panic")?, result?))
    })
}

fn of_programs(options: &Options, layer_bytes: &[usize], compression: Compression) -> Result<Image> {
    let layers: Vec<Layer> =
        layer_bytes.iter().map(|&bytes| Layer::of_programs(options.scaled(bytes))).collect();
    Image::cached(&layers, compression)
}

/// The two rows of a pull. `layers` completes "300 MB in".
fn times(name: &str, image: &Image, layers: &str, (seconds, cpu): (f64, f64)) -> [Measurement; 2] {
    let (size, compressed) = (megabytes(image.bytes), megabytes(image.compressed_bytes));
    [
        Measurement::cost(
            format!("{name}: pull and start of {size} ({compressed} in {layers})"),
            seconds,
            Unit::Seconds,
        ),
        Measurement::cost(format!("{name}: CPU time of the node"), cpu, Unit::Seconds),
    ]
}

/// Compares the pulls of an image from an address, which is the registry's or the relay's.
fn compare(options: &Options, name: &str, image: &Image, layers: &str, address: &str) -> Result<()> {
    options.compare(Table::Pulls, |node| {
        let registry = Registry::start(node, image)?;
        let _relay = Relay::start(&node.cluster.host, DISTANT_REGISTRY, REGISTRY)?;
        let pull = registry.pull(address)?;
        registry.verify()?;
        Ok(times(name, image, layers, pull).into())
    })
}

fn peak_mebibytes(is_over: &AtomicBool) -> Result<f64> {
    let mut peak = 0.0_f64;
    while !is_over.load(Ordering::Relaxed) {
        peak = peak.max(node::anonymous_mebibytes()?);
        sleep_until(Instant::now() + MEMORY_INTERVAL);
    }
    Ok(peak)
}

pub(super) fn gzip(options: &Options) -> Result<()> {
    let image = of_programs(options, &LARGE_LAYER_BYTES, Compression::Gzip)?;
    options.compare(Table::Pulls, |node| {
        let registry = Registry::start(node, &image)?;
        let before = node::anonymous_mebibytes()?;
        let (peak, pull) = observed(peak_mebibytes, || registry.pull(REGISTRY))?;
        registry.verify()?;
        let [time, cpu] = times("gzip", &image, "two layers", pull);
        Ok(vec![
            time.ratio_at_least(3.0),
            cpu,
            Measurement::cost("gzip: anonymous memory of the node before the pull", before, Unit::Mebibytes),
            Measurement::cost("gzip: its peak during the pull", peak, Unit::Mebibytes),
        ])
    })
}

pub(super) fn zstd(options: &Options) -> Result<()> {
    let image = of_programs(options, &LARGE_LAYER_BYTES, Compression::Zstd)?;
    compare(options, "zstd", &image, "two layers", REGISTRY)
}

pub(super) fn small_files(options: &Options) -> Result<()> {
    let count = options.scaled(SMALL_FILES);
    let image = Image::cached(&[Layer::of_small_files(count)], Compression::Gzip)?;
    compare(options, &format!("{} files", number(count as f64)), &image, "one gzip layer", REGISTRY)
}

pub(super) fn latency(options: &Options) -> Result<()> {
    let image = of_programs(options, &TEN_LAYER_BYTES, Compression::Gzip)?;
    let name = format!("{} ms of latency", ROUND_TRIP.as_millis());
    compare(options, &name, &image, "ten gzip layers", DISTANT_REGISTRY)
}

/// The p99 latency in milliseconds of requests at a fixed rate. It counts from the time at which a request was due, so a
/// stall delays as many requests as it would for independent clients.
async fn p99(is_over: &AtomicBool, request: impl AsyncFn(usize) -> kube::Result<ConfigMap>) -> Result<f64> {
    let (mut ticks, mut times) = (tokio::time::interval(REQUEST_INTERVAL), Vec::new());
    loop {
        let due = ticks.tick().await;
        request(times.len()).await?;
        times.push(due.elapsed());
        if is_over.load(Ordering::Relaxed) {
            times.sort();
            return Ok(millis(times[times.len() * 99 / 100]));
        }
    }
}

/// The p99 latencies of reads and of writes of one ConfigMap.
fn api_latencies(node: &Node, is_over: &AtomicBool) -> Result<(f64, f64)> {
    node.with_client(async |client| {
        let (api, parameters) = (Api::<ConfigMap>::default_namespaced(client), PatchParams::default());
        let read = async |_| api.get("counter").await;
        let write = async |count: usize| {
            api.patch("counter", &parameters, &Patch::Merge(json!({"data": {"count": count.to_string()}})))
                .await
        };
        // Opens a connection for each.
        futures::try_join!(read(0), write(usize::MAX))?;
        futures::try_join!(p99(is_over, read), p99(is_over, write))
    })
}

/// Starts a pod that requests a core and uses all that it gets, and returns its process.
fn busy_pod(node: &Node) -> Result<u32> {
    let mut busy = pod("busy", IMAGE, BUSY_SCRIPT);
    busy["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    node.run(busy)?;
    let is_busy = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(BUSY_SCRIPT))
    };
    until("the busy pod runs", STEP_TIME_MAX, || node::processes()?.find(is_busy).context("no such process"))
}

/// The pull of [`gzip`] again, beside a busy pod and clients of the API.
pub(super) fn neighbours(options: &Options) -> Result<()> {
    let image = of_programs(options, &LARGE_LAYER_BYTES, Compression::Gzip)?;
    options.compare(Table::Pulls, |node| {
        node.cluster.kubectl(&["create", "configmap", "counter"])?;
        let registry = Registry::start(node, &image)?;
        let busy = busy_pod(node)?;
        let (begin, before) = (Instant::now(), cpu_seconds(busy)?);
        let ((reads, writes), (seconds, _)) =
            observed(|is_over| api_latencies(node, is_over), || registry.pull(REGISTRY))?;
        let share = (cpu_seconds(busy)? - before) / begin.elapsed().as_secs_f64() * 100.0;
        node.cluster.kubectl(&["delete", "pod", "busy", "--wait=false"])?;
        registry.verify()?;
        let row = |what: &str, value, unit| {
            Measurement::cost(format!("gzip beside a busy pod: {what}"), value, unit)
        };
        Ok(vec![
            row("pull and start", seconds, Unit::Seconds),
            row("CPU of that pod, which requests a core", share, Unit::PercentOfCore).without_ratio(),
            row("reads of the API, p99", reads, Unit::Milliseconds).at_most(100.0),
            row("writes of the API, p99", writes, Unit::Milliseconds).at_most(100.0),
        ])
    })
}
