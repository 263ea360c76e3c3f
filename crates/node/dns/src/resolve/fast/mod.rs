//! The fast path for UDP: answers the usual address queries from the zone or the cache, without a message model.
//!
//! It allocates nothing unless there are hosts or rewrites. It either declines a request, and then has counted nothing,
//! or writes the bytes that the general path would.

use super::{Resolver, turn};
use crate::cache::{CacheKey, Dnssec};
use crate::wire::AddressQuery;
use crate::zone::AddressLookup;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The fast path of one socket, with the buffers that it reuses.
pub(crate) struct FastPath {
    resolver: Arc<Resolver>,
    key: CacheKey,
    ips: Vec<IpAddr>,
}

impl FastPath {
    pub(crate) fn new(resolver: Arc<Resolver>) -> Self {
        Self { resolver, key: (String::new(), RecordType::A, Dnssec::default()), ips: Vec::new() }
    }

    /// Writes the response, and returns the query's type and the response code. After `None`, `out` is empty.
    pub(crate) fn answer(&mut self, request: &[u8], out: &mut Vec<u8>) -> Option<(RecordType, ResponseCode)> {
        let answered = self.write(request, out);
        if answered.is_none() {
            out.clear();
        }
        answered
    }

    fn write(&mut self, request: &[u8], out: &mut Vec<u8>) -> Option<(RecordType, ResponseCode)> {
        let Resolver { zone, forwarder, rules, lookups } = &*self.resolver;
        let query = AddressQuery::parse(request, &mut self.key)?;
        let (name, wanted, _) = query.key;
        if rules.read().overrides(name) {
            return None;
        }
        let rotation = turn(lookups.load(Ordering::Relaxed));
        let code = match zone.addresses(name, *wanted, rotation, &mut self.ips)? {
            AddressLookup::NotOurs => forwarder.write_cached(&query, rotation, out)?,
            AddressLookup::Addresses => {
                query.write_addresses(&self.ips, zone.ttl(), out)?;
                ResponseCode::NoError
            }
            AddressLookup::Denial { code, zone_at, serial } => {
                query.write_denial(code, zone_at, serial, zone.ttl(), out)?;
                code
            }
        };
        lookups.fetch_add(1, Ordering::Relaxed);
        Some((*wanted, code))
    }
}

#[cfg(test)]
mod tests;
