//! Certificate policies (RFC 5280, section 6.1, and RFC 9618).
//!
//! Any policy is acceptable, so they matter only if a CA in the chain requires an explicit one. Of the policy graph,
//! only the policies that its deepest level expects are then needed.

use std::collections::BTreeSet;

use super::Certificate;
use crate::der::{INTEGER, Reader, SEQUENCE};

const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The four extensions about policies. Each number counts the further certificates after which its rule applies.
#[derive(Default)]
pub(super) struct Policies<'a> {
    asserted: BTreeSet<&'a [u8]>,
    /// From the issuer's policy to the subject's.
    mappings: Vec<(&'a [u8], &'a [u8])>,
    require_explicit: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

impl<'a> Policies<'a> {
    pub(super) fn read_policies(&mut self, mut value: Reader<'a>) -> Option<()> {
        let mut list = value.nested(SEQUENCE)?;
        while !list.is_empty() {
            self.asserted.insert(list.nested(SEQUENCE)?.oid()?).then_some(())?;
        }
        Some(())
    }

    pub(super) fn read_mappings(&mut self, mut value: Reader<'a>) -> Option<()> {
        let mut list = value.nested(SEQUENCE)?;
        while !list.is_empty() {
            let mut pair = list.nested(SEQUENCE)?;
            self.mappings.push((pair.oid()?, pair.oid()?));
        }
        Some(())
    }

    pub(super) fn read_constraints(&mut self, mut value: Reader<'a>) -> Option<()> {
        let mut fields = value.nested(SEQUENCE)?;
        for (tag, count) in [(0x80, &mut self.require_explicit), (0x81, &mut self.inhibit_mapping)] {
            if fields.has(tag) {
                *count = usize::try_from(fields.small(tag)?).ok();
            }
        }
        Some(())
    }

    pub(super) fn read_inhibit_any(&mut self, mut value: Reader<'a>) -> Option<()> {
        self.inhibit_any = usize::try_from(value.small(INTEGER)?).ok();
        Some(())
    }
}

/// Checks a chain, leaf first. The root's own policies do not count.
pub(super) fn are_valid(chain: &[&Certificate<'_>]) -> bool {
    let [mut explicit, mut mapping, mut any] = [chain.len(); 3];
    let mut expected: BTreeSet<&[u8]> = BTreeSet::from([ANY_POLICY]);
    for (depth, certificate) in chain.iter().enumerate().rev().skip(1) {
        let own = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer.der == certificate.subject.der;
        let is_expected = |policy: &[u8]| expected.contains(policy) || expected.contains(ANY_POLICY);
        let mut valid: BTreeSet<&[u8]> = own
            .asserted
            .iter()
            .copied()
            .filter(|policy| *policy != ANY_POLICY && is_expected(policy))
            .collect();
        if own.asserted.contains(ANY_POLICY) && (any > 0 || (depth > 0 && is_self_issued)) {
            valid.extend(expected.iter().copied());
        }
        if depth == 0 {
            return !valid.is_empty() || (explicit > 1 && own.require_explicit != Some(0));
        }
        expected = valid.clone();
        for (from, _) in &own.mappings {
            expected.remove(from);
        }
        for (from, to) in own.mappings.iter().copied().filter(|_| mapping > 0) {
            if from == ANY_POLICY || to == ANY_POLICY {
                return false;
            }
            if valid.contains(from) || valid.contains(ANY_POLICY) {
                expected.insert(to);
            }
        }
        let limits = [own.require_explicit, own.inhibit_mapping, own.inhibit_any];
        for (count, limit) in [&mut explicit, &mut mapping, &mut any].into_iter().zip(limits) {
            *count = count.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX));
        }
    }
    true
}
