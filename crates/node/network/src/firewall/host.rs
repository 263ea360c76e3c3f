//! Finds the tables of the host's firewalls, and changes each in the way that suits it.

use super::exceptions::{Exception, Ranges};
use super::firewalld::{self, TrustedZone};
use super::iptables;
use super::plan::{self, Step};
use super::program::FirewallError;
use super::ufw;
use isopod_netfilter::monitor::OWN_PREFIX;
use isopod_netfilter::netlink::{Channel, Netlink, NetlinkError};
use isopod_netfilter::nftables::{Action, Script, Statement};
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
        isopod_netfilter::apply(&mut Netlink::default(), script(table, &steps)).await?;
    }
    tracing::info!(table = name, ?backend, "updated the pod network's rules in the host firewall");
    Ok(())
}

/// False if the table is not that of iptables: iptables cannot read it, or is not installed and wrote none of its rules.
async fn apply_with_iptables(table: &Table, steps: &[Step<'_>]) -> Result<bool, FirewallError> {
    // In a container that shares the host's network, iptables may be missing although the host uses it.
    let has_extension = table.chains.iter().flat_map(|chain| &chain.rules).any(|rule| rule.has_extension);
    let only_removes = steps.iter().all(|step| matches!(step, Step::Unlink { .. } | Step::Remove { .. }));
    match iptables::apply("nft", table, steps).await {
        Err(error) if error.is_not_installed() && (only_removes || !has_extension) => Ok(false),
        Err(FirewallError::Refused { message, .. }) if message.contains("incompatible") => Ok(false),
        other => other.map(|()| true),
    }
}

fn script(table: &Table, steps: &[Step<'_>]) -> Script {
    let mut script = Script::default();
    let mut table = script.table(table.family, table.name.clone());
    for step in steps {
        match *step {
            Step::Fill { own, ref rules, ref stamp } => {
                table.chain(own, Vec::new());
                table.push(Action::FlushChain(own.into()));
                let last = vec![Statement::RETURN, Statement::Comment(stamp.clone())];
                table.rules(own, rules.iter().map(Exception::nft).chain([last]).collect());
            }
            Step::Unlink { chain, handle, .. } => table.push(Action::DeleteRule(chain.into(), handle)),
            Step::Link { own, chain, before: Some((_, handle)) } => {
                table.push(Action::InsertRule(chain.into(), handle, vec![Statement::jump(own)]));
            }
            Step::Link { own, chain, before: None } => table.rules(chain, vec![vec![Statement::jump(own)]]),
            Step::Remove { own } => {
                table.push(Action::FlushChain(own.into()));
                table.push(Action::DeleteChain(own.into()));
            }
        }
    }
    script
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
    use crate::firewall::exceptions::tests::ranges;
    use crate::firewall::ufw::{Match, UserRule};
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft;

    /// In network namespaces, which needs root.
    #[test]
    fn firewall_rules_via_netlink_equal_those_loaded_by_nft() {
        let mut ranges = ranges(&["192.0.2.7", "2001:db8::7"]);
        ranges.pods.push("fd42::/47".parse().unwrap());
        ranges.services.push("fd43::/112".parse().unwrap());
        let matches = vec![
            Match::Interface("eth+".into()),
            Match::Protocol("tcp".into()),
            Match::Source("192.0.2.0/25".parse().unwrap()),
            Match::Destination("192.0.2.1/32".parse().unwrap()),
            Match::SourcePorts(1, 1_023),
            Match::DestinationPorts(80, 80),
        ];
        let ufw = [UserRule { matches, is_allow: false }];
        let states = |apply: fn(Script)| {
            nft::load(
                "table inet host {
                    chain incoming { type filter hook input priority 0; tcp dport 22 accept; reject; }
                    chain through { type filter hook forward priority 0; policy drop; }
                }",
            );
            [&ranges, &Ranges::default()].map(|ranges| {
                let table = nft::block_on(Netlink::default().with(filter_tables)).unwrap().remove(0);
                apply(script(&table, &plan::steps(&table, ranges, &ufw)));
                let listing = run("nft list ruleset");
                isolated(|| nft::load(&listing));
                nft::state()
            })
        };
        let real = isolated(|| states(|script| nft::load(&script.to_string())));
        let own = isolated(|| {
            states(|script| nft::block_on(isopod_netfilter::apply(&mut Netlink::default(), script)).unwrap())
        });
        assert_eq!(own, real);
        assert_eq!(own.map(|state| state.matches("jump ISOPOD-").count()), [2, 0]);
    }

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
