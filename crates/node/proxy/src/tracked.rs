//! Deletes the conntrack entries that would keep a client at an endpoint that is gone.

use crate::metrics::CONNTRACK_DELETED;
use isopod_connections::silent::AddressSet;
use isopod_netfilter::conntrack;
use isopod_netfilter::netlink::{Channel, Netlink, NetlinkError};
use isopod_proxy_core::Flows;

/// Deletes stale UDP entries. `ipv6` says whether any Service has IPv6 addresses.
pub(crate) async fn delete_stale_flows(
    netlink: &mut Netlink,
    flows: Flows,
    ipv6: bool,
) -> Result<(), NetlinkError> {
    if flows.is_empty() {
        return Ok(());
    }
    let end = move |channel: &mut Channel| {
        conntrack::delete_udp(channel, ipv6, |flow| flows.is_astray(flow.to, flow.answered_by))
    };
    CONNTRACK_DELETED.inc_by(netlink.with(end).await?);
    Ok(())
}

/// Deletes the entries of connection attempts to silent endpoints, so that the client's next SYN gets another endpoint.
/// Established connections stay, since their node may return.
pub(crate) async fn delete_unanswered(netlink: &mut Netlink, silent: AddressSet) -> Result<(), NetlinkError> {
    let end = move |channel: &mut Channel| {
        let mut flows = conntrack::list_unanswered(channel)?;
        flows.retain(|flow| flow.to != flow.answered_by && silent.contains(flow.answered_by.ip()));
        conntrack::delete(channel, &flows)
    };
    CONNTRACK_DELETED.inc_by(netlink.with(end).await?);
    Ok(())
}
