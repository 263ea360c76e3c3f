//! What the visitors of a site see while one machine fails or is maintained: each [event](Event) on each role.
//!
//! The cluster has the flags of docs/set-up-ha.md, and the last agent runs kube-proxy in userspace. The test checks that
//! requests succeed again while the API still lists the machine's pod as an endpoint, that planned work fails no request,
//! and that a dead machine is one alert. With `--measure` it also reports how long those take.

mod events;
mod visitors;

use crate::TIMEOUT;
use crate::cluster::TestCluster;
use crate::plan::{NODES, SERVERS, other_server};
use crate::workload::{self, conditions};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use events::Event;
use isopod_figures::{Table, Unit};
use isopod_testkit::{run_ok, until};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use visitors::{Stream, Visit, Visitors};

#[allow(dead_code, reason = "the end-to-end tests use the rest")]
#[path = "../../e2e/http_server.rs"]
mod http_server;

const INGRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 245);
const SERVICE: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 246);
const ALERT_PORT: u16 = 9093;
const WEB_PODS: &str = "/api/v1/namespaces/default/pods?labelSelector=app%3Dweb";
const CONTROLLER_LEASE: &str =
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
/// Requests of each stream that must succeed in a row.
const STABLE_REQUESTS: usize = 80;

#[derive(Args)]
pub(crate) struct Options {
    /// Run the events of a site instead of the seeded faults
    #[arg(long = "site", id = "site")]
    pub(crate) is_selected: bool,
    /// Events, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', requires = "site")]
    events: Vec<Event>,
    /// Roles of the machine, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', requires = "site")]
    roles: Vec<Role>,
    /// Give requests two seconds instead of five, and report the figures of docs/performance.md
    #[arg(long, requires = "site")]
    measure: bool,
    /// Append the figures to this file
    #[arg(long, requires = "measure")]
    record: Option<std::path::PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Role {
    /// The server that announces the Ingress's address.
    Holder,
    /// Another server: the one with the active controller manager, unless that is the holder.
    Server,
    Agent,
}

pub(crate) fn flags(node: usize, client: Ipv4Addr) -> Vec<String> {
    let mut flags = vec![format!("--alert-webhook=http://{client}:{ALERT_PORT}/")];
    if node < SERVERS {
        flags.push(format!("--load-balancer-pool={INGRESS}-{SERVICE}"));
        flags.push("--node-monitor-grace-period=30s".into());
        flags.extend(
            ["not-ready", "unreachable"].map(|state| format!("--default-{state}-toleration-seconds=5")),
        );
    }
    flags.extend((node + 1 == NODES).then(|| "--proxy-mode=userspace".into()));
    flags
}

struct Site<'a> {
    cluster: &'a mut TestCluster,
    version: u32,
    /// The length of each node's log when the event began.
    logged: Vec<usize>,
    /// The labels of each alert that has fired, with the time.
    alerts: Arc<Mutex<Vec<(Instant, Value)>>>,
}

impl Site<'_> {
    /// What a node has logged since the event began.
    fn log(&self, node: usize) -> Result<String> {
        let log = std::fs::read(&self.cluster.nodes[node].log)?;
        Ok(String::from_utf8_lossy(&log[self.logged.get(node).copied().unwrap_or(0)..]).into_owned())
    }

    /// The nodes to which the client sends the packets for the Ingress and for the Service.
    fn holders(&self) -> Result<[usize; 2]> {
        let holder = |address: Ipv4Addr| {
            let entry = run_ok(Command::new("ip").args(["neighbour", "show", &address.to_string()]))?;
            let mac = entry.split_whitespace().nth(4).context("the address is not resolved")?;
            let has_it =
                |node: &crate::node::TestNode| node.ip("link show eth0").is_ok_and(|link| link.contains(mac));
            self.cluster.nodes.iter().position(has_it).with_context(|| format!("no node has {mac}"))
        };
        Ok([holder(INGRESS)?, holder(SERVICE)?])
    }

    fn victim(&self, role: Role) -> Result<usize> {
        let [holder, _] = self.holders()?;
        let lease = self.cluster.api.get(0, CONTROLLER_LEASE)?;
        let leader = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
        let leader = self.cluster.nodes.iter().position(|node| leader.starts_with(&node.name));
        Ok(match role {
            Role::Holder => holder,
            Role::Server => leader.filter(|leader| *leader != holder).unwrap_or(other_server(holder)),
            Role::Agent => SERVERS,
        })
    }

    /// The nodes of the web pods that are Ready, of the current version, and not terminating.
    fn web_nodes(&self, server: usize) -> Result<Vec<String>> {
        let mut pods = self.cluster.api.list(server, &format!("{WEB_PODS},version%3Dv{}", self.version))?;
        pods.retain(|pod| {
            conditions(pod).contains(&"Ready") && pod["metadata"]["deletionTimestamp"].is_null()
        });
        Ok(pods.iter().map(|pod| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()).collect())
    }

    /// Replaces the web pods, with one on each node but `avoided`, and waits until the old ones of those nodes are gone.
    fn roll_out(&mut self, avoided: Option<usize>) -> Result<()> {
        self.version += 1;
        let (server, version) = (avoided.map_or(0, other_server), self.version.to_string());
        let avoided = avoided.map_or("none", |node| &self.cluster.nodes[node].name);
        let manifest = include_str!("web.yaml").replace("VERSION", &version).replace("AVOIDED", avoided);
        until("the site is applied", TIMEOUT, || workload::apply(self.cluster, server, &manifest))?;
        until("the web pods are replaced", TIMEOUT, || {
            let others = self.cluster.api.list(
                server,
                &format!("{WEB_PODS}&fieldSelector=status.phase!%3DFailed,spec.nodeName!%3D{avoided}"),
            )?;
            let ready = self.web_nodes(server)?;
            ensure!(
                ready.len() == NODES && others.len() == NODES,
                "{} pods, ready on {ready:?}",
                others.len()
            );
            Ok(())
        })
    }

    /// Waits until all is well, with a web pod on each node, and starts the visitors.
    fn open(&mut self, streams: &[Stream], patience: Duration) -> Result<Visitors> {
        until("the nodes are ready", TIMEOUT, || {
            (0..SERVERS)
                .try_for_each(|server| self.cluster.api.send(server, "GET", "/readyz", None).map(drop))?;
            workload::nodes_are_ready(self.cluster)?;
            Ok(())
        })?;
        if BTreeSet::from_iter(self.web_nodes(0)?).len() < NODES {
            self.roll_out(None)?;
        }
        // The requests before the site is up do not count.
        let mut visitors = Visitors::start(streams, patience);
        let since = Instant::now();
        until("the site answers", TIMEOUT, || visitors.check_last(STABLE_REQUESTS, since))?;
        visitors.forget();
        self.logged.clear();
        self.logged = (0..NODES).map(|node| Ok(self.log(node)?.len())).collect::<Result<_>>()?;
        Ok(visitors)
    }

    /// Waits for the alert about a dead machine, and for its pod's replacement. Returns how long after `begun` each came.
    fn await_repair(&self, victim: usize, begun: Instant) -> Result<[Duration; 2]> {
        let (name, server) = (&self.cluster.nodes[victim].name, other_server(victim));
        let replaced = until("the pod is replaced", TIMEOUT, || {
            let nodes = self.web_nodes(server)?;
            ensure!(nodes.len() == NODES && !nodes.contains(name), "the pods are on {nodes:?}");
            Ok(begun.elapsed())
        })?;
        let first =
            || self.alerts.lock().iter().map(|(at, _)| *at).find(|at| *at > begun).context("none has fired");
        let alerted = until("an alert fires", TIMEOUT, first)?;
        Ok([alerted - begun, replaced])
    }

    /// Fails unless all alerts since `begun` are one about this machine.
    fn check_alerts(&self, victim: usize, begun: Instant) -> Result<()> {
        let kind = if victim < SERVERS { "IsopodMemberUnhealthy" } else { "IsopodNodeUnhealthy" };
        let alerts = self.alerts.lock();
        let is_other = |labels: &Value| {
            labels["alertname"] != kind || labels["subject"] != *self.cluster.nodes[victim].name
        };
        let others = Vec::from_iter(alerts.iter().filter(|(at, labels)| *at > begun && is_other(labels)));
        ensure!(others.is_empty(), "further alerts have fired: {others:?}");
        Ok(())
    }
}

/// Runs one event until the site is stable again. Returns the times of [`Site::await_repair`] after a power loss.
fn happen(
    site: &mut Site<'_>,
    event: Event,
    victim: usize,
    visitors: &Visitors,
) -> Result<Option<[Duration; 2]>> {
    let begun = Instant::now();
    event.begin(site, victim)?;
    let stable =
        |since| until("requests succeed again", TIMEOUT, || visitors.check_last(STABLE_REQUESTS, since));
    stable(Instant::now())?;
    if matches!(event, Event::PowerLoss | Event::Partition) {
        let (name, nodes) = (&site.cluster.nodes[victim].name, site.web_nodes(other_server(victim))?);
        ensure!(nodes.contains(name), "requests succeeded only once the API had dropped the pod on {name}");
    }
    if event.needs_rollout() {
        site.roll_out(Some(victim))?;
        stable(Instant::now())?;
    }
    let repair = (event == Event::PowerLoss).then(|| site.await_repair(victim, begun)).transpose()?;
    repair.map_or(Ok(()), |_| site.check_alerts(victim, begun))?;
    Ok(repair)
}

fn report(label: &str, event: Event, streams: &[Stream], failed: &[&Visit], begun: Instant) {
    let mut row = Table::Failover.row(label);
    for Stream { name, .. } in streams {
        let last = failed.iter().filter(|visit| visit.stream == *name).map(|visit| visit.ended).max();
        let seconds = last.map_or(0.0, |last| last.saturating_duration_since(begun).as_secs_f64());
        let headline = (event == Event::PowerLoss).then_some(isopod_figures::Headline::PowerLoss);
        row = row.column(name, seconds, Unit::Seconds).headline(headline);
    }
    row.column("Failed requests", failed.len() as f64, Unit::Count)
        .at_most(streams.iter().all(|stream| event.is_harmless(stream)).then_some(0.0))
        .report();
}

pub(crate) fn run(cluster: &mut TestCluster, options: &Options, (part, parts): (usize, usize)) -> Result<()> {
    let alerts = Arc::<Mutex<Vec<_>>>::default();
    let received = alerts.clone();
    http_server::serve(TcpListener::bind((Ipv4Addr::UNSPECIFIED, ALERT_PORT))?, move |request| {
        let alert = serde_json::from_str::<Value>(&request.body).unwrap_or_default()["alerts"][0].take();
        // A warning may be about a disk that an earlier event has filled.
        if alert["status"] == "firing" && alert["labels"]["severity"] == "critical" {
            received.lock().push((Instant::now(), alert["labels"].clone()));
        }
        http_server::Response::new(200, "")
    });
    let userspace = SocketAddr::from((cluster.nodes[NODES - 1].host.address, 30_080));
    let streams = [
        ("Ingress, new", (INGRESS, 80).into(), false),
        ("Ingress, kept", (INGRESS, 80).into(), true),
        ("Service, new", (SERVICE, 80).into(), false),
        ("Service, kept", (SERVICE, 80).into(), true),
        ("Userspace, new", userspace, false),
    ]
    .map(|(name, address, keeps_alive)| Stream { name, address, keeps_alive });
    let mut site = Site { cluster, version: 0, logged: Vec::new(), alerts };
    let events = if options.events.is_empty() { Event::value_variants() } else { &options.events };
    let roles = if options.roles.is_empty() { Role::value_variants() } else { &options.roles };
    let cases = roles.iter().flat_map(|role| events.iter().map(move |event| (*event, *role)));
    let cases = cases.filter(|(event, role)| match event {
        Event::Overload => *role == Role::Agent,
        _ => *role != Role::Agent || !event.needs_store(),
    });
    for (event, role) in cases.skip(part - 1).step_by(parts) {
        let visitors = site.open(&streams, Duration::from_secs(if options.measure { 2 } else { 5 }))?;
        let (victim, begun) = (site.victim(role)?, Instant::now());
        let label = format!("{event}: {}", format!("{role:?}").to_lowercase());
        println!("{:.0} {label}, {}", jiff::Timestamp::now(), site.cluster.nodes[victim].name);
        let happened = happen(&mut site, event, victim, &visitors);
        let visits = visitors.finish();
        // Also after a failure: a process that writes to a frozen disk cannot be killed.
        let ended = event.end(&mut site, victim);
        let repair = happened.and_then(|repair| ended.map(|()| repair)).context(label.clone())?;
        let failed = Vec::from_iter(visits.iter().filter(|visit| visit.error.is_some()));
        if options.measure && event != Event::Overload {
            report(&label, event, &streams, &failed, begun);
        }
        if let Some([alerted, replaced]) = repair.filter(|_| options.measure) {
            let row = Table::FailoverRepair
                .row(&label)
                .column("Alert", alerted.as_secs_f64(), Unit::Seconds)
                .at_most(45.0);
            row.column("Pod replaced", replaced.as_secs_f64(), Unit::Seconds).at_most(60.0).report();
        }
        let is_spared = |name| streams.iter().any(|stream| stream.name == name && event.is_harmless(stream));
        let errors = failed.iter().filter(|visit| is_spared(visit.stream));
        let errors = BTreeSet::from_iter(errors.map(|visit| (visit.stream, &visit.error)));
        ensure!(errors.is_empty(), "{label}: requests failed: {errors:?}");
    }
    site.open(&streams, TIMEOUT).map(drop)
}
