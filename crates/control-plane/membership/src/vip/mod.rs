//! A virtual IP (VIP) for the API, which one server at a time adds to its network interface.
//!
//! The holder is elected with a Lease that each server writes through its own API server. A server therefore holds the
//! address only while it can serve writes, and the election needs no port and no authentication of its own, as VRRP
//! would. The controllers' leader election is not used, because it takes many seconds to fail over.

mod election;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::coordination::{Lease, LeaseSpec};
use isopod_api::view::core::Node;
use isopod_api::view::{Time, View};
use isopod_client::{Api, Client, Clock, Store, SystemClock, Watch};
use isopod_connections::virtual_ip::{Link, Rank};
use jiff::Timestamp;
use kube::api::{ListParams, PostParams};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use self::election::{Election, Holder, TAKEOVER};
use crate::error::{Error, refused};

const NAMESPACE: &str = "kube-system";
const LEASE_PREFIX: &str = "isopod-api-vip-";
/// How long a server that cannot configure the address leaves it to the others.
const ABSTAIN: Duration = Duration::from_secs(5);
/// Timeout for giving up the Lease. Without that, the others wait until it expires.
const RESIGN_TIME_MAX: Duration = Duration::from_secs(1);
/// How long another machine on the link has to answer at an address that this cluster has never held.
const PROBE_TIME_MAX: Duration = Duration::from_millis(300);
/// The address is announced with this many first renewals, which outlast it on a holder that has crashed.
const ANNOUNCE_FIRST: u64 = 8;
/// After that it is announced with every so many renewals, for hosts that missed the first announcements.
const ANNOUNCE_EVERY: u64 = 20;

/// While a successor announces the address, the server keeps it, and asks its clients to reconnect after each of these
/// pauses. A client that is not asked finds out by a failed request.
const HANDOVER_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(20), Duration::from_millis(60), Duration::from_millis(120)];

/// What the holder of a virtual IP needs from its own API server.
#[derive(Clone)]
pub struct OwnApiServer {
    /// A client that reaches no other server.
    pub client: Client,
    /// The cached Nodes.
    pub nodes: Store<Node>,
    /// Closes the connections to the virtual IP once their requests have finished.
    pub close_connections: Arc<dyn Fn() + Send + Sync>,
}

impl OwnApiServer {
    async fn release(&self, attachment: Option<Attachment>) {
        for pause in HANDOVER_PAUSES.into_iter().filter(|_| attachment.is_some()) {
            tokio::time::sleep(pause).await;
            (self.close_connections)();
        }
    }

    fn is_cordoned(&self, node: &str) -> bool {
        self.nodes.find("", node).is_some_and(|node| node.spec().unschedulable())
    }
}

/// A server's part in holding a virtual IP.
#[derive(Debug, Clone)]
pub struct VirtualIp {
    /// The address.
    pub address: IpAddr,
    /// The API server's port.
    pub port: u16,
    /// The server's name, which identifies it in the Lease.
    pub node_name: String,
    /// The server's own address.
    pub node_ip: IpAddr,
}

/// The Lease of one of the cluster's virtual IPs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VirtualIpLease {
    /// The Lease's name in `kube-system`.
    pub name: String,
    /// The virtual IP.
    pub address: IpAddr,
    /// The server that last held it, unless that has resigned.
    pub holder: Option<String>,
    /// When the holder last renewed it, by its own clock.
    pub renewed: Option<Timestamp>,
}

impl VirtualIpLease {
    /// The Leases of all virtual IPs that a server of the cluster has held.
    ///
    /// # Errors
    /// The request fails.
    pub fn list(client: Client) -> BoxFuture<'static, Result<Vec<Self>, kube::Error>> {
        Box::pin(async move {
            let leases = Api::<Lease>::namespaced(client, NAMESPACE).list(&ListParams::default()).await?;
            Ok(leases.items.iter().filter_map(Self::of).collect())
        })
    }

    fn of(lease: &Lease) -> Option<Self> {
        let (name, spec) = (lease.name().to_owned(), lease.spec());
        let parts = name.strip_prefix(LEASE_PREFIX)?;
        let address =
            [".", ":"].into_iter().find_map(|separator| parts.replace('-', separator).parse().ok())?;
        let holder = spec.holder_identity().filter(|holder| !holder.is_empty()).map(str::to_owned);
        Some(Self { name, address, holder, renewed: spec.renew_time().get() })
    }
}

/// The address on this machine. Dropping it ends the remaining connections, and removes the address.
struct Attachment {
    link: Link,
    renewals: u64,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        match self.link.remove() {
            Ok(()) => info!("released the API's virtual IP"),
            Err(error) => {
                warn!(error = Error::from(error).report(), "failed to release the API's virtual IP")
            }
        }
    }
}

impl VirtualIp {
    /// Checks that this machine can hold the address, and removes it if an earlier process has left it.
    ///
    /// # Errors
    /// It is the machine's own address or in none of its subnets, or the process lacks the privileges.
    pub fn prepare(&self) -> Result<(), Error> {
        Ok(Link::open(self.address, self.node_ip)?.remove()?)
    }

    /// Competes for the address until `stop`, and then hands it over.
    pub fn run(self, own: OwnApiServer, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (leases, mut attachment) = (Api::namespaced(own.client.clone(), NAMESPACE), None);
            while let Some(error) =
                stop.run_until_cancelled(self.compete(&own, &leases, &mut attachment)).await
            {
                warn!(address = %self.address, error = error.report(), "failed to hold the API's virtual IP");
                attachment = None;
                self.resign(&leases).await;
                stop.run_until_cancelled(tokio::time::sleep(ABSTAIN)).await;
            }
            self.resign(&leases).await;
            own.release(attachment).await;
        })
    }

    /// Each address has its own Lease, so that servers with different addresses do not compete.
    fn lease_name(&self) -> String {
        let parts: Vec<String> = match self.address {
            IpAddr::V4(address) => address.octets().map(|octet| octet.to_string()).into(),
            IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).into(),
        };
        format!("{LEASE_PREFIX}{}", parts.join("-"))
    }

    fn holder(&self, lease: Option<&Lease>) -> Holder {
        match lease.and_then(|lease| lease.spec().holder_identity()) {
            None | Some("") => Holder::Nobody,
            Some(name) if name == self.node_name => Holder::ThisServer,
            Some(_) => Holder::OtherServer,
        }
    }

    /// Takes part in the election until the address cannot be configured.
    async fn compete(
        &self,
        own: &OwnApiServer,
        leases: &Api<Lease>,
        attachment: &mut Option<Attachment>,
    ) -> Error {
        let mut watch = Watch::<Lease>::object(own.client.clone(), Some(NAMESPACE), &self.lease_name());
        // The watch logs its own failures and retries.
        let mut lease = loop {
            if let Ok(lease) = watch.state().await {
                break lease;
            }
        };
        let mut election = Election::new(self.holder(lease.as_ref()), Instant::now());
        let mut was_refused = false;
        loop {
            tokio::select! {
                biased;
                state = watch.state() => {
                    if let Ok(new) = state && new != lease {
                        lease = new;
                        let name = lease.as_ref().and_then(|lease| lease.spec().holder_identity());
                        let is_cordoned = name.is_some_and(|name| own.is_cordoned(name));
                        let holder = match self.holder(lease.as_ref()) {
                            Holder::OtherServer if is_cordoned && !own.is_cordoned(&self.node_name) => Holder::CordonedServer,
                            holder => holder,
                        };
                        election.observe(holder, Instant::now());
                        if matches!(holder, Holder::OtherServer | Holder::CordonedServer) {
                            own.release(attachment.take()).await;
                        }
                    }
                }
                () = sleep_until(election.next_write()) => {
                    if lease.is_none() && self.is_foreign(leases).await {
                        return refused("another machine uses this address: choose an unused one for --api-vip");
                    }
                    let sent = Instant::now();
                    if !election.holds(sent) {
                        *attachment = None;
                    }
                    let written = timeout_at(election.write_deadline(sent), self.claim(leases, lease.clone())).await;
                    let succeeded = matches!(written, Ok(Ok(())));
                    election.wrote(sent, succeeded);
                    match written {
                        Ok(Ok(())) => was_refused = false,
                        // Another server was faster.
                        Ok(Err(kube::Error::Api(status))) if status.code == 409 => {}
                        Ok(Err(error)) if !was_refused => {
                            was_refused = true;
                            warn!(%error, "failed to write the Lease of the API's virtual IP");
                        }
                        _ => debug!("failed to write the Lease of the API's virtual IP"),
                    }
                    if succeeded && election.holds(Instant::now()) && let Err(error) = self.attach(attachment) {
                        return error;
                    }
                }
            }
            if !election.holds(Instant::now()) {
                *attachment = None;
            }
        }
    }

    /// Whether a machine answers at the address although no server has the Lease, as the holder of another cluster does.
    async fn is_foreign(&self, leases: &Api<Lease>) -> bool {
        let answers = match timeout(PROBE_TIME_MAX, TcpStream::connect((self.address, self.port))).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
            Err(_) => false,
        };
        answers && matches!(leases.get_opt(&self.lease_name()).await, Ok(None))
    }

    /// Adds the address, or renews its lifetime.
    fn attach(&self, attachment: &mut Option<Attachment>) -> Result<(), Error> {
        let Attachment { link, renewals } = match attachment {
            Some(attachment) => attachment,
            None => {
                let link = Link::open(self.address, self.node_ip)?;
                info!(address = %self.address, interface = link.name, "taking over the API's virtual IP");
                attachment.insert(Attachment { link, renewals: 0 })
            }
        };
        link.add()?;
        if *renewals < ANNOUNCE_FIRST || renewals.is_multiple_of(ANNOUNCE_EVERY) {
            link.announce(Rank::Fit)?;
        }
        *renewals += 1;
        Ok(())
    }

    /// Writes this server into the Lease, unless that has changed since it was `seen`.
    async fn claim(&self, leases: &Api<Lease>, seen: Option<Lease>) -> Result<(), kube::Error> {
        let (name, now) = (self.lease_name(), Time::with_microseconds(SystemClock.now()));
        let (exists, is_own) = (seen.is_some(), self.holder(seen.as_ref()) == Holder::ThisServer);
        let mut lease = seen.unwrap_or_else(|| Lease::named("", &name));
        let spec = lease.spec_mut();
        if !is_own {
            let transitions =
                spec.lease_transitions().map_or(0, |count| count.saturating_add(1).min(i32::MAX.into()));
            spec.set(LeaseSpec::HOLDER_IDENTITY, &self.node_name)
                .set(LeaseSpec::ACQUIRE_TIME, &now)
                .set(LeaseSpec::LEASE_TRANSITIONS, transitions);
        }
        spec.set(LeaseSpec::LEASE_DURATION_SECONDS, TAKEOVER.as_secs()).set(LeaseSpec::RENEW_TIME, now);
        match exists {
            true => leases.replace(&name, &PostParams::default(), &lease).await.map(drop),
            false => leases.create(&PostParams::default(), &lease).await.map(drop),
        }
    }

    /// Frees the Lease if this server has it, so that another takes over at once.
    async fn resign(&self, leases: &Api<Lease>) {
        let name = self.lease_name();
        let freed = async {
            // An abandoned renewal may still be applied between the read and the write.
            for _ in 0..2 {
                let found = leases.get_opt(&name).await.ok().flatten();
                let Some(mut lease) = found.filter(|lease| self.holder(Some(lease)) == Holder::ThisServer)
                else {
                    return;
                };
                lease.spec_mut().remove(LeaseSpec::HOLDER_IDENTITY);
                if leases.replace(&name, &PostParams::default(), &lease).await.is_ok() {
                    return;
                }
            }
        };
        let _ = timeout(RESIGN_TIME_MAX, freed).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_has_a_valid_name() {
        for (address, want) in [("192.0.2.9", "192-0-2-9"), ("2001:db8::", "2001-db8-0-0-0-0-0-0")] {
            let address = address.parse().unwrap();
            let vip = VirtualIp { address, port: 6443, node_name: "a".into(), node_ip: address };
            assert_eq!(vip.lease_name(), format!("isopod-api-vip-{want}"));
            let lease = Lease::named("", &vip.lease_name());
            assert_eq!(VirtualIpLease::of(&lease).map(|lease| lease.address), Some(address));
        }
    }
}
