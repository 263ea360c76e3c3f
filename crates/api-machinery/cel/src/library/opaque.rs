//! Opaque values that only library functions can inspect.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::quantity::Quantity;

use crate::authorization::{Check, CheckTarget, Decision};
use crate::types::Opaque;

use super::semver::{Semver, SemverError};
use super::url::Url;

/// An opaque value of a library type, such as a URL or a quantity.
#[derive(Clone, Debug)]
pub struct LibraryValue(pub(crate) LibraryData);

#[derive(Clone, Debug)]
pub(crate) enum LibraryData {
    Url(Arc<Url>),
    Quantity(Arc<Quantity>),
    Semver(Arc<Semver>),
    Format(&'static NamedFormat),
    Ip(IpAddr),
    Cidr(IpAddr, u8),
    /// The service account to check instead of the requesting user.
    Authorizer(Option<Arc<(String, String)>>),
    /// A partially built authorization check, without its verb.
    Path(Arc<Check>),
    Group(Arc<Check>),
    Resource(Arc<Check>),
    Decision(Arc<Decision>),
}

/// A named string format.
#[derive(Debug)]
pub(crate) struct NamedFormat {
    pub(crate) name: &'static str,
    /// Returns the validation errors of a string.
    pub(super) check: fn(&str) -> Vec<String>,
    /// The length of an equivalent regular expression, which determines the cost.
    pub(crate) pattern: u64,
}

impl LibraryValue {
    pub(crate) fn quantity(quantity: Quantity) -> LibraryValue {
        LibraryValue(LibraryData::Quantity(quantity.into()))
    }

    pub(crate) fn version(text: &str) -> Result<LibraryValue, SemverError> {
        super::semver::parse(text).map(|version| LibraryValue(LibraryData::Semver(version.into())))
    }

    pub(crate) fn authorizer() -> LibraryValue {
        LibraryValue(LibraryData::Authorizer(None))
    }

    pub(crate) fn resource_check(resource: CheckTarget) -> LibraryValue {
        LibraryValue(LibraryData::Resource(Arc::new(Check {
            service_account: None,
            what: resource,
            verb: String::new(),
        })))
    }

    pub(crate) fn opaque(&self) -> Opaque {
        match self.0 {
            LibraryData::Url(_) => Opaque::Url,
            LibraryData::Quantity(_) => Opaque::Quantity,
            LibraryData::Semver(_) => Opaque::Semver,
            LibraryData::Format(_) => Opaque::Format,
            LibraryData::Ip(_) => Opaque::Ip,
            LibraryData::Cidr(..) => Opaque::Cidr,
            LibraryData::Authorizer(_) => Opaque::Authorizer,
            LibraryData::Path(_) => Opaque::PathCheck,
            LibraryData::Group(_) => Opaque::GroupCheck,
            LibraryData::Resource(_) => Opaque::ResourceCheck,
            LibraryData::Decision(_) => Opaque::Decision,
        }
    }

    /// The result of `string()`, if the type supports it.
    pub(crate) fn text(&self) -> Option<String> {
        match &self.0 {
            LibraryData::Url(url) => Some(url.written.to_string()),
            LibraryData::Quantity(quantity) => Some(quantity.to_string()),
            LibraryData::Semver(semver) => Some(semver.to_string()),
            LibraryData::Ip(ip) => Some(ip.to_string()),
            LibraryData::Cidr(ip, bits) => Some(format!("{ip}/{bits}")),
            _ => None,
        }
    }

    /// The size of its unshared strings, in bytes.
    pub(crate) fn own_bytes(&self) -> u64 {
        match &self.0 {
            // The original string, and its components.
            LibraryData::Url(url) if Arc::strong_count(url) == 1 => url.written.len() as u64 * 2,
            LibraryData::Path(check) | LibraryData::Group(check) | LibraryData::Resource(check)
                if Arc::strong_count(check) == 1 =>
            {
                check.length()
            }
            _ => 0,
        }
    }

    /// The size of an IP address or a CIDR prefix in bytes, which determines the cost.
    pub(crate) fn size(&self) -> u64 {
        match self.0 {
            LibraryData::Ip(ip) => {
                if ip.is_ipv4() {
                    4
                } else {
                    16
                }
            }
            LibraryData::Cidr(_, bits) => u64::from(bits.div_ceil(8)),
            _ => 1,
        }
    }
}

impl PartialEq for LibraryValue {
    fn eq(&self, other: &LibraryValue) -> bool {
        match (&self.0, &other.0) {
            (LibraryData::Url(one), LibraryData::Url(other)) => one.written == other.written,
            (LibraryData::Quantity(one), LibraryData::Quantity(other)) => one == other,
            (LibraryData::Semver(one), LibraryData::Semver(other)) => one.compare(other).is_eq(),
            (LibraryData::Format(one), LibraryData::Format(other)) => one.name == other.name,
            (LibraryData::Ip(one), LibraryData::Ip(other)) => one == other,
            (LibraryData::Cidr(one, bits), LibraryData::Cidr(other, others)) => {
                (one, bits) == (other, others)
            }
            (LibraryData::Authorizer(one), LibraryData::Authorizer(other)) => one == other,
            (LibraryData::Path(one), LibraryData::Path(other))
            | (LibraryData::Group(one), LibraryData::Group(other))
            | (LibraryData::Resource(one), LibraryData::Resource(other)) => one == other,
            (LibraryData::Decision(one), LibraryData::Decision(other)) => one == other,
            _ => false,
        }
    }
}
