//! The extensions of a certificate (RFC 5280, section 4.2). Those that Go understands must be well formed, and any other
//! that is critical makes the certificate unusable.

use std::collections::BTreeSet;

use super::constraints::NameConstraints;
use super::names::URI;
use super::policies::Policies;
use super::{AlternativeNames, X509Error};
use crate::der::{BIT_STRING, INTEGER, OCTET_STRING, Reader, SEQUENCE};

const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
/// The bit of keyCertSign in the first byte of a key usage.
const CERTIFICATE_SIGNING: u8 = 0x04;

#[derive(Default)]
pub(super) struct Extensions<'a> {
    /// `None` without basic constraints.
    pub(super) is_ca: Option<bool>,
    pub(super) path_length_max: Option<usize>,
    /// Whether it has key usages, and signing certificates is not one.
    pub(super) forbids_signing: bool,
    /// The extended key usages; empty for any.
    pub(super) purposes: Vec<&'a [u8]>,
    pub(super) names: AlternativeNames<'a>,
    pub(super) name_constraints: Option<NameConstraints<'a>>,
    pub(super) policies: Policies<'a>,
    pub(super) key_id: &'a [u8],
    pub(super) issuer_key_id: &'a [u8],
    pub(super) has_unhandled_critical: bool,
}

impl<'a> Extensions<'a> {
    pub(super) fn parse(mut list: Reader<'a>) -> Result<Self, X509Error> {
        let (mut all, mut seen) = (Self::default(), BTreeSet::new());
        while !list.is_empty() {
            let mut fields = list.nested(SEQUENCE).ok_or(X509Error::Malformed("extension"))?;
            let (Some(oid), Some(is_critical), Some(value)) =
                (fields.oid(), fields.flag(), fields.nested(OCTET_STRING))
            else {
                return Err(X509Error::Malformed("extension"));
            };
            if !seen.insert(oid) {
                return Err(X509Error::Malformed("extensions: one occurs twice"));
            }
            let is_handled = all.read(oid, is_critical, value)?;
            all.has_unhandled_critical |= is_critical && !is_handled;
        }
        Ok(all)
    }

    /// Returns whether the extension was understood.
    fn read(&mut self, oid: &[u8], is_critical: bool, value: Reader<'a>) -> Result<bool, X509Error> {
        // Key identifiers and the authority information access must not be critical.
        let informative = |read: Option<()>| read.filter(|_| !is_critical);
        let mut is_handled = true;
        let (what, read) = match *oid {
            [0x55, 0x1d, 14] => ("subject key identifier", informative(self.read_key_id(value))),
            [0x55, 0x1d, 15] => ("key usage", self.read_key_usage(value)),
            [0x55, 0x1d, 17] => {
                let read = AlternativeNames::parse(value).map(|names| self.names = names);
                is_handled = !self.names.is_empty();
                ("subject alternative names", read)
            }
            [0x55, 0x1d, 19] => ("basic constraints", self.read_basic_constraints(value)),
            [0x55, 0x1d, 30] => {
                self.name_constraints = NameConstraints::parse(value);
                is_handled = self.name_constraints.as_ref().is_some_and(|all| !all.has_unknown_types);
                ("name constraints", self.name_constraints.is_some().then_some(()))
            }
            [0x55, 0x1d, 31] => ("CRL distribution points", check_distribution_points(value)),
            [0x55, 0x1d, 32] => ("certificate policies", self.policies.read_policies(value)),
            [0x55, 0x1d, 33] => ("policy mappings", self.policies.read_mappings(value)),
            [0x55, 0x1d, 35] => ("authority key identifier", informative(self.read_issuer_key_id(value))),
            [0x55, 0x1d, 36] => ("policy constraints", self.policies.read_constraints(value)),
            [0x55, 0x1d, 37] => ("extended key usages", self.read_purposes(value)),
            [0x55, 0x1d, 54] => ("inhibit any policy", self.policies.read_inhibit_any(value)),
            _ if oid == AUTHORITY_INFO_ACCESS => ("authority info access", informative(check_access(value))),
            _ => return Ok(false),
        };
        read.map(|()| is_handled).ok_or(X509Error::Malformed(what))
    }

    fn read_key_id(&mut self, mut value: Reader<'a>) -> Option<()> {
        self.key_id = value.content(OCTET_STRING)?;
        Some(())
    }

    fn read_issuer_key_id(&mut self, mut value: Reader<'a>) -> Option<()> {
        self.issuer_key_id = value.nested(SEQUENCE)?.optional(0x80)?.0;
        Some(())
    }

    fn read_key_usage(&mut self, mut value: Reader<'a>) -> Option<()> {
        let (&unused, bits) = value.content(BIT_STRING)?.split_first()?;
        if unused > 7 || bits.last().map_or(unused, |last| *last & ((1 << unused) - 1)) != 0 {
            return None;
        }
        // There are nine usages.
        let (first, ninth) =
            (bits.first().copied().unwrap_or(0), bits.get(1).is_some_and(|byte| *byte >= 0x80));
        self.forbids_signing = (first != 0 || ninth) && first & CERTIFICATE_SIGNING == 0;
        Some(())
    }

    fn read_basic_constraints(&mut self, mut value: Reader<'a>) -> Option<()> {
        let mut fields = value.nested(SEQUENCE)?;
        self.is_ca = Some(fields.flag()?);
        if fields.has(INTEGER) {
            self.path_length_max = Some(usize::try_from(fields.small(INTEGER)?).ok()?);
        }
        Some(())
    }

    fn read_purposes(&mut self, mut value: Reader<'a>) -> Option<()> {
        let mut list = value.nested(SEQUENCE)?;
        while !list.is_empty() {
            self.purposes.push(list.oid()?);
        }
        Some(())
    }
}

/// Revocation lists are not fetched, as in Go.
fn check_distribution_points(mut value: Reader<'_>) -> Option<()> {
    let mut points = value.nested(SEQUENCE)?;
    while !points.is_empty() {
        let mut point = points.nested(SEQUENCE)?;
        if point.has(0xa0) {
            check_uris(point.nested(0xa0)?.nested(0xa0)?)?;
        }
    }
    Some(())
}

fn check_access(mut value: Reader<'_>) -> Option<()> {
    let mut descriptions = value.nested(SEQUENCE)?;
    while !descriptions.is_empty() {
        let mut description = descriptions.nested(SEQUENCE)?;
        description.oid()?;
        check_uris(description)?;
    }
    Some(())
}

fn check_uris(mut names: Reader<'_>) -> Option<()> {
    while names.has(URI) {
        names.content(URI)?;
    }
    Some(())
}
