//! A virtual LAN: each host is a network namespace, connected by a bridge in its own namespace. It is isolated from the
//! real host's network.

use crate::bad_link::BadLink;
use crate::command::run_ok;
use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

static COUNTER: AtomicU32 = AtomicU32::new(0);

/// The network. Dropping it removes all namespaces.
#[derive(Debug)]
pub struct Lan {
    switch: String,
    hosts: Vec<String>,
    next: u8,
}

/// One host of a [`Lan`].
#[derive(Debug, Clone)]
pub struct Host {
    /// Name of its network namespace.
    pub namespace: String,
    /// Its address, in 192.168.77.0/24 unless a router lies between.
    pub address: Ipv4Addr,
    /// Its address, in fd77::/64 unless a router lies between.
    pub ipv6: Ipv6Addr,
}

fn ip(arguments: &[&str]) -> Result<String> {
    run_ok(Command::new("ip").args(arguments))
}

impl Lan {
    /// An empty network.
    pub fn new() -> Result<Self> {
        let id = format!("it{}-{}", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed));
        let lan = Lan { switch: format!("{id}-sw"), hosts: Vec::new(), next: 2 };
        ip(&["netns", "add", &lan.switch])?;
        ip(&["-n", &lan.switch, "link", "add", "br0", "type", "bridge"])?;
        ip(&["-n", &lan.switch, "addr", "add", "192.168.77.1/24", "dev", "br0"])?;
        ip(&["-n", &lan.switch, "link", "set", "br0", "up"])?;
        Ok(lan)
    }

    /// Adds a host with loopback, an address, and a default route over the bridge.
    pub fn host(&mut self) -> Result<Host> {
        let (number, port) = self.number();
        let addresses = (Ipv4Addr::new(192, 168, 77, number), ipv6(0, number));
        let host = self.connect(number, &port, addresses, "192.168.77.1")?;
        ip(&["-n", &self.switch, "link", "set", &port, "master", "br0"])?;
        Ok(host)
    }

    /// Adds a host on a network of its own. The bridge's namespace is the router between it and the others.
    pub fn routed_host(&mut self) -> Result<Host> {
        let (number, port) = self.number();
        let gateway = format!("192.168.{number}.1");
        let addresses = (Ipv4Addr::new(192, 168, number, 2), ipv6(number, 2));
        let host = self.connect(number, &port, addresses, &gateway)?;
        ip(&["-n", &self.switch, "addr", "add", &format!("{gateway}/24"), "dev", &port])?;
        ip(&["netns", "exec", &self.switch, "sysctl", "-qw", "net.ipv4.ip_forward=1"])?;
        Ok(host)
    }

    /// Adds a host behind NAT: it reaches the others from the router's address, and they cannot reach it.
    pub fn host_behind_nat(&mut self) -> Result<Host> {
        let host = self.routed_host()?;
        let network = format!("{}/24", Ipv4Addr::from_bits(host.address.to_bits() & !0xff));
        let translate = format!("ip saddr {network} oifname \"br0\" masquerade");
        let keep_out = format!("ip daddr {network} ct state new drop");
        for command in [
            "add table ip hidden",
            "add chain ip hidden out { type nat hook postrouting priority 100 ; }",
            &format!("add rule ip hidden out {translate}"),
            "add chain ip hidden in { type filter hook forward priority 0 ; }",
            &format!("add rule ip hidden in {keep_out}"),
        ] {
            ip(&["netns", "exec", &self.switch, "nft", command])?;
        }
        Ok(host)
    }

    /// Cuts a host of [`Lan::host`] off the bridge, or connects it again. Its link stays up, so it notices nothing.
    pub fn set_connected(&self, host: &Host, connected: bool) -> Result<()> {
        let port = host.port();
        let bridge: &[&str] = if connected { &["master", "br0"] } else { &["nomaster"] };
        ip(&[&["-n", &self.switch, "link", "set", &port][..], bridge].concat()).map(drop)
    }

    /// Connects a host of [`Lan::host`] through a link with this delay and loss in each direction, until
    /// [`Lan::set_connected`]. It works for one host at a time.
    pub fn degrade(&self, host: &Host, delay: Duration, loss_percent: u64) -> Result<BadLink> {
        let switch = Host { namespace: self.switch.clone(), ..host.clone() };
        let link = switch.enter(|| BadLink::new(["near", "far"], delay, loss_percent))?;
        // It stays from an earlier call.
        let _ = ip(&["-n", &self.switch, "link", "add", "br1", "up", "type", "bridge"]);
        for (port, bridge) in [("near", "br0"), ("far", "br1"), (&host.port(), "br1")] {
            ip(&["-n", &self.switch, "link", "set", port, "up", "master", bridge])?;
        }
        Ok(link)
    }

    fn number(&mut self) -> (u8, String) {
        let number = self.next;
        self.next += 1;
        (number, format!("p{number}"))
    }

    /// A host whose link ends at a port of the bridge's namespace.
    fn connect(
        &mut self,
        number: u8,
        port: &str,
        (address, ipv6): (Ipv4Addr, Ipv6Addr),
        gateway: &str,
    ) -> Result<Host> {
        let namespace = format!("{}-{number}", self.switch.trim_end_matches("-sw"));
        ip(&["netns", "add", &namespace])?;
        self.hosts.push(namespace.clone());
        let switch = self.switch.as_str();
        ip(&[
            "-n", &namespace, "link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", switch,
        ])?;
        ip(&["-n", switch, "link", "set", port, "up"])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        ip(&["-n", &namespace, "addr", "add", &format!("{address}/24"), "dev", "eth0"])?;
        ip(&["-n", &namespace, "addr", "add", &format!("{ipv6}/64"), "dev", "eth0", "nodad"])?;
        ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
        ip(&["-n", &namespace, "route", "add", "default", "via", gateway])?;
        Ok(Host { namespace, address, ipv6 })
    }
}

fn ipv6(network: u8, number: u8) -> Ipv6Addr {
    Ipv6Addr::new(0xfd77, 0, 0, network.into(), 0, 0, 0, number.into())
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in self.hosts.iter().chain([&self.switch]) {
            // What is gone already is what was wanted.
            let _ = ip(&["netns", "del", name]);
        }
    }
}

impl Host {
    /// The other end of its link.
    fn port(&self) -> String {
        format!("p{}", self.namespace.rsplit('-').next().unwrap_or_default())
    }

    /// A command that runs in this host's network.
    pub fn command(&self, program: &str) -> Command {
        // Unlike `ip netns exec`, nsenter leaves the mounts alone, cgroups among them.
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).arg("--").arg(program);
        command
    }

    /// Runs `work` on a thread in this host's network. Its sockets and child processes stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let namespace = File::open(format!("/run/netns/{}", self.namespace)).context("the host")?;
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                setns(namespace, CloneFlags::CLONE_NEWNET)?;
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// A socket that listens in this host's network, for a server within this process.
    pub fn listen(&self, address: &str) -> Result<TcpListener> {
        self.enter(|| TcpListener::bind(address).context("listen"))
    }

    /// A subcommand of the isopod at `binary`, which keeps its data, its sockets and its home in `directory`.
    pub fn isopod(&self, binary: &Path, subcommand: &str, directory: &Path) -> Command {
        let mut command = self.command(&binary.to_string_lossy());
        command.arg(subcommand).arg("--data-dir").arg(directory.join("data"));
        command.arg("--run-dir").arg(directory.join("run"));
        command.env("HOME", directory).env_remove("KUBECONFIG").stdin(Stdio::null());
        command
    }
}
