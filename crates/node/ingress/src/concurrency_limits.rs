//! Limits on the concurrent connections and requests of each client and each namespace.
//!
//! A client gets another permit only while it holds fewer than remain available. One client can thus take half of all
//! permits, two a third each, and a new client always finds some. Clients whose IPs a load balancer hides count as one
//! and share half.
//!
//! Once it is routed, a request also counts against the share of its backend's namespace, so that the many clients of
//! one slow backend leave permits for other namespaces. That covers the connections that carry those requests too.

use http::{Request, Version};
use hyper::body::Body;
use isopod_connections::limits::{
    ConnectionLimit, NamespaceShare, Permit, RequestLimit, Share, Shares, open_files_max,
};
use isopod_traffic::Active;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, OnceLock};

/// Bytes of header names and values that one request permit covers.
const HEAD_BYTES: usize = 4 * 1024;
/// Memory overhead of a header field.
const FIELD_BYTES: usize = 64;
/// Permits for an HTTP/2 request body: a client may send a full flow control window that nobody reads.
const UPLOAD_PERMITS: usize = 4;
/// UDP flows of all ports together, each with a descriptor. One namespace gets half, which fills eight sockets.
const UDP_FLOWS_MAX: usize = 65_536;

/// Concurrency limits.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Client connections on all ports. Each uses about 10 kB, and up to 64 KiB while a request head is read.
    pub connections: usize,
    /// Requests in flight. A request with large headers or an HTTP/2 body takes several permits.
    pub requests: usize,
}

impl Default for Limits {
    /// As many requests as connections, since each HTTP/1 connection may carry a long-running request.
    fn default() -> Self {
        Self { connections: 16_384, requests: 16_384 }
    }
}

impl Limits {
    /// The default limits, lowered to fit the open file limit of this process.
    pub(crate) fn of_process() -> Self {
        Self::within(open_files_max())
    }

    /// A connection takes one descriptor, and a request another. A quarter of them stays free for the API server and
    /// the other components in the process.
    fn within(open_files: usize) -> Self {
        let Self { connections, requests } = Self::default();
        Self { connections: connections.min(open_files / 2), requests: requests.min(open_files / 4) }
    }
}

/// All connection and request permits.
pub(crate) struct Permits {
    connections: ConnectionLimit,
    requests: RequestLimit,
    /// The same requests, by namespace.
    pub(crate) routed: Shares,
    pub(crate) udp_flows: Shares,
}

/// The identity of a client: its IPv4 address, or its IPv6 /64, since one host can use a whole prefix.
/// Unlike the clients of the other listeners, these come from outside the cluster.
fn client(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}

impl Permits {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        let connections = ConnectionLimit::new("ingress", limits.connections);
        Arc::new(Self {
            connections,
            requests: RequestLimit::new(limits.requests),
            routed: Shares::generous(limits.requests),
            // At most half of the descriptors that connections and requests leave.
            udp_flows: Shares::new(UDP_FLOWS_MAX.min(open_files_max() / 8)),
        })
    }

    /// Acquires a connection permit, if the client may have one.
    pub(crate) fn enter(self: &Arc<Self>, address: IpAddr) -> Option<Arc<ConnectionPermit>> {
        let permit = self.connections.admit_protected(client(address))?;
        Some(Arc::new(ConnectionPermit { places: self.clone(), permit }))
    }
}

/// The permit of a connection.
pub(crate) struct ConnectionPermit {
    places: Arc<Permits>,
    permit: Permit,
}

impl ConnectionPermit {
    fn take(self: &Arc<Self>, count: usize) -> Option<RequestPermit> {
        let is_granted = self.places.requests.take(&self.permit, count);
        is_granted.then(|| RequestPermit {
            guest: self.clone(),
            count,
            share: OnceLock::new(),
            active: OnceLock::new(),
        })
    }

    /// Acquires the permits for a request, if the client may have them.
    pub(crate) fn begin<B: Body>(self: &Arc<Self>, request: &Request<B>) -> Option<Arc<RequestPermit>> {
        self.take(count(request)).map(Arc::new)
    }

    /// Acquires the permits for a request without a body whose head has `bytes` bytes.
    pub(crate) fn begin_plain(self: &Arc<Self>, bytes: usize) -> Option<RequestPermit> {
        self.take(1 + bytes / HEAD_BYTES)
    }
}

/// The permits of a request, held by every part of it that is still alive. Includes the connection's permit, since an
/// upgraded connection outlives HTTP.
pub(crate) struct RequestPermit {
    guest: Arc<ConnectionPermit>,
    count: usize,
    share: OnceLock<Share>,
    active: OnceLock<Active>,
}

impl RequestPermit {
    /// Counts the request as traffic of its Service for as long as it lasts.
    pub(crate) fn keep(&self, active: Active) {
        let _ = self.active.set(active);
    }

    /// Counts the request against a namespace for as long as it lasts. False if the namespace has its share.
    #[must_use]
    pub(crate) fn charge(&self, namespace: &NamespaceShare) -> bool {
        namespace.take(self.count).is_some_and(|share| self.share.set(share).is_ok())
    }

    /// Acquires one more permit for the same request, if the client and the namespace may have it.
    pub(crate) fn another(&self) -> Option<Self> {
        self.guest
            .take(1)
            .filter(|another| self.share.get().is_none_or(|share| another.charge(share.holder())))
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.guest.places.requests.give_back(&self.guest.permit, self.count);
    }
}

fn count<B: Body>(request: &Request<B>) -> usize {
    let fields = request.headers().iter();
    let bytes: usize = fields.map(|(name, value)| name.as_str().len() + value.len() + FIELD_BYTES).sum();
    let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    let is_upload = request.version() == Version::HTTP_2 && !request.body().is_end_stream();
    1 + (bytes + path) / HEAD_BYTES + if is_upload { UPLOAD_PERMITS } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(connections: usize, requests: usize) -> Arc<Permits> {
        Permits::new(Limits { connections, requests })
    }

    fn enter(places: &Arc<Permits>, address: &str) -> Vec<Arc<ConnectionPermit>> {
        std::iter::from_fn(|| places.enter(address.parse().expect("an address"))).collect()
    }

    #[test]
    fn each_client_gets_at_most_half_of_the_free_connection_slots() {
        let places = places(64, 64);
        let greedy = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "2001:db8::1"].map(|at| enter(&places, at));
        assert_eq!(greedy.each_ref().map(Vec::len), [32, 16, 8, 4]);
        assert!(enter(&places, "::ffff:192.0.2.1").is_empty(), "the same as the first");
        assert!(enter(&places, "2001:db8::2").is_empty(), "the same machine as the last");
        assert_eq!(enter(&places, "2001:db8:0:1::1").len(), 2);
        drop(greedy);
        assert_eq!(enter(&places, "192.0.2.9").len(), 32);
    }

    #[test]
    fn requests_are_charged_by_header_size_and_http2_body() {
        let places = places(4, 64);
        let guest = places.enter([192, 0, 2, 1].into()).expect("a place");
        let request = |version, header: usize, body: &str| {
            let request = Request::builder().version(version).header("x", "x".repeat(header));
            request.body(body.to_owned()).expect("a request")
        };
        for (version, header, body, want) in [
            (Version::HTTP_11, 100, "body", 32),
            (Version::HTTP_2, 100, "", 32),
            (Version::HTTP_2, 100, "body", 6),
            (Version::HTTP_11, 60 * 1024, "", 2),
        ] {
            let request = request(version, header, body);
            let begun: Vec<_> = std::iter::from_fn(|| guest.begin(&request)).collect();
            assert_eq!(begun.len(), want, "{version:?} {header} {body}");
        }
    }

    #[test]
    fn request_keeps_its_slot_after_its_connection_is_dropped() {
        let places = places(2, 2);
        let address = IpAddr::from([192, 0, 2, 1]);
        let guest = places.enter(address).expect("a place");
        let place = guest.begin(&Request::new(String::new()));
        drop(guest);
        assert!(places.enter(address).is_none(), "what it was upgraded to is there");
        drop(place);
        assert!(places.enter(address).is_some());
    }

    #[test]
    fn the_clients_of_one_namespace_leave_request_permits_for_another() {
        let places = places(1024, 64);
        let begin = |client: u8, namespace: &str| {
            let request = places.enter([192, 0, 2, client].into())?.begin_plain(0)?;
            request.charge(&places.routed.of(namespace)).then_some(request)
        };
        let held: Vec<_> = (0..100).filter_map(|client| begin(client, "slow")).collect();
        assert_eq!(held.len(), 60);
        assert!(held[0].another().is_none(), "a buffered body counts too");
        assert!(begin(200, "other").is_some());
        drop(held);
        assert!(begin(200, "slow").is_some());
    }
}
