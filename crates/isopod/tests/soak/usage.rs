//! What a server holds between two cycles.

use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, run_ok};
use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::process::Command;

/// One kind of thing. `names` explain a growth, if the things have any.
struct Amount {
    kind: &'static str,
    count: u64,
    names: BTreeSet<String>,
    /// By how much the lowest count may rise without a leak.
    slack: u64,
}

pub(crate) struct Usage(Vec<Amount>);

pub(crate) fn memory_kib(cluster: &Cluster) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid()?))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    Ok(line.context("no RssAnon")?.trim().parse()?)
}

fn listed(kind: &'static str, slack: u64, text: &str) -> Amount {
    Amount {
        kind,
        count: text.lines().count() as u64,
        names: text.lines().map(str::to_owned).collect(),
        slack,
    }
}

/// The series of the API server and the kubelet, without their values and histogram buckets.
fn series(cluster: &Cluster) -> Result<String> {
    let mut all = String::new();
    for path in
        ["/metrics", "/api/v1/nodes/node-1/proxy/metrics", "/api/v1/nodes/node-1/proxy/metrics/cadvisor"]
    {
        let text = cluster.kubectl(&["get", "--raw", path])?;
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.contains("_bucket{")) {
            all += line.rsplit_once('}').or(line.split_once(' ')).map_or(line, |(name, _)| name);
            all.push('\n');
        }
    }
    Ok(all)
}

impl Usage {
    pub(crate) fn measure(cluster: &Cluster) -> Result<Self> {
        let memory =
            Amount { kind: "KiB", count: memory_kib(cluster)?, names: BTreeSet::new(), slack: 5 << 10 };
        let process = format!("/proc/{}", cluster.pid()?);
        // What it lists may vanish meanwhile.
        let shell = |script: &str| {
            let mut command = Command::new("sh");
            run_ok(
                command
                    .args(["-c", &format!("{script} 2>/dev/null; true")])
                    .current_dir(cluster.directory.path()),
            )
        };
        // The store's files and the logs have limits of their own, and a deleted pod's logs stay for a minute.
        // Kept logs count once they have outlived their retention.
        let files = "find data run /var/log/pods /var/log/containers /run/netns \
                     -path '*log/pods/*' -mmin -2 -prune -o -path '/var/log/containers/*' -mmin -2 -prune -o \
                     -path data/etcd -prune -o -path data/log/audit -prune -o -path 'data/log/kept/*' -mmin -4 -prune -o \
                     -path data/snapshots -prune -o -print";
        let host = |line: &str| run_ok(cluster.host.command("sh").args(["-ec", line]));
        Ok(Self(vec![
            memory,
            listed("descriptors", 3, &shell(&format!("readlink {process}/fd/*"))?),
            listed("threads", 8, &shell(&format!("cat {process}/task/*/comm"))?),
            listed("processes", 1, &shell("cat /proc/[0-9]*/comm")?),
            listed("mounts", 0, &shell("cut -d' ' -f5 /proc/self/mountinfo")?),
            listed("cgroups", 0, &shell("find /sys/fs/cgroup -type d")?),
            listed("lines of rules", 0, &host("nft --stateless list ruleset")?),
            listed(
                "links and routes",
                0,
                &host("ip -brief link; ip route; ip neighbour show nud permanent")?,
            ),
            listed("files", 0, &shell(files)?),
            // A rare status code or retry adds some.
            listed("series", 30, &series(cluster)?),
        ]))
    }

    pub(crate) fn memory_kib(&self) -> u64 {
        self.0[0].count
    }
}

/// Compares the lowest counts of the second and the last quarter. A leak raises those, and unfinished cleanup does not.
pub(crate) fn check_growth(samples: &[Usage]) -> Result<()> {
    let quarter = samples.len() / 4;
    ensure!(quarter > 0, "{} cycles are too few", samples.len());
    let (early, late) = (&samples[quarter..2 * quarter], &samples[samples.len() - quarter..]);
    let mut leaks = Vec::new();
    for at in 0..samples[0].0.len() {
        let [before, after] =
            [early, late].map(|part| part.iter().map(|usage| &usage.0[at]).min_by_key(|amount| amount.count));
        let (before, after) = before.zip(after).context("no samples")?;
        if after.count > before.count + after.slack {
            let new: Vec<_> = after.names.difference(&before.names).take(30).collect();
            leaks.push(format!("{} {} became {}; new are {new:#?}", before.count, after.kind, after.count));
        }
    }
    ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
    Ok(())
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self.0.iter().map(|held| format!("{} {}", held.count, held.kind)).collect();
        f.write_str(&counts.join(", "))
    }
}
