//! firewalld 2.2 and later, which lets no other process change its nftables table.
//!
//! isopod's links are added to the zone `trusted` instead, and so are the pod CIDRs once other nodes send from them
//! without a tunnel. Only the runtime configuration changes. A file records what was added, so that nothing that the
//! administrator added is ever removed.

use super::exceptions::{LINK_PREFIX, Ranges};
use super::program::{self, FirewallError};
use isopod_netfilter::ruleset::Table;
use std::path::{Path, PathBuf};

/// The name of firewalld's table.
pub(super) const TABLE: &str = "firewalld";

/// The record of what was added, in the state directory.
pub(crate) const RECORD_FILE: &str = "firewalld";

/// The members that isopod keeps in the zone, each as `interface=NAME` or `source=CIDR`.
pub(super) struct TrustedZone {
    record: PathBuf,
    /// The table and the members of the last sync. `firewall-cmd` is slow, so it runs only if one has changed.
    synced: Option<(Table, Vec<String>)>,
}

impl TrustedZone {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { record: state_dir.join(RECORD_FILE), synced: None }
    }

    /// Adds what `ranges` need, and removes what they no longer need.
    pub(super) async fn sync(&mut self, table: &Table, ranges: &Ranges) -> Result<(), FirewallError> {
        let wanted = members(ranges);
        let recorded = std::fs::read_to_string(&self.record).unwrap_or_default();
        let is_synced = self.synced.as_ref().is_some_and(|last| last.0 == *table && last.1 == wanted);
        if is_synced || (wanted.is_empty() && recorded.is_empty()) {
            return Ok(());
        }
        let zone = firewall_cmd("--list-all").await?;
        let (added, options) = changes(&zone, &recorded, &wanted);
        // Until the change is complete, the record names the members of both states.
        self.write_record(
            &recorded
                .lines()
                .filter(|old| !added.contains(old))
                .chain(added.iter().copied())
                .collect::<Vec<_>>(),
        )?;
        // One call takes only one kind of option.
        for option in options {
            match firewall_cmd(&option).await {
                Ok(_) => tracing::info!(option, "changed the zone trusted of firewalld"),
                // The administrator has chosen another zone for it.
                Err(FirewallError::Refused { message, .. }) if message.contains("ZONE_CONFLICT") => {}
                Err(error) => return Err(error),
            }
        }
        self.write_record(&added)?;
        self.synced = Some((table.clone(), wanted));
        Ok(())
    }

    fn write_record(&self, members: &[&str]) -> Result<(), FirewallError> {
        isopod_files::atomic::write(&self.record, members.join("\n"), isopod_files::atomic::Options::VOLATILE)
            .map_err(FirewallError::Record)
    }
}

async fn firewall_cmd(option: &str) -> Result<String, FirewallError> {
    program::run("firewall-cmd", &["--zone=trusted", option], "").await
}

fn members(ranges: &Ranges) -> Vec<String> {
    let mut out = Vec::new();
    out.extend((!ranges.pods.is_empty()).then(|| format!("interface={LINK_PREFIX}+")));
    for range in &ranges.pods {
        if ranges.direct_nodes.iter().any(|node| node.is_ipv6() == range.addr().is_ipv6()) {
            out.push(format!("source={range}"));
        }
    }
    out
}

/// The new record, and the options that change the zone. `zone` is the output of `--list-all`.
fn changes<'a>(zone: &str, recorded: &str, wanted: &'a [String]) -> (Vec<&'a str>, Vec<String>) {
    let is_present = |member: &str| {
        let value = member.split_once('=').map_or(member, |(_, value)| value);
        let lists = zone.lines().filter_map(|line| {
            line.trim().strip_prefix("interfaces:").or_else(|| line.trim().strip_prefix("sources:"))
        });
        lists.flat_map(str::split_whitespace).any(|word| word == value)
    };
    let stale = recorded.lines().filter(|member| is_present(member) && !wanted.iter().any(|w| w == member));
    let mut options: Vec<String> = stale.map(|member| format!("--remove-{member}")).collect();
    let mut added = Vec::new();
    for member in wanted {
        if !is_present(member) {
            options.push(format!("--add-{member}"));
        } else if !recorded.lines().any(|line| line == member) {
            continue;
        }
        added.push(member.as_str());
    }
    (added, options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::exceptions::tests::ranges;

    #[test]
    fn zone_members_added_by_the_administrator_are_kept() {
        let wanted = members(&ranges(&["192.0.2.7"]));
        let (added, options) = changes("trusted\n  interfaces: \n  sources: 10.42.0.0/16\n", "", &wanted);
        assert_eq!(added, ["interface=isopod+"]);
        assert_eq!(options, ["--add-interface=isopod+"]);
        let zone = "trusted (active)\n  interfaces: eth1 isopod+\n  sources: 10.42.0.0/16\n";
        assert_eq!(changes(zone, added[0], &wanted), (added.clone(), Vec::new()));
        assert_eq!(changes(zone, added[0], &[]).1, ["--remove-interface=isopod+"]);
        assert_eq!(members(&ranges(&[])), ["interface=isopod+"]);
    }
}
