//! Reads the tables of iptables-legacy, and changes those of iptables-legacy and iptables-nft.
//!
//! The tables of iptables-nft are nftables tables, but a rule that iptables did not write can make it refuse the whole
//! table, which would break Docker and ufw. They are therefore changed with iptables too.

use super::plan::Step;
use super::program::{self, FirewallError};
use isopod_netfilter::ruleset::{Chain, Condition, Family, Hook, Rule, Table, Verdict};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::fs::File;
use std::os::fd::AsFd;
use tokio::net::unix::pipe::Receiver;

/// The lock that iptables-legacy holds while it changes a table, and its directory.
const LOCK_DIRECTORY: &str = "/run";
const LOCK_NAME: &str = "xtables.lock";

/// The name of the iptables program for a family.
pub(super) fn program(family: Family) -> &'static str {
    if family == Family::Ip6 { "ip6tables" } else { "iptables" }
}

/// Whether an nftables table looks as if iptables-nft made it.
pub(super) fn is_iptables_nft(table: &Table) -> bool {
    let is_built_in = |chain: &Chain| match chain.hook {
        Some(Hook::Input) => chain.name == "INPUT",
        Some(Hook::Forward) => chain.name == "FORWARD",
        _ => true,
    };
    table.family != Family::Inet
        && ["filter", "mangle", "security"].contains(&table.name.as_str())
        && table.chains.iter().all(is_built_in)
}

/// The filter table of iptables-legacy, if it is in use.
pub(super) async fn read_legacy(family: Family) -> Result<Option<Table>, FirewallError> {
    // Asking iptables would create the table.
    let ip = family.word();
    let names = std::fs::read_to_string(format!("/proc/thread-self/net/{ip}_tables_names"));
    if !names.is_ok_and(|names| names.lines().any(|name| name == "filter")) {
        return Ok(None);
    }
    Ok(Some(parse(family, &save("legacy", family).await?)))
}

/// The filter table as text. `variant` is `legacy` or `nft`.
pub(super) async fn save(variant: &str, family: Family) -> Result<String, FirewallError> {
    program::run(&format!("{}-{variant}-save", program(family)), &["-t", "filter"], "").await
}

/// Parses the filter table in the format of `iptables-save`.
pub(super) fn parse(family: Family, saved: &str) -> Table {
    let mut chains: Vec<Chain> = Vec::new();
    for line in saved.lines() {
        if let Some((name, policy)) = line.strip_prefix(':').and_then(|rest| rest.split_once(' ')) {
            let hook = match name {
                "INPUT" => Some(Hook::Input),
                "FORWARD" => Some(Hook::Forward),
                _ => None,
            };
            let has_drop_policy = policy.starts_with("DROP");
            chains.push(Chain { name: name.to_owned(), hook, has_drop_policy, ..Chain::default() });
        } else if let ["-A", name, words @ ..] = &words(line)[..] {
            let rule = rule(words, &chains);
            if let Some(chain) = chains.iter_mut().find(|chain| chain.name == *name) {
                chain.rules.push(rule);
            }
        }
    }
    Table { family, name: "filter".to_owned(), handle: 0, is_owned: false, chains }
}

/// Splits at spaces outside of quotes.
pub(super) fn words(line: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut out = Vec::new();
    let mut start = 0;
    for (at, c) in line.char_indices() {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        if c == ' ' && !is_quoted {
            out.push(&line[start..at]);
            start = at + 1;
        }
    }
    out.push(&line[start..]);
    out
}

fn rule(words: &[&str], chains: &[Chain]) -> Rule {
    let mut rule = Rule::default();
    let is_chain = |name: &str| chains.iter().any(|chain| chain.name == name);
    for pair in words.windows(2) {
        match (pair[0], pair[1]) {
            ("-j" | "-g", target) => {
                rule.verdict = match target {
                    "ACCEPT" => Verdict::Accept,
                    "DROP" | "REJECT" => Verdict::Deny,
                    "RETURN" => Verdict::Return,
                    "LOG" | "NFLOG" => Verdict::Continue,
                    _ if pair[0] == "-g" => Verdict::Goto(target.to_owned()),
                    _ if is_chain(target) => Verdict::Jump(target.to_owned()),
                    _ => Verdict::Unknown,
                };
                break;
            }
            ("-m", "comment") => {}
            ("--comment", text) => text.trim_matches('"').clone_into(&mut rule.comment),
            ("-p" | "--limit" | "--limit-burst", _) | ("-m", "limit") => {
                rule.condition = rule.condition.max(Condition::Protocol);
            }
            ("-i" | "-o", _) => rule.condition = rule.condition.max(Condition::Interface),
            (option, _) if option.starts_with('-') => rule.condition = Condition::Specific,
            _ => {}
        }
    }
    rule
}

/// Applies steps in one transaction. `variant` is `legacy` or `nft`.
pub(super) async fn apply(variant: &str, table: &Table, steps: &[Step<'_>]) -> Result<(), FirewallError> {
    let restore = format!("{}-{variant}-restore", program(table.family));
    program::run(&restore, &["--noflush", "--wait"], &script(&table.name, steps)).await.map(drop)
}

fn script(table: &str, steps: &[Step<'_>]) -> String {
    let mut out = format!("*{table}\n");
    for step in steps {
        out += &match step {
            // Declaring a chain creates or flushes it.
            Step::Fill { own, rules, stamp } => {
                let rules: String =
                    rules.iter().map(|rule| format!("-A {own} {}\n", rule.iptables())).collect();
                format!(":{own} - [0:0]\n{rules}-A {own} -m comment --comment {stamp} -j RETURN\n")
            }
            Step::Unlink { own, chain, .. } => format!("-D {chain} -j {own}\n"),
            Step::Link { own, chain, before: Some((at, _)) } => format!("-I {chain} {} -j {own}\n", at + 1),
            Step::Link { own, chain, before: None } => format!("-A {chain} -j {own}\n"),
            Step::Remove { own } => format!("-F {own}\n-X {own}\n"),
        };
    }
    out + "COMMIT\n"
}

/// Reports runs of iptables-legacy. The kernel sends no notifications for its tables, but every change opens and
/// closes the lock file, and `iptables-save` does not.
pub(super) struct LockWatch(Option<(Inotify, Receiver)>);

impl LockWatch {
    pub(super) fn open() -> Self {
        let open = || -> std::io::Result<_> {
            let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
            inotify.add_watch(LOCK_DIRECTORY, AddWatchFlags::IN_CREATE)?;
            watch_lock(&inotify);
            // The descriptor is polled like the reading end of a pipe.
            let readable = Receiver::from_file_unchecked(File::from(inotify.as_fd().try_clone_to_owned()?))?;
            Ok((inotify, readable))
        };
        Self(open().inspect_err(|error| tracing::debug!(%error, "failed to watch the iptables lock")).ok())
    }

    /// Waits for a run. Cancel safe.
    pub(super) async fn changed(&self) {
        let Some((inotify, readable)) = &self.0 else { return std::future::pending().await };
        while readable.readable().await.is_ok() {
            let events = match readable.try_io(|| Ok(inotify.read_events()?)) {
                Ok(events) => events,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
                Err(_) => break,
            };
            // Events of the file itself have no name.
            if events.iter().any(|event| event.name.as_ref().is_none_or(|name| name == LOCK_NAME)) {
                return watch_lock(inotify);
            }
        }
        std::future::pending().await
    }
}

fn watch_lock(inotify: &Inotify) {
    // The file does not exist before the first run.
    let _ = inotify.add_watch(format!("{LOCK_DIRECTORY}/{LOCK_NAME}").as_str(), AddWatchFlags::IN_CLOSE);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_not_options() {
        let saved = r#":INPUT DROP [0:0]
-A INPUT -m comment --comment "not \" -j ACCEPT" -j DROP
-A INPUT ! -i lo -p tcp -j LOG --log-prefix "-j DROP "
"#;
        let table = parse(Family::Ip, saved);
        let read: Vec<_> = table.chains[0].rules.iter().map(|rule| (rule.condition, &rule.verdict)).collect();
        assert_eq!(read, [(Condition::Always, &Verdict::Deny), (Condition::Interface, &Verdict::Continue)]);
        assert!(table.chains[0].has_drop_policy);
    }
}
