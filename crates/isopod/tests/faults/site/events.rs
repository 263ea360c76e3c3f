//! What happens to one machine of the site, and how it is repaired.

use super::visitors::Stream;
use super::{SERVICE, Site, WEB_PODS};
use crate::TIMEOUT;
use crate::machine::{MachineFault, shell};
use crate::plan::other_server;
use crate::traffic::CONFIG_MAPS;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use isopod_testkit::{run_ok, until};
use nix::sys::signal::Signal;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a node is overloaded.
const OVERLOAD_TIME: Duration = Duration::from_secs(30);
/// What a node logs when it takes another for dead.
const SILENT: &str = "node does not answer";

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Event {
    PowerLoss,
    ReadOnlyDisk,
    FrozenDisk,
    /// The members of the store cannot reach each other.
    StorePartition,
    /// The machine hears its clients, but no other node.
    Partition,
    FullDisk,
    Hang,
    Stop,
    /// Without a drain.
    Shutdown,
    /// After a drain.
    Reboot,
    /// Saturated CPUs, 5 % packet loss and 200 ms of latency.
    Overload,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PowerLoss => "power loss",
            Self::ReadOnlyDisk => "read-only disk",
            Self::FrozenDisk => "frozen disk",
            Self::StorePartition => "etcd's port closed",
            Self::Partition => "hears no other node",
            Self::FullDisk => "full disk",
            Self::Hang => "isopod hangs",
            Self::Stop => "isopod stops",
            Self::Shutdown => "shutdown without a drain",
            Self::Reboot => "drain and reboot",
            Self::Overload => "overload",
        })
    }
}

impl Event {
    /// Whether no request may fail. A shutdown ends the pods, and with them the connections that clients keep to them.
    pub(super) fn is_harmless(self, stream: &Stream) -> bool {
        let ends_at_pod = stream.keeps_alive && stream.address.ip() == SERVICE;
        matches!(self, Self::Stop | Self::Reboot) || (self == Self::Shutdown && !ends_at_pod)
    }

    pub(super) fn needs_store(self) -> bool {
        matches!(self, Self::StorePartition | Self::FullDisk)
    }

    /// Whether the machine stays up, but may learn of no change. A rollout then shows whether it serves old endpoints.
    pub(super) fn needs_rollout(self) -> bool {
        matches!(
            self,
            Self::ReadOnlyDisk | Self::FrozenDisk | Self::StorePartition | Self::Partition | Self::FullDisk
        )
    }

    fn disk_fault(self) -> MachineFault {
        if self == Self::FrozenDisk { MachineFault::StallDisk } else { MachineFault::BreakDisk }
    }

    pub(super) fn begin(self, site: &mut Site<'_>, victim: usize) -> Result<()> {
        let nodes = &mut site.cluster.nodes;
        let others = Vec::from_iter(nodes.iter().map(|node| node.host.address.to_string())).join(", ");
        let own = nodes[victim].host.address;
        let drop = |what: &str| {
            format!(
                "add table ip faults; add chain ip faults in {{ type filter hook prerouting priority -400; }}; \
                 add rule ip faults in iifname eth0 {what} drop"
            )
        };
        let rules = match self {
            Self::StorePartition => {
                format!("{}; add rule ip faults in tcp sport 2380 drop", drop("tcp dport 2380"))
            }
            _ => drop(&format!("ip saddr {{ {others}, 10.42.0.0/16 }} ip saddr != {own}")),
        };
        match self {
            Self::PowerLoss => {
                site.cluster.connect(victim, false)?;
                site.cluster.nodes[victim].kill();
                site.cluster.nodes[victim].down()
            }
            Self::ReadOnlyDisk | Self::FrozenDisk => shell(&nodes[victim], &self.disk_fault().scripts()[0]),
            Self::StorePartition | Self::Partition => {
                run_ok(nodes[victim].host.command("nft").arg(rules)).map(|_| ())
            }
            Self::FullDisk => fill_disk(site, victim),
            Self::Hang => nodes[victim].signal(Signal::SIGSTOP),
            Self::Stop => nodes[victim].stop(),
            Self::Shutdown | Self::Reboot => {
                if self == Self::Reboot {
                    drain(site, victim)?;
                }
                site.cluster.nodes[victim].stop()?;
                site.cluster.nodes[victim].down()?;
                site.cluster.connect(victim, false)
            }
            Self::Overload => overload(site, victim),
        }
    }

    pub(super) fn end(self, site: &mut Site<'_>, victim: usize) -> Result<()> {
        site.cluster.connect(victim, true)?;
        let node = &mut site.cluster.nodes[victim];
        match self {
            Self::PowerLoss | Self::Stop | Self::Shutdown => node.launch(&[]),
            Self::ReadOnlyDisk | Self::FrozenDisk => shell(node, &self.disk_fault().scripts()[1]),
            Self::StorePartition | Self::Partition => {
                run_ok(node.host.command("nft").arg("delete table ip faults")).map(drop)
            }
            Self::FullDisk => node.free_disk(),
            Self::Hang => node.signal(Signal::SIGCONT),
            Self::Reboot => {
                node.launch(&[])?;
                cordon(site, victim, false)
            }
            Self::Overload => Ok(()),
        }
    }
}

fn cordon(site: &Site<'_>, node: usize, is_cordoned: bool) -> Result<()> {
    let name = &site.cluster.nodes[node].name;
    let body = format!(
        "{{apiVersion: v1, kind: Node, metadata: {{name: {name}}}, spec: {{unschedulable: {is_cordoned}}}}}"
    );
    until("the Node is updated", TIMEOUT, || {
        site.cluster.api.apply(other_server(node), &format!("/api/v1/nodes/{name}"), &body)
    })
}

/// Also waits until the machine has none of the cluster's addresses.
fn drain(site: &Site<'_>, node: usize) -> Result<()> {
    cordon(site, node, true)?;
    let (api, server) = (&site.cluster.api, other_server(node));
    let pods = format!("{WEB_PODS}&fieldSelector=spec.nodeName%3D{}", site.cluster.nodes[node].name);
    api.send(server, "DELETE", &pods, None)?;
    until("the node is drained", TIMEOUT, || {
        ensure!(api.list(server, &pods)?.is_empty(), "it has pods");
        ensure!(!site.holders()?.contains(&node), "it holds an address of the pool");
        ensure!(!site.cluster.nodes[node].has_virtual_ip(), "it holds the API's virtual IP");
        Ok(())
    })
}

/// Writes until the server's member has used up its reserve. No write may be refused.
fn fill_disk(site: &Site<'_>, node: usize) -> Result<()> {
    site.cluster.nodes[node].fill_disk()?;
    let (api, server) = (&site.cluster.api, other_server(node));
    for number in 0..1000 {
        let value = format!("{number:08}").repeat(60_000);
        let body =
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: churn}}, data: {{v: '{value}'}}}}");
        // A write that waits for a leader which stalls may time out.
        let written = until("a write is answered", TIMEOUT, || {
            match api.apply(server, &format!("{CONFIG_MAPS}/churn"), &body) {
                Err(error) if !format!("{error:#}").contains(": 507 ") => Err(error),
                answered => Ok(answered),
            }
        });
        written?.context("a healthy server refuses a write")?;
        if site.log(node)?.contains("no space left for the WAL") {
            return Ok(());
        }
    }
    anyhow::bail!("the member with the full disk has not dropped out")
}

/// Fails if any node takes another for dead.
fn overload(site: &Site<'_>, node: usize) -> Result<()> {
    let _link = site.cluster.lan.degrade(&site.cluster.nodes[node].host, Duration::from_millis(200), 5)?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 * std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        std::thread::sleep(OVERLOAD_TIME);
        is_over.store(true, Ordering::Relaxed);
    });
    site.cluster.connect(node, true)?;
    for (number, node) in site.cluster.nodes.iter().enumerate() {
        ensure!(!site.log(number)?.contains(SILENT), "{} took an overloaded node for a dead one", node.name);
    }
    Ok(())
}
