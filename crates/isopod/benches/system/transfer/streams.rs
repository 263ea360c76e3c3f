//! The ways out of a container: its log, exec probes, `kubectl exec` and `kubectl port-forward`.
//!
//! A container repeats one megabyte with `cat`, and the benchmark compares every byte that arrives with it. Both take
//! little CPU time, also in a debug build.

use super::images::random_bytes;
use super::node::{self, Node, pod};
use super::{MEGABYTE, Measurement, Options, megabytes, sleep_until};
use crate::load::STEP_TIME_MAX;
use crate::node::{IMAGE, cpu_seconds};
use anyhow::{Context, Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_testkit::{Process, until, upstream_node};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

const LOG_MEGABYTES: usize = 300;
const LOG_LINE_BYTES: usize = 100;
const STREAM_MEGABYTES: usize = 500;
/// The pod that has the data, and the path of that in its container.
const SOURCE: &str = "source";
const BLOCK: &str = "/data/block";
const PORT: u16 = 8080;
/// Pods with a probe every second.
const PROBED_PODS: usize = 10;
const PROBE_SECONDS: usize = 10;
/// The file that a probe reads.
const HEALTH_FILE: &str = "/etc/group";
const BARE_STARTS: u32 = 20;

/// Starts the pod [`SOURCE`], in which [`BLOCK`] has this content.
fn start_source(node: &Node, block: &[u8], script: &str) -> Result<()> {
    let file = node.directory.join("block");
    fs::write(&file, block)?;
    let mut pod = pod(SOURCE, IMAGE, script);
    pod["spec"]["volumes"] = json!([{"name": "block", "hostPath": {"path": file}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "block", "mountPath": BLOCK}]);
    node.run(pod).map(drop)
}

/// The command that writes [`BLOCK`] `count` times.
fn cat(count: usize) -> String {
    format!("cat {}", vec![BLOCK; count].join(" "))
}

/// Starts the kubectl of isopod's API level as a user does, and returns its output.
fn kubectl(node: &Node, arguments: &[&str]) -> Result<(Process, ChildStdout)> {
    let mut command = node.cluster.kubectl_command(arguments);
    let path = format!("{}/kubectl/usr/bin:{}", upstream_node::tools().display(), std::env::var("PATH")?);
    let mut process = Process::start(command.env("PATH", path).env_remove("GOGC").stdout(Stdio::piped()))?;
    let output = process.stdout.take().context("a pipe")?;
    Ok((process, output))
}

/// Reads `block` `count` times, and fails at any other byte.
fn receive(stream: &mut impl Read, block: &[u8], count: usize) -> Result<()> {
    let mut buffer = vec![0; block.len()];
    for number in 0..count {
        stream
            .read_exact(&mut buffer)
            .with_context(|| format!("failed to read block {number} of {count}"))?;
        ensure!(buffer == block, "block {number} of {count} differs from what the container wrote");
    }
    Ok(())
}

fn ensure_end(stream: &mut impl Read) -> Result<()> {
    ensure!(stream.read(&mut [0])? == 0, "more bytes arrived than the container wrote");
    Ok(())
}

/// The cost of a transfer through kubectl, in seconds.
struct Transfer {
    seconds: f64,
    kubectl_cpu: f64,
    node_cpu: f64,
}

impl Transfer {
    /// Runs a kubectl whose whole output is `block`, `count` times.
    fn of_output(node: &Node, arguments: &[&str], block: &[u8], count: usize) -> Result<Self> {
        let (before, begin) = (node::cpu_seconds()?, Instant::now());
        let (mut process, mut output) = kubectl(node, arguments)?;
        receive(&mut output, block, count)?;
        ensure_end(&mut output)?;
        // A process has its times until it is reaped.
        let (seconds, kubectl_cpu) = (begin.elapsed().as_secs_f64(), cpu_seconds(process.id())?);
        ensure!(process.wait()?.success(), "kubectl {} failed", arguments[0]);
        Ok(Self { seconds, kubectl_cpu, node_cpu: node::cpu_seconds()? - before })
    }

    fn rows(&self, name: &str, count: usize, ratio: f64) -> Vec<Measurement> {
        let row = |what: &str, seconds| Measurement::cost(format!("{name}: {what}"), seconds, Unit::Seconds);
        vec![
            row(&megabytes(count * MEGABYTE), self.seconds).ratio_at_least(ratio),
            row("CPU time of the node", self.node_cpu),
            row("CPU time of kubectl", self.kubectl_cpu).without_ratio(),
        ]
    }
}

/// The container takes its own time, from its first write until its last has returned.
pub(super) fn log(options: &Options) -> Result<()> {
    let count = options.scaled(LOG_MEGABYTES);
    let line = |number| format!("{:.<1$}\n", format!("line {number} "), LOG_LINE_BYTES - 1);
    let block: String = (0..MEGABYTE / LOG_LINE_BYTES).map(line).collect();
    // FIFOs start the writer and return its times, so that nothing polls meanwhile.
    let script = format!(
        "busybox mkfifo /tmp/start /tmp/times; read word < /tmp/start; read begin idle < /proc/uptime; {}; \
         read end idle < /proc/uptime; echo $begin $end > /tmp/times; sleep 3600",
        cat(count)
    );
    options.compare(Table::Streams, |node| {
        start_source(node, block.as_bytes(), &script)?;
        until("the container waits", STEP_TIME_MAX, || node.shell(SOURCE, "test -p /tmp/times"))?;
        let before = node::cpu_seconds()?;
        let times = node.shell(SOURCE, "echo > /tmp/start; cat /tmp/times")?;
        let cpu = node::cpu_seconds()? - before;
        let (begin, end) = times.trim().split_once(' ').context("two times")?;
        let seconds = end.parse::<f64>()? - begin.parse::<f64>()?;
        // `kubectl logs` makes a system call for each line, which takes longer than all the rest.
        let path = format!("/api/v1/namespaces/default/pods/{SOURCE}/log");
        let read = Transfer::of_output(node, &["get", "--raw", &path], block.as_bytes(), count)?;
        let row =
            |what: &str, seconds| Measurement::cost(format!("container log: {what}"), seconds, Unit::Seconds);
        Ok(vec![
            row(&format!("writing {}", megabytes(count * MEGABYTE)), seconds).ratio_at_least(10.0),
            row("CPU time of the node", cpu),
            row("reading it through the API", read.seconds).without_ratio(),
        ])
    })
}

/// The CPU time in milliseconds of starting a probe's process and waiting for it, at the rate of the probes.
fn bare_start_millis() -> Result<f64> {
    let (before, begin) = (node::sandbox_cpu_seconds()?, Instant::now());
    for number in 1..=BARE_STARTS {
        let status =
            Command::new("/bin/busybox").args(["cat", HEALTH_FILE]).stdout(Stdio::null()).status()?;
        ensure!(status.success(), "busybox failed to read {HEALTH_FILE}");
        sleep_until(begin + Duration::from_secs(1) * number / PROBED_PODS as u32);
    }
    Ok((node::sandbox_cpu_seconds()? - before) * 1000.0 / f64::from(BARE_STARTS))
}

/// The probes that have succeeded, by the kubelet's count.
fn successful_probes(node: &Node) -> Result<usize> {
    let metrics = node.cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics/probes"])?;
    let is_counted = |line: &&str| line.starts_with("prober_probe_total{") && line.contains("\"successful\"");
    let counts = metrics.lines().filter(is_counted).filter_map(|line| line.rsplit(' ').next());
    Ok(counts.map(str::parse::<usize>).sum::<Result<_, _>>()?)
}

fn probed_pod(number: usize) -> Value {
    let mut pod = pod(&format!("probed-{number}"), IMAGE, "sleep 3600");
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": ["cat", HEALTH_FILE]}, "periodSeconds": 1, "failureThreshold": 1});
    pod
}

pub(super) fn probes(options: &Options) -> Result<()> {
    let (seconds, bare) = (options.scaled(PROBE_SECONDS).max(2), bare_start_millis()?);
    options.compare(Table::Streams, |node| {
        (0..PROBED_PODS).try_for_each(|number| node.run(probed_pod(number)).map(drop))?;
        node.cluster.kubectl(&[
            "wait",
            &format!("pod/probed-{}", PROBED_PODS - 1),
            "--for=condition=Ready",
        ])?;
        let (expected, earlier) = (PROBED_PODS * seconds, successful_probes(node)?);
        let before = node::sandbox_cpu_seconds()?;
        sleep_until(Instant::now() + Duration::from_secs(seconds as u64));
        let cpu = node::sandbox_cpu_seconds()? - before;
        let count = successful_probes(node)? - earlier;
        ensure!(count * 10 >= expected * 9, "{count} of {expected} probes succeeded");
        // Only a probe that runs in the container notices this.
        node.shell("probed-0", &format!("rm {HEALTH_FILE}"))?;
        node.cluster.kubectl(&["wait", "pod/probed-0", "--for=condition=Ready=false"])?;
        let row = |what: &str, value, unit| {
            Measurement::cost(format!("ten exec probes a second: {what}"), value, unit)
        };
        let each = cpu * 1000.0 / expected as f64;
        Ok(vec![
            row("CPU time for each", each, Unit::Milliseconds).ratio_at_least(15.0),
            row("the same process without a container", bare, Unit::Milliseconds).without_ratio(),
        ])
    })
}

pub(super) fn exec(options: &Options) -> Result<()> {
    let (count, block) = (options.scaled(STREAM_MEGABYTES), random_bytes(MEGABYTE));
    options.compare(Table::Streams, |node| {
        start_source(node, &block, "sleep 3600")?;
        // The command is part of a URL, so the container's shell repeats the argument.
        let script = format!("exec cat $(busybox yes {BLOCK} | head -n {count})");
        let transfer =
            Transfer::of_output(node, &["exec", SOURCE, "--", "sh", "-c", &script], &block, count)?;
        Ok(transfer.rows("`kubectl exec`", count, 3.0))
    })
}

/// The time runs from the client's `connect` until its last byte.
pub(super) fn port_forward(options: &Options) -> Result<()> {
    let (count, block) = (options.scaled(STREAM_MEGABYTES), random_bytes(MEGABYTE));
    options.compare(Table::Streams, |node| {
        start_source(node, &block, &format!("nc -ll -p {PORT} -e {}", cat(count)))?;
        let is_listening = format!("cat /proc/net/tcp* | grep ':{PORT:04X} '");
        until("the container listens", STEP_TIME_MAX, || node.shell(SOURCE, &is_listening))?;
        let (process, output) =
            kubectl(node, &["port-forward", "--address=127.0.0.1", SOURCE, &PORT.to_string()])?;
        // It stays open, since kubectl also prints a line for the connection.
        let (mut output, mut line) = (BufReader::new(output), String::new());
        output.read_line(&mut line)?;
        ensure!(line.starts_with("Forwarding from"), "kubectl port-forward printed {line:?}");
        let (kubectl_before, node_before) = (cpu_seconds(process.id())?, node::cpu_seconds()?);
        let begin = Instant::now();
        let mut stream = node.cluster.host.enter(|| Ok(TcpStream::connect(("127.0.0.1", PORT))?))?;
        stream.set_read_timeout(Some(STEP_TIME_MAX))?;
        receive(&mut stream, &block, count)?;
        let transfer = Transfer {
            seconds: begin.elapsed().as_secs_f64(),
            kubectl_cpu: cpu_seconds(process.id())? - kubectl_before,
            node_cpu: node::cpu_seconds()? - node_before,
        };
        ensure_end(&mut stream)?;
        Ok(transfer.rows("`kubectl port-forward`", count, 2.0))
    })
}
