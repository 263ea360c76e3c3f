//! Deletes isopod's nftables tables.

use crate::netlink::{Channel, Netlink, NetlinkError};
use crate::ruleset::{GET_TABLE, TABLE_NAME};
use isopod_nftables::wire::{self, ACK};
use isopod_nftables::{Batch, Script, TableFamily, staging_name};

/// Deletes the tables called `name` in the IPv4, IPv6 and bridge families. Succeeds if they do not exist or the kernel
/// lists no tables.
pub async fn remove(name: &'static str) -> Result<(), NetlinkError> {
    let removal = move |channel: &mut Channel| {
        for family in [TableFamily::Ip, TableFamily::Ip6, TableFamily::Bridge] {
            for name in [name.to_owned(), staging_name(name)] {
                let mut question = Vec::new();
                wire::message(&mut question, (GET_TABLE, ACK, 1), (family as u8, 0), |out| {
                    wire::text(out, TABLE_NAME, &name);
                });
                if channel.ask(&question, |_| {}).is_ok() {
                    let mut script = Script::default();
                    script.table(family, name).remove();
                    channel.ask(&Batch::new(&script).commit(), |_| {})?;
                }
            }
        }
        Ok(())
    };
    match Netlink::default().with(removal).await {
        // A process that cannot open the socket cannot have created tables.
        Err(NetlinkError::Io(_)) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};

    fn removed(name: &'static str) -> Result<(), NetlinkError> {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(remove(name))
    }

    /// In a network namespace, which needs root.
    #[test]
    fn removal_deletes_own_tables_and_keeps_others() {
        isolated(|| {
            for family in ["ip", "ip6", "bridge", "inet"] {
                run(&format!("nft add table {family} mine"));
                run(&format!("nft add chain {family} mine c"));
                run(&format!("nft add rule {family} mine c accept"));
            }
            run("nft add table ip mine-staging");
            run("nft add table ip other");
            removed("mine").unwrap();
            assert_eq!(run("nft list tables"), "table inet mine\ntable ip other\n");
            removed("mine").unwrap();
            isopod_testkit::refuse_netfilter().unwrap();
            removed("other").unwrap();
        });
    }
}
