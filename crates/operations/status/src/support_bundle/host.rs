//! Collects what the support bundle says about this machine: its network, rules, logs and isopod's settings.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use anyhow::{Context, Result, anyhow, bail};
use isopod_cli::flag_file;
use isopod_installation::directories::DATA_DIR;
use isopod_installation::process::Process;
use isopod_installation::server_log;
use serde_json::{Map, Value};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// How much of the end of a log is collected.
const LOG_BYTES_MAX: u64 = 16 << 20;
const COMMAND_TIME_MAX: Duration = Duration::from_secs(10);
/// The configuration file of the Debian package.
const DEFAULT_CONFIG: &str = "/etc/isopod.yaml";

/// Files of the archive, and the commands that print them.
const COMMANDS: [(&str, &str); 10] = [
    ("rules/iptables.txt", "iptables-save"),
    ("rules/ip6tables.txt", "ip6tables-save"),
    ("rules/iptables-legacy.txt", "iptables-legacy-save"),
    ("rules/ip6tables-legacy.txt", "ip6tables-legacy-save"),
    ("network/addresses.txt", "ip -details address"),
    ("network/routes.txt", "ip -4 route show table all"),
    ("network/routes6.txt", "ip -6 route show table all"),
    ("network/routing-rules.txt", "ip rule"),
    ("network/neighbours.txt", "ip neighbour"),
    ("network/listeners.txt", "ss -lntup"),
];

/// Files that are copied to `host/`.
const FILES: [&str; 8] = [
    "/etc/os-release",
    "/etc/resolv.conf",
    "/proc/cgroups",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/version",
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/fs/file-nr",
];

/// The machine's network, rules and kernel.
pub(super) async fn state(version: String) -> Vec<(String, Result<String>)> {
    let mut entries = vec![("version.txt".to_owned(), Ok(version))];
    entries.push(("rules/nftables.txt".to_owned(), nftables().await));
    for (name, command) in COMMANDS {
        entries.push((name.to_owned(), output(command).await));
    }
    for path in FILES {
        let name = path.rsplit('/').next().unwrap_or(path);
        entries.push((format!("host/{name}"), std::fs::read_to_string(path).map_err(anyhow::Error::from)));
    }
    entries
}

/// The listing of `nft` is easier to read than isopod's own, but a node does not need that program.
async fn nftables() -> Result<String> {
    match output("nft list ruleset").await {
        Ok(listing) => Ok(listing),
        Err(_) => Ok(isopod_network::check::ruleset().await?),
    }
}

async fn output(line: &str) -> Result<String> {
    let mut words = line.split(' ');
    let mut command = tokio::process::Command::new(words.next().unwrap_or_default());
    let running = command.args(words).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_TIME_MAX, running).await;
    let output = output
        .with_context(|| format!("{line} timed out"))?
        .with_context(|| format!("failed to run {line}"))?;
    if !output.status.success() {
        bail!("{line} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// isopod's own logs. Those of containers and the audit log are left out, since they may hold anything.
pub(super) async fn logs(data_dir: &Path) -> Vec<(String, Result<String>)> {
    let log = server_log::path(data_dir);
    let mut files = vec![("server.log.1", log.with_extension("log.1")), ("server.log", log.clone())];
    // A process that `isopod up` did not start may have its log redirected to a file.
    if let Some(process) = Process::of(data_dir) {
        let stderr = PathBuf::from(format!("/proc/{}/fd/2", process.pid));
        if stderr.canonicalize().ok() != log.canonicalize().ok() {
            files.push(("stderr.log", stderr));
        }
    }
    let files = files.into_iter().filter(|(_, path)| path.is_file());
    let mut entries: Vec<_> = files.map(|(name, path)| (format!("logs/{name}"), tail(&path))).collect();
    let journal = "journalctl --no-pager --output=short-iso --lines=50000 --unit=isopod --unit=isopod-agent";
    entries.push(("logs/journal.log".to_owned(), output(journal).await));
    entries
}

/// The end of a file, in whole lines.
fn tail(path: &Path) -> Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let whole = if start > 0 { text.split_once('\n').unwrap_or_default().1 } else { &text };
    Ok(whole.to_owned())
}

/// The flags of the running process and its configuration file, as objects of names and values. They are not redacted.
pub(super) fn settings(data_dir: &Path) -> Vec<(String, Result<Value>)> {
    let process = Process::of(data_dir).map(|process| PathBuf::from(format!("/proc/{}", process.pid)));
    let line = process.as_ref().and_then(|process| std::fs::read(process.join("cmdline")).ok());
    let flags = line.map(|line| flags(&String::from_utf8_lossy(&line)));
    let named =
        flags.iter().flatten().find(|(name, _)| *name == "config").and_then(|(_, path)| path.as_str());
    let named = process.zip(named).map(|(process, path)| process.join("cwd").join(path));
    let default = (data_dir == Path::new(DATA_DIR)).then(|| PathBuf::from(DEFAULT_CONFIG));
    // Reading a pipe or a terminal could block.
    let file = named.or(default).filter(|path| path.is_file()).map(|path| config_file(&path));
    let flags = flags.map(Value::Object).context("the process is not running");
    let file = file.map(|file| ("config/file.json".to_owned(), file));
    [("config/flags.json".to_owned(), flags)].into_iter().chain(file).collect()
}

/// Parses a command line whose words end in NUL. The values of a repeated flag are joined by commas.
fn flags(line: &str) -> Map<String, Value> {
    let mut flags = Map::new();
    let mut words = line.split_terminator('\0').peekable();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--") else { continue };
        let (name, value) = match flag.split_once('=') {
            Some(both) => both,
            None => (flag, words.next_if(|next| !next.starts_with("--")).unwrap_or("true")),
        };
        let earlier = flags.get(name).and_then(Value::as_str).map(|earlier| format!("{earlier},"));
        flags.insert(name.to_owned(), Value::String(earlier.unwrap_or_default() + value));
    }
    flags
}

/// Parsing drops the comments, which often hold old tokens.
fn config_file(path: &Path) -> Result<Value> {
    let bytes = flag_file::bytes("config", path)?;
    // The parser's message may quote the file.
    let parsed = isopod_api::yaml::from_slice::<Value>(&bytes);
    let parsed = parsed.map_err(|_| anyhow!("{} is not valid YAML", path.display()))?;
    Ok(if parsed.is_object() { parsed } else { Value::Null })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_with_equals_signs_or_separate_values() {
        let line = "isopod\0server\0--token\0t\0--cluster-init\0--node-label=a\0--node-label\0b\0";
        let want = serde_json::json!({"token": "t", "cluster-init": "true", "node-label": "a,b"});
        assert_eq!(Value::Object(flags(line)), want);
    }
}
