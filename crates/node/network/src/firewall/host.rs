//! Finds the tables of the host's firewalls, and changes each with the program that suits it.

use super::exceptions::Ranges;
use super::firewalld::{self, TrustedZone};
use super::iptables;
use super::plan::{self, Step};
use super::program::FirewallError;
use super::ufw;
use isopod_netfilter::monitor::OWN_PREFIX;
use isopod_netfilter::netlink::{Channel, Netlink, NetlinkError};
use isopod_netfilter::nft;
use isopod_netfilter::ruleset::{self, Family, Hook, Table};
use std::io::ErrorKind;

/// The part of the kernel that holds a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backend {
    Nftables,
    IptablesLegacy,
}

/// The tables of other programs that filter incoming or forwarded packets.
pub(super) struct HostFirewall {
    tables: Vec<(Backend, Table)>,
    /// Why some tables are missing.
    failure: Option<FirewallError>,
}

impl HostFirewall {
    pub(super) async fn read(netlink: &mut Netlink) -> Self {
        let mut host = Self { tables: Vec::new(), failure: None };
        match netlink.with(filter_tables).await {
            Ok(tables) => host.tables.extend(tables.into_iter().map(|table| (Backend::Nftables, table))),
            Err(error) if is_transient(&error) => host.failure = Some(error.into()),
            // The kernel lacks nftables, or denies it to this process.
            Err(_) => {}
        }
        for family in [Family::Ip, Family::Ip6] {
            match iptables::read_legacy(family).await {
                Ok(table) => host.tables.extend(table.map(|table| (Backend::IptablesLegacy, table))),
                // A container can create the table, but a firewall of the host would have the program.
                Err(error) if error.is_not_installed() => {}
                Err(error) => host.failure = Some(error),
            }
        }
        host
    }

    /// Gives all tables the exceptions for `ranges`. Continues after errors and returns the first.
    pub(super) async fn sync(self, ranges: &Ranges, zone: &mut TrustedZone) -> Result<(), FirewallError> {
        let mut failure = self.failure;
        for (backend, table) in &self.tables {
            let synced = if table.is_owned && table.name == firewalld::TABLE {
                zone.sync(table, ranges).await
            } else {
                sync_table(*backend, table, ranges).await
            };
            failure = failure.or(synced.err());
        }
        failure.map_or(Ok(()), Err)
    }

    /// How to admit other nodes, if incoming connections are denied by default.
    pub(super) fn other_nodes_hint(&self) -> Option<String> {
        self.tables.iter().find_map(|(backend, table)| hint(*backend, table))
    }
}

/// Whether listing failed although nftables is available.
fn is_transient(error: &NetlinkError) -> bool {
    matches!(error, NetlinkError::Io(error) if error.kind() == ErrorKind::Other)
}

fn filter_tables(channel: &mut Channel) -> Result<Vec<Table>, NetlinkError> {
    let mut tables = ruleset::tables(channel)?;
    tables.retain(|table| {
        let filters =
            table.chains.iter().any(|chain| matches!(chain.hook, Some(Hook::Input | Hook::Forward)));
        // firewalld has the second table only while it reloads.
        let is_exempt = table.name.starts_with(OWN_PREFIX) || table.name == "firewalld_policy_drop";
        filters && table.family != Family::Bridge && !is_exempt
    });
    for table in &mut tables {
        ruleset::read_rules(channel, table)?;
    }
    Ok(tables)
}

async fn sync_table(backend: Backend, table: &Table, ranges: &Ranges) -> Result<(), FirewallError> {
    let variant = if backend == Backend::IptablesLegacy { "legacy" } else { "nft" };
    let ufw = if ranges.pods.is_empty() { Vec::new() } else { ufw::read(variant, table).await? };
    let steps = plan::steps(table, ranges, &ufw);
    if steps.is_empty() {
        return Ok(());
    }
    let name = format!("{} {}", table.family.word(), table.name);
    if table.is_owned {
        return Err(FirewallError::Owned(name));
    } else if backend == Backend::IptablesLegacy {
        iptables::apply(variant, table, &steps).await?;
    } else if !iptables::is_iptables_nft(table) || !apply_with_iptables(table, &steps).await? {
        nft::apply(&nft_script(&name, &steps)).await?;
    }
    tracing::info!(table = name, ?backend, "updated the pod network's rules in the host firewall");
    Ok(())
}

/// False if iptables is not installed or cannot read the table, which then is not its own.
async fn apply_with_iptables(table: &Table, steps: &[Step<'_>]) -> Result<bool, FirewallError> {
    match iptables::apply("nft", table, steps).await {
        Err(error) if error.is_not_installed() => Ok(false),
        Err(FirewallError::Refused { message, .. }) if message.contains("incompatible") => Ok(false),
        other => other.map(|()| true),
    }
}

fn nft_script(table: &str, steps: &[Step<'_>]) -> String {
    let line = |step: &Step<'_>| match step {
        Step::Fill { own, rules, stamp } => {
            let add = format!("add rule {table} {own}");
            let rules: String = rules.iter().map(|rule| format!("{add} {}\n", rule.nft())).collect();
            format!(
                "add chain {table} {own}\nflush chain {table} {own}\n{rules}{add} return comment \"{stamp}\"\n"
            )
        }
        Step::Unlink { chain, handle, .. } => format!("delete rule {table} {chain} handle {handle}\n"),
        Step::Link { own, chain, before: Some((_, handle)) } => {
            format!("insert rule {table} {chain} handle {handle} jump {own}\n")
        }
        Step::Link { own, chain, before: None } => format!("add rule {table} {chain} jump {own}\n"),
        Step::Remove { own } => format!("flush chain {table} {own}\ndelete chain {table} {own}\n"),
    };
    steps.iter().map(line).collect()
}

fn hint(backend: Backend, table: &Table) -> Option<String> {
    let chain = &plan::denying_chain(table, Hook::Input)?.name;
    let has_chain = |part: &str| table.chains.iter().any(|chain| chain.name.contains(part));
    let (firewall, command) = if has_chain("-before-input") {
        ("ufw", "ufw allow from NODE_IP".to_owned())
    } else if table.name == firewalld::TABLE || has_chain("INPUT_ZONES") {
        let command = "firewall-cmd --permanent --zone=trusted --add-source=NODE_IP && firewall-cmd --reload";
        ("firewalld", command.to_owned())
    } else if iptables::is_iptables_nft(table) {
        let variant = if backend == Backend::IptablesLegacy { "-legacy" } else { "" };
        let program = iptables::program(table.family);
        ("iptables", format!("{program}{variant} -t {} -I INPUT -s NODE_IP -j ACCEPT", table.name))
    } else {
        let (family, ip) = (table.family.word(), if table.family == Family::Ip6 { "ip6" } else { "ip" });
        ("nftables", format!("nft insert rule {family} {} {chain} {ip} saddr NODE_IP accept", table.name))
    };
    Some(format!(
        "{firewall} denies incoming connections by default and isopod opens no port, so allow each other node if you \
         have not yet: {command}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_the_firewall_and_its_command() {
        let hint = |saved| hint(Backend::IptablesLegacy, &iptables::parse(Family::Ip, saved));
        assert_eq!(hint(":INPUT ACCEPT\n:FORWARD DROP\n"), None);
        let ufw = hint(":INPUT DROP\n:ufw-before-input -\n").unwrap();
        assert!(ufw.starts_with("ufw denies") && ufw.ends_with(": ufw allow from NODE_IP"), "{ufw}");
        let plain = hint(":INPUT ACCEPT\n-A INPUT -j REJECT\n").unwrap();
        assert!(plain.ends_with(": iptables-legacy -t filter -I INPUT -s NODE_IP -j ACCEPT"), "{plain}");
    }
}
