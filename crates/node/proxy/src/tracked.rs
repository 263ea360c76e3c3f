//! Deletes stale UDP conntrack entries, as identified by [`Flows`].

use crate::metrics::CONNTRACK_DELETED;
use isopod_netfilter::conntrack;
use isopod_netfilter::netlink::{Channel, Netlink, NetlinkError};
use isopod_proxy_core::Flows;

/// Deletes stale conntrack entries. `ipv6` says whether any Service has IPv6 addresses.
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
