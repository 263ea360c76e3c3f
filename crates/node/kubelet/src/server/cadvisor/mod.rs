//! `/metrics/cadvisor`: the usage of the node, its pods and their containers, with cAdvisor's names and labels.
//!
//! As upstream, `id` is the cgroup, and `name` the container's ID. The series of a pod's cgroup have no `container`,
//! `image` or `name`, and the node's have the `id` `/`.
//!
//! Unlike upstream, everything is measured during the scrape, no pause container has series, and pods on the host's
//! network have no traffic of their own. A pod's cgroup has only CPU time and memory usage, since the other series
//! would double the cost of a scrape. Series that are constant upstream by default, or describe ECC memory, persistent
//! memory or mainframes, are left out.

mod families;
mod file_systems;
mod processes;
mod refresh;

use std::path::Path;
use std::sync::{Arc, LazyLock};

use http::{Response, StatusCode};
use isopod_host::mounts::device_name;
use isopod_kubelet_core::numa::topology::{Level, Topology};
use isopod_metrics::{Exposition, Labels, Type};
use jiff::Timestamp;

use super::measure::{self, PodUse};
use super::response::Body;
use super::{stats, traffic};
use crate::cgroups::{Detail, Stat, Usage};
use crate::node::{facts, machine};
use crate::server::StatsContext;
use families::Subject;

/// The `image` of a pod's network series. Upstream's is the pause image, and scrapers drop series without one.
const SANDBOX_IMAGE: &str = "pause";

/// Read once, as cAdvisor does, because it takes several files for each CPU.
static TOPOLOGY: LazyLock<Topology> =
    LazyLock::new(|| machine::read(Path::new("/sys/devices/system"), &facts::online_cpus()).topology);

pub(super) async fn serve(cx: &Arc<StatsContext>) -> Response<Body> {
    let (cx, now) = (cx.clone(), cx.clock.now());
    let scrape = async {
        let pods = measure::running(&cx, Some(Detail::Swap), Some(Detail::Full)).await?;
        refresh::refresh(&cx, &pods, now).await;
        tokio::task::spawn_blocking(move || render(&cx, pods, now)).await
    };
    match scrape.await {
        Ok(out) => super::metrics::response(out),
        Err(error) => super::response::plain(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

fn render(cx: &StatsContext, pods: Vec<PodUse>, now: Timestamp) -> Exposition {
    let mut subjects = of_node(cx, now);
    let containers = || pods.iter().flat_map(|pod| &pod.containers);
    let has_failed = containers().next().is_some() && containers().all(|c| c.used.is_none());
    pods.into_iter().for_each(|pod| add_pod(cx, pod, &mut subjects));
    let mut out = Exposition::default();
    families::write(&mut out, &subjects, now, device_name);
    out.family(
        "container_scrape_error",
        Type::Gauge,
        "1 if none of the running containers could be measured.",
    )
    .sample(&[], f64::from(has_failed));
    write_machine(&mut out, cx);
    out
}

fn labels([container, id, image, name, namespace, pod]: [&str; 6]) -> Labels {
    Labels::new(&[
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ])
}

/// The whole node, the parent cgroup of all pods, and the runtime's cgroup if that is known.
fn of_node(cx: &StatsContext, now: Timestamp) -> Vec<Subject> {
    let subject =
        |id: &str, used| Subject { labels: labels(["", id, "", "", "", ""]), used, ..Subject::default() };
    // The root cgroup lacks most files on cgroup v2.
    let (node, mut used) = (stats::node_use(now), Usage::default());
    used.set(Stat::Cpu, Some(node.cpu_nanos));
    used.set(Stat::Memory, Some(node.memory_usage));
    used.set(Stat::WorkingSet, Some(node.working_set));
    used.set(Stat::Rss, Some(node.rss));
    used.add_host_pressure(|name| {
        std::fs::read_to_string(format!("/proc/pressure/{name}")).unwrap_or_default()
    });
    let (interfaces, file_systems) = (traffic::of_node(), file_systems::measure());
    let mut subjects = vec![Subject { interfaces, file_systems, ..subject("/", used) }];
    let pods = cx.cgroups.of_pods();
    // A second set of series with the same `id` would fail the scrape.
    let runtime = cx.config.runtime_cgroup.as_ref().filter(|group| *group != "/" && **group != pods);
    let mut round = cx.gauges.round(&cx.cgroups);
    for group in std::iter::once(&pods).chain(runtime) {
        subjects.push(subject(group, round.used(group, Detail::Full).unwrap_or_default()));
    }
    subjects
}

fn add_pod(cx: &StatsContext, mut pod: PodUse, subjects: &mut Vec<Subject>) {
    let (used, containers) = (pod.used.take().unwrap_or_default(), std::mem::take(&mut pod.containers));
    let of = |container: &str, id: &str, image: &str, name: &str| Subject {
        labels: labels([container, id, image, name, pod.namespace(), pod.name()]),
        ..Subject::default()
    };
    subjects.push(Subject { used, ..of("", &pod.group, "", "") });
    let scraped = pod.shared.scraped.lock();
    if let Some(sandbox) = pod.sandbox.as_ref().filter(|_| !pod.pod.spec().host_network()) {
        // CRI-O has no process for a sandbox.
        let pid = scraped.sandbox.as_ref().filter(|(id, _)| id == sandbox).and_then(|(_, pid)| *pid);
        let pid = pid.or_else(|| containers.iter().find_map(|c| cx.cgroups.first_process(&c.group)));
        let interfaces = pid.map(traffic::of_process).unwrap_or_default();
        subjects.push(Subject { interfaces, ..of("", &pod.group, SANDBOX_IMAGE, sandbox) });
    }
    for c in containers {
        let Some(used) = c.used else { continue };
        let layer = scraped.layers.get(&c.id).and_then(|(_, layer)| layer.clone());
        let named = of(&c.name, &c.group, &c.image, &c.id);
        let processes = scraped.processes.get(&c.id).copied();
        subjects.push(Subject {
            used,
            started_at: c.started_at,
            limits: c.limits,
            layer,
            processes,
            ..named
        });
    }
}

fn write_machine(out: &mut Exposition, cx: &StatsContext) {
    let system = facts::system(&cx.runtime_version);
    let labels = [
        ("boot_id", system.boot_id()),
        ("machine_id", system.machine_id()),
        ("system_uuid", system.system_uuid()),
    ];
    let swap = system.swap().capacity().unwrap_or(0);
    let memory = facts::memory().unwrap_or_default().capacity;
    for (name, help, value) in [
        ("machine_cpu_cores", "Logical CPUs.", TOPOLOGY.all().len() as f64),
        ("machine_cpu_physical_cores", "Physical CPU cores.", TOPOLOGY.ids(Level::Core).len() as f64),
        ("machine_cpu_sockets", "CPU sockets.", TOPOLOGY.ids(Level::Socket).len() as f64),
        ("machine_memory_bytes", "Memory capacity.", memory as f64),
        ("machine_swap_bytes", "Swap capacity.", swap as f64),
    ] {
        out.family(name, Type::Gauge, help).sample(&labels, value);
    }
    out.family("machine_scrape_error", Type::Gauge, "1 if the machine's CPUs or memory could not be read.")
        .sample(&[], f64::from(memory == 0 || TOPOLOGY.all().is_empty()));
    let versions = [
        ("cadvisorRevision", ""),
        ("cadvisorVersion", ""),
        ("dockerVersion", ""),
        ("kernelVersion", system.kernel_version()),
        ("osVersion", system.os_image()),
    ];
    out.family("cadvisor_version_info", Type::Gauge, "The versions of the kernel and the operating system.")
        .sample(&versions, 1.0);
}
