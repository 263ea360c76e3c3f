//! Who holds the API's virtual IPs.

use crate::report::VirtualIpStatus;
use anyhow::Result;
use isopod_installation::admin::text_of;
use isopod_membership::VirtualIpLease;
use jiff::Timestamp;
use std::net::IpAddr;
use std::time::Duration;

/// A Lease that was renewed this recently is held. An older one may only have a holder whose clock is behind.
const FRESH_SECONDS_MAX: i64 = 2;
/// The time in which a holder renews its Lease at least once.
const RENEWAL_TIME_MAX: Duration = Duration::from_millis(800);

/// The server's flags. An earlier isopod has only `/flagz`, which Kubernetes 1.35 and earlier lack.
async fn flags(client: &isopod_client::Client) -> Result<String> {
    match client.request_text(http::Request::get("/isopod/flags").body(Vec::new())?).await {
        Ok(flags) => Ok(flags),
        Err(_) => text_of(client, "/flagz").await,
    }
}

/// The addresses that have a Lease, and this server's own.
pub(super) async fn gather(client: &isopod_client::Client) -> Result<Vec<VirtualIpStatus>> {
    let (flags, leases) = tokio::join!(flags(client), VirtualIpLease::list(client.clone()));
    let own: Option<IpAddr> = flags?.lines().find_map(|line| line.strip_prefix("api-vip=")?.parse().ok());
    let (first, now) = (leases?, Timestamp::now());
    let is_fresh = |lease: &VirtualIpLease| {
        lease.holder.is_some()
            && lease.renewed.is_some_and(|time| now.duration_since(time).as_secs().abs() < FRESH_SECONDS_MAX)
    };
    let has_own = |leases: &[VirtualIpLease], own| leases.iter().any(|lease| lease.address == own);
    let mut last = first.clone();
    if !first.iter().all(is_fresh) || own.is_some_and(|own| !has_own(&first, own)) {
        tokio::time::sleep(RENEWAL_TIME_MAX).await;
        last = VirtualIpLease::list(client.clone()).await?;
    }
    let unclaimed = own.filter(|own| !has_own(&last, *own));
    let unclaimed =
        unclaimed.map(|address| VirtualIpStatus { address, lease: None, holder: None, is_configured: true });
    let status = |lease: VirtualIpLease| {
        let is_held = is_fresh(&lease) || !first.contains(&lease);
        VirtualIpStatus {
            address: lease.address,
            is_configured: own == Some(lease.address),
            holder: lease.holder.filter(|_| is_held),
            lease: Some(lease.name),
        }
    };
    Ok(last.into_iter().map(status).chain(unclaimed).collect())
}
