//! Deletes nftables tables over netlink, since `nft` may have been uninstalled after they were created.

use crate::netlink::{Channel, Netlink, NetlinkError};
use crate::sets::BRIDGE;
use isopod_proxy_core::wire::{self, ACK};

// linux/netfilter/nfnetlink.h and nf_tables.h
const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const GET_TABLE: u16 = SUBSYSTEM << 8 | 1;
const DELETE_TABLE: u16 = SUBSYSTEM << 8 | 2;
const TABLE_NAME: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// Deletes the tables called `name` in the IPv4, IPv6 and bridge families. Succeeds if they do not exist or the kernel
/// lists no tables.
pub async fn remove(name: &'static str) -> Result<(), NetlinkError> {
    let removal = |channel: &mut Channel| {
        for family in [AF_INET, AF_INET6, BRIDGE] {
            let mut question = Vec::new();
            table(&mut question, GET_TABLE, family, name);
            if channel.ask(&question, |_| {}).is_ok() {
                let mut batch = Vec::new();
                wire::message(&mut batch, (BATCH_BEGIN, 0, 0), (0, SUBSYSTEM), |_| {});
                table(&mut batch, DELETE_TABLE, family, name);
                wire::message(&mut batch, (BATCH_END, 0, 0), (0, SUBSYSTEM), |_| {});
                channel.ask(&batch, |_| {})?;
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

fn table(out: &mut Vec<u8>, kind: u16, family: u8, name: &str) {
    wire::message(out, (kind, ACK, 1), (family, 0), |out| {
        wire::attribute(out, TABLE_NAME, |out| {
            out.extend(name.as_bytes());
            out.push(0);
        });
    });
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
    fn tables_go_with_what_is_in_them_and_others_stay() {
        isolated(|| {
            for family in ["ip", "ip6", "bridge", "inet"] {
                run(&format!("nft add table {family} mine"));
                run(&format!("nft add chain {family} mine c"));
                run(&format!("nft add rule {family} mine c accept"));
            }
            run("nft add table ip other");
            removed("mine").unwrap();
            assert_eq!(run("nft list tables"), "table inet mine\ntable ip other\n");
            removed("mine").unwrap();
            isopod_testkit::refuse_netfilter().unwrap();
            removed("other").unwrap();
        });
    }
}
