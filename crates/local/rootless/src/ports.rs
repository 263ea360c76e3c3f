//! Publishes ports: a helper listens on the host, enters the network namespace, and forwards to the node IP.
//!
//! pasta's own forwarding leads local clients to the namespace's loopback address, where NodePorts, host ports and
//! Ingresses are not served.

use crate::helper::{self, HelperKind};
use crate::state::StateDir;
use crate::{namespaces, pasta};
use anyhow::{Context, Result, anyhow};
use isopod_installation::process::Process;
use isopod_local_cluster::network::{Error, HostPort, PublishedPort};
use std::io::ErrorKind;
use tokio::task::JoinSet;

/// The helper's name on its command line.
pub(super) const FORWARDER: &str = "ports";

/// Starts the forwarder for the namespaces of `member`. Fails if a port cannot be bound.
pub(super) fn start(state: &StateDir, member: Process, ports: &[PublishedPort]) -> Result<()> {
    let mut arguments = vec![FORWARDER.to_owned(), member.pid.to_string()];
    arguments.extend(ports.iter().map(ToString::to_string));
    let (_, process) = helper::spawn(&arguments)?;
    state.record(HelperKind::Ports, process).inspect_err(|_| helper::stop(&[process]))
}

fn bind(port: PublishedPort) -> Result<HostPort> {
    HostPort::bind(port).map_err(|error| {
        let Error::Publish(_, cause) = &error else { return error.into() };
        let remedy = match cause.kind() {
            ErrorKind::PermissionDenied => "choose a host port from 1024 up, as in --publish 8080:80",
            ErrorKind::AddrInUse => "stop the other program, or change --https-port or --publish",
            _ => "correct --publish",
        };
        anyhow!("{error}: {cause}; {remedy}")
    })
}

/// The forwarder's `main`. The arguments are a process in the namespaces, and the ports.
pub(super) fn forward(arguments: &[&str]) -> Result<()> {
    let (member, ports) = arguments.split_first().context("a pid is required")?;
    isopod_runtime::open_files::raise();
    let ports = ports.iter().map(|port| bind(port.parse()?)).collect::<Result<_>>()?;
    namespaces::join_only(member.parse()?, &["user", "net"])?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(ports))
}

async fn serve(ports: Vec<HostPort>) -> Result<()> {
    let mut tasks = JoinSet::new();
    for port in ports {
        tasks.spawn(port.forward_to(pasta::NODE_IP)?);
    }
    helper::say_ready();
    tasks.join_next().await;
    Ok(())
}
