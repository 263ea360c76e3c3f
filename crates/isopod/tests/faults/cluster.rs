//! The five nodes and a client on one network, and the faults that concern more than one node.

use crate::TIMEOUT;
use crate::api::Api;
use crate::node::{Mount, TestNode, mount_points};
use crate::plan::{NODES, SERVERS};
use anyhow::{Context, Result};
use isopod_testkit::{Lan, busybox, run_ok, until};
use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub(crate) const IMAGE: &str = "test.local/busybox:1";
/// The servers' `--api-vip`. It is above the addresses that nodes change to.
pub(crate) const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 250);

pub(crate) fn url(server: Ipv4Addr) -> String {
    format!("https://{server}:6443")
}

/// The fields are dropped in this order: processes, mounts, directory.
pub(crate) struct TestCluster {
    pub(crate) nodes: Vec<TestNode>,
    pub(crate) api: Api,
    /// The machine's own mounts. They vanish from the sandbox when their owners remove the mount points.
    pub(crate) inherited_mounts: Vec<String>,
    /// The binary of the next upgrade.
    next_binary: PathBuf,
    address_changes: u32,
    pub(crate) lan: Lan,
    root: Mount,
    _directory: TempDir,
}

impl TestCluster {
    /// Returns once all nodes have registered. `flags` has those of a node, given the client's address.
    pub(crate) fn start(
        binary: &Path,
        logs: &Path,
        flags: fn(usize, Ipv4Addr) -> Vec<String>,
    ) -> Result<Self> {
        let inherited_mounts = mount_points()?;
        let directory = tempfile::Builder::new().prefix("isopod-test-").tempdir()?;
        let root = Mount::tmpfs(directory.path().to_owned())?;
        let image = busybox(IMAGE)?.write(root.path())?;
        let mut lan = Lan::new()?;
        let mut nodes = Vec::new();
        for number in 0..NODES {
            let node = TestNode::new(number, lan.host()?, binary, root.path(), logs)?;
            run_ok(node.isopod("image").arg("import").arg(&image))?;
            nodes.push(node);
        }
        let client = lan.host()?;
        nodes.iter_mut().enumerate().for_each(|(number, node)| node.flags = flags(number, client.address));
        let api = Api::new(&client, &nodes[..SERVERS])?;
        let next_binary = root.path().join("isopod-next");
        fs::copy(binary, &next_binary)?;
        let mut cluster = Self {
            nodes,
            api,
            inherited_mounts,
            next_binary,
            address_changes: 0,
            lan,
            root,
            _directory: directory,
        };
        fs::create_dir(cluster.shared())?;
        for number in 0..NODES {
            cluster.join(number)?;
        }
        Ok(cluster)
    }

    fn join(&mut self, number: usize) -> Result<()> {
        if number == 0 {
            self.nodes[0].launch(&["--cluster-init"])?;
        } else {
            let token = self.token(0, number)?;
            let server = if number < SERVERS { self.nodes[0].host.address } else { VIRTUAL_IP };
            self.virtual_ip_holder()?;
            self.nodes[number].launch(&["--server", &url(server), "--token", &token])?;
        }
        let path = format!("/api/v1/nodes/{}", self.nodes[number].name);
        until("the node registers", TIMEOUT, || {
            let registered = self.api.get(0, &path).is_ok();
            match self.check_processes() {
                Ok(()) if !registered => Err(anyhow::anyhow!("{path} does not exist")),
                ended => Ok(ended),
            }
        })?
    }

    /// Creates a token on `server` with which `node` can join.
    pub(crate) fn token(&self, server: usize, node: usize) -> Result<String> {
        let mut create = self.nodes[server].isopod("token");
        create.arg("create").args((node >= SERVERS).then_some("--node"));
        Ok(until("a token is created", TIMEOUT, || run_ok(&mut create))?.trim().to_owned())
    }

    /// Waits until a running server has the virtual IP.
    pub(crate) fn virtual_ip_holder(&self) -> Result<usize> {
        let holds = |node: &TestNode| node.pid().is_some() && node.has_virtual_ip();
        until("a server holds the virtual IP", TIMEOUT, || {
            self.nodes[..SERVERS].iter().position(holds).context("none has the address")
        })
    }

    /// A directory that the pods of all nodes write to.
    pub(crate) fn shared(&self) -> PathBuf {
        self.root.path().join("shared")
    }

    pub(crate) fn check_processes(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(TestNode::check_process)
    }

    pub(crate) fn connect(&self, node: usize, connected: bool) -> Result<()> {
        self.lan.set_connected(&self.nodes[node].host, connected)
    }

    /// Restarts an agent behind a firewall that lets it reach the API only at the virtual IP. An agent otherwise uses
    /// the servers' own addresses.
    pub(crate) fn pin_to_virtual_ip(&mut self, agent: usize) -> Result<()> {
        let token = self.token(0, agent)?;
        let agent = &mut self.nodes[agent];
        agent.kill();
        run_ok(agent.host.command("nft").arg(format!(
            "add table ip faults; add chain ip faults out {{ type filter hook output priority 0; }}; \
             add rule ip faults out tcp dport 6443 ip daddr != {VIRTUAL_IP} reject with tcp reset"
        )))?;
        agent.launch(&["--server", &url(VIRTUAL_IP), "--token", &token])
    }

    pub(crate) fn unpin(&self, agent: usize) -> Result<()> {
        run_ok(self.nodes[agent].host.command("nft").arg("delete table ip faults")).map(drop)
    }

    /// Replaces the node's address with one that no other host has.
    pub(crate) fn change_address(&mut self, number: usize) -> Result<()> {
        // Each node has a block of 40 addresses.
        let last = 40 * (1 + u32::try_from(number)?) + self.address_changes % 40;
        self.address_changes += 1;
        let node = &mut self.nodes[number];
        let old = node.host.address;
        let network = old.to_bits() & !0xff;
        let new = Ipv4Addr::from_bits(network | last);
        node.ip(&format!("address delete {old}/24 dev eth0"))?;
        node.ip(&format!("address add {new}/24 dev eth0"))?;
        node.ip(&format!("route replace default via {}", Ipv4Addr::from_bits(network | 1)))?;
        node.host.address = new;
        if number < SERVERS {
            self.api.set_address(number, new);
        }
        Ok(())
    }

    /// Upgrades all nodes to a binary that differs from theirs by a trailing byte.
    pub(crate) fn upgrade(&self, server: usize) -> Result<()> {
        File::options().append(true).open(&self.next_binary)?.write_all(&[0])?;
        run_ok(self.nodes[server].isopod("upgrade").args(["--min-ready", "1s"]).arg(&self.next_binary))?;
        let size = fs::metadata(&self.next_binary)?.len();
        for node in &self.nodes {
            let pid = node.pid().context("the node does not run")?;
            until(&format!("{} runs the new binary", node.name), TIMEOUT, || {
                (fs::metadata(format!("/proc/{pid}/exe"))?.len() == size)
                    .then_some(())
                    .context("it is the old one")
            })?;
        }
        Ok(())
    }
}
