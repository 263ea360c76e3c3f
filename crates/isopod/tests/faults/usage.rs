//! What the nodes hold of the kernel. Pods move between nodes, so only the totals are comparable.

use crate::cluster::TestCluster;
use crate::node::mount_points;
use anyhow::{Context, Result, ensure};
use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::path::Path;

/// Connections come and go with the traffic and with the choice of leaders, so their number varies by this much.
const SOCKETS_SLACK: usize = 20;

const EPHEMERAL_PORT_MIN: u16 = 32768;

/// Readers of replayed and of new values, the WAL's writer with and without `O_DIRECT`, and the search for damage.
const STORE_DESCRIPTORS_MAX: usize = 5;

/// The names of everything of one kind.
struct ResourceNames {
    kind: &'static str,
    names: Vec<String>,
    slack: usize,
}

pub(crate) struct Usage([ResourceNames; 6]);

fn add_cgroups(directory: &Path, names: &mut Vec<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            names.push(entry.path().to_string_lossy().into_owned());
            add_cgroups(&entry.path(), names);
        }
    }
}

/// Leaves out the descriptors that the store needs, since it keeps every file with values open.
fn drop_store_files(files: &mut Vec<String>) {
    let mut seen = HashMap::new();
    files.retain(|file| {
        let has_values = file.contains("/etcd/wal-") || file.contains("/etcd/checkpoint-");
        let descriptors = seen.entry(file.clone()).and_modify(|count| *count += 1).or_insert(1);
        !has_values || file.ends_with(" (deleted)") || *descriptors > STORE_DESCRIPTORS_MAX
    });
}

/// The protocol and the ports of each Internet socket in the network namespace of a process, by the target of its link.
fn socket_names(pid: impl fmt::Display) -> HashMap<String, String> {
    let mut names = HashMap::new();
    for protocol in ["tcp", "tcp6", "udp", "udp6"] {
        for line in
            fs::read_to_string(format!("/proc/{pid}/net/{protocol}")).unwrap_or_default().lines().skip(1)
        {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let port = |at: usize| {
                let port = fields[at].rsplit(':').next().and_then(|port| u16::from_str_radix(port, 16).ok());
                port.filter(|port| *port < EPHEMERAL_PORT_MIN).map_or("*".to_owned(), |port| port.to_string())
            };
            names.insert(format!("socket:[{}]", fields[9]), format!("{protocol} {} to {}", port(1), port(2)));
        }
    }
    names
}

impl Usage {
    /// Measures the sandbox, which has its own mounts and cgroups.
    pub(crate) fn measure(cluster: &TestCluster) -> Result<Self> {
        let mut mounts = mount_points()?;
        mounts.retain(|mount| !cluster.inherited_mounts.contains(mount));
        let (mut cgroups, mut links, mut files, mut sockets) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut shims = Vec::new();
        add_cgroups(Path::new("/sys/fs/cgroup"), &mut cgroups);
        for node in &cluster.nodes {
            for line in node.ip("-brief link")?.lines() {
                links.push(format!("{} {}", node.name, line.split([' ', '@']).next().unwrap_or_default()));
            }
            shims.extend(node.shims()?.iter().map(|pid| format!("{} {pid}", node.name)));
            let pid = node.pid().context("the node does not run")?;
            let known = socket_names(pid);
            for entry in fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
                let Ok(target) = fs::read_link(entry.path()) else { continue };
                let target = target.to_string_lossy();
                match target.starts_with("socket:") {
                    true => sockets.push(known.get(&*target).cloned().unwrap_or_else(|| "other".to_owned())),
                    false => files.push(format!("{} {target}", node.name)),
                }
            }
        }
        drop_store_files(&mut files);
        let exact = |kind, names| ResourceNames { kind, names, slack: 0 };
        Ok(Self([
            exact("mounts", without_copies(&mounts)),
            exact("cgroups", cgroups),
            exact("links", links),
            exact("shims", shims),
            exact("open files", files),
            ResourceNames { kind: "sockets", names: sockets, slack: SOCKETS_SLACK },
        ]))
    }

    /// Fails if there is more of anything than at the `start`, and lists what is new.
    pub(crate) fn check_against(&self, start: &Self) -> Result<()> {
        let mut leaks = Vec::new();
        for (now, start) in self.0.iter().zip(&start.0) {
            let (count, before) = (now.names.len(), start.names.len());
            let mut new = now.names.clone();
            for name in &start.names {
                if let Some(at) = new.iter().position(|other| other == name) {
                    new.remove(at);
                }
            }
            if count > before + now.slack {
                leaks.push(format!("{before} {} became {count}; new are {new:#?}", now.kind));
            }
        }
        ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
        Ok(())
    }
}

/// The mounts of one node's pods also appear below `/var/lib/kubelet`. Such a copy counts only if it outlives its original.
fn without_copies(mounts: &[String]) -> Vec<String> {
    let is_copy = |mount: &String| {
        let place = mount.strip_prefix("/var/lib").filter(|place| place.starts_with("/kubelet/pods/"));
        place.is_some_and(|place| mounts.iter().any(|other| other != mount && other.ends_with(place)))
    };
    mounts.iter().filter(|mount| !is_copy(mount)).cloned().collect()
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> =
            self.0.iter().map(|held| format!("{} {}", held.names.len(), held.kind)).collect();
        f.write_str(&counts.join(", "))
    }
}
