//! Estimated cost and result size of library calls.
//!
//! Matches upstream's `pkg/cel/library/cost.go`, and cel-go's `ext/lists.go` and `ext/sets.go`.

use std::rc::Rc;

use crate::charge::{CHECK, LIST, PATTERN, REQUIREMENT, REQUIREMENTS, TRAVERSAL};
use crate::syntax::{Expr, Kind, Literal};
use crate::types::{Opaque, Type};

use super::{CostRange, Estimate, Estimator, ONE, Part, PathSegment};

/// Maximum length of the regular expression of a named format.
const FORMAT_PATTERN: f64 = 128.0;
/// Maximum length of a format's name.
const FORMAT_NAME: u64 = 64;

/// The value of an argument that is an integer literal.
fn number(part: &Part<'_>) -> Option<u64> {
    match part.expr.map(|expr| &expr.kind) {
        Some(Kind::Literal(Literal::Int(number))) => Some(u64::try_from(*number).unwrap_or(0)),
        _ => None,
    }
}

/// The estimate of a call that creates a list.
fn listed(factor: f64, size: CostRange) -> Estimate {
    Estimate { cost: size.each(factor).plus(ONE).plus(CostRange::exactly(LIST)), size: Some(size) }
}

fn plain(cost: CostRange) -> Option<Estimate> {
    Some(Estimate { cost, size: None })
}

impl<'e> Estimator<'e> {
    pub(super) fn function(
        &mut self,
        of: &'e Expr,
        name: &str,
        id: &str,
        target: Option<&Part<'e>>,
        args: &[Part<'e>],
        costs: &[CostRange],
    ) -> Estimate {
        let estimate = self.listing(name, id, target, args).or_else(|| self.library(name, id, target, args));
        match estimate {
            Some(Estimate { cost, size }) => {
                Estimate { cost: costs.iter().fold(cost, |sum, cost| sum.plus(*cost)), size }
            }
            None => self.builtin(of, id, target, args, costs),
        }
    }

    fn known(&self, part: &Part<'e>) -> CostRange {
        part.size.or_else(|| self.declared(&part.path)).unwrap_or(CostRange::UNKNOWN)
    }

    /// Functions on lists and sets.
    fn listing(
        &self,
        name: &str,
        id: &str,
        target: Option<&Part<'e>>,
        args: &[Part<'e>],
    ) -> Option<Estimate> {
        let square = |part: &Part<'e>, item: &str| {
            let size = self.known(part);
            listed(if matches!(item, "string" | "bytes") { 2.0 + TRAVERSAL } else { 2.0 }, size.times(size))
        };
        let item = || id.trim_start_matches("list_").split('_').next().unwrap_or_default();
        Some(match (id, target, args) {
            ("list_slice", Some(target), [start, end]) => {
                let end = number(end).unwrap_or_else(|| self.known(target).max);
                listed(1.0, CostRange::exactly(end.wrapping_sub(number(start).unwrap_or(0))))
            }
            ("lists_range", None, [end]) => listed(1.0, CostRange::exactly(number(end).unwrap_or(u64::MAX))),
            ("list_reverse", Some(target), []) => listed(1.0, self.known(target)),
            ("list_flatten" | "list_flatten_int", Some(target), _) => {
                let depth = args.first().map_or(1, |depth| number(depth).unwrap_or(u64::MAX));
                listed(depth as f64, self.known(target))
            }
            ("list_distinct", Some(target), []) => square(target, ""),
            (_, Some(target), []) if name == "sort" => square(target, item()),
            (_, Some(_), [keys]) if name == "@sortByAssociatedKeys" => square(keys, item()),
            ("list_sets_contains_list" | "list_sets_intersects_list", _, [one, other]) => {
                return plain(self.known(one).times(self.known(other)).each(1.0).plus(ONE));
            }
            ("list_sets_equivalent_list", _, [one, other]) => {
                return plain(self.known(one).times(self.known(other)).each(2.0).plus(ONE));
            }
            _ => return None,
        })
    }

    fn library(
        &self,
        name: &str,
        id: &str,
        target: Option<&Part<'e>>,
        args: &[Part<'e>],
    ) -> Option<Estimate> {
        let walk = |part: &Part<'e>, times: f64| self.known(part).each(times * TRAVERSAL);
        match (name, target, args) {
            ("check", ..) => plain(CostRange::exactly(CHECK)),
            ("fieldSelector" | "labelSelector", _, [selector]) => {
                let length = self.known(selector);
                let requirements = length.each(REQUIREMENTS).each(REQUIREMENT);
                plain(CostRange::exactly(LIST).plus(length.each(TRAVERSAL)).plus(requirements))
            }
            // A value of unknown type may be a list.
            ("includes", Some(target), _) if !matches!(target.ty, Type::List(_)) => {
                plain(self.known(target).times(ONE))
            }
            (
                "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" | "includes",
                Some(target),
                _,
            ) => {
                let Type::List(item) = target.ty else { return plain(walk(target, 1.0)) };
                let mut each = ONE;
                if matches!(**item, Type::String | Type::Bytes) {
                    each = each.plus(self.item_size(target).each(TRAVERSAL));
                }
                plain(self.known(target).times(each))
            }
            ("url" | "jsonpatch.escapeKey", _, [part])
            | ("lowerAscii" | "upperAscii" | "substring" | "trim", Some(part), _) => {
                Some(Estimate { cost: walk(part, 1.0), size: Some(self.known(part)) })
            }
            ("replace", Some(target), [old, new, ..]) => {
                let size = replaced(self.known(target), self.known(old), self.known(new));
                Some(Estimate { cost: walk(target, 2.0), size: Some(size) })
            }
            ("split", Some(target), _) => {
                let max = args.get(1).and_then(|most| match most.expr.map(|expr| &expr.kind) {
                    Some(Kind::Literal(Literal::Int(most))) => Some(*most as u64),
                    _ => None,
                });
                let max = max.unwrap_or_else(|| self.known(target).max);
                Some(Estimate { cost: walk(target, 2.0), size: Some(CostRange { min: 0, max }) })
            }
            ("join", Some(target), _) => {
                let count = self.known(target);
                let mut size = CostRange::exactly(0);
                if let Type::List(_) = target.ty {
                    size = count.times(self.item_size(target));
                }
                if let Some(separator) = args.first() {
                    let between =
                        CostRange { min: count.min.saturating_sub(1), max: count.max.saturating_sub(1) };
                    size = size.plus(self.known(separator).times(between));
                }
                Some(Estimate { cost: size.each(TRAVERSAL), size: Some(size) })
            }
            ("find" | "findAll", Some(target), [pattern, ..]) => {
                let text = self.known(target);
                let cost = text.plus(ONE).each(TRAVERSAL).times(self.known(pattern).each(PATTERN));
                Some(Estimate { cost, size: Some(CostRange { min: 0, max: text.max }) })
            }
            ("ip", ..) if id == "cidr_ip" => plain(ONE),
            (
                "cidr" | "isIP" | "isCIDR" | "ip" | "quantity" | "isQuantity" | "semver" | "isSemver",
                _,
                [part, ..],
            ) => plain(walk(part, 1.0)),
            ("ip.isCanonical", _, [part]) => plain(walk(part, 2.0)),
            ("containsIP" | "containsCIDR", _, [part]) => {
                // Addresses have 4 or 16 bytes.
                let bytes = CostRange { min: 4, max: 16 };
                let mut cost = bytes.plus(bytes).each(TRAVERSAL);
                if name == "containsCIDR" {
                    cost = cost.plus(bytes.each(TRAVERSAL)).plus(ONE);
                }
                if matches!(id, "cidr_contains_ip_string" | "cidr_contains_cidr_string") {
                    cost = cost.plus(walk(part, 1.0));
                }
                plain(cost)
            }
            ("validate", _, [part, ..]) => plain(walk(part, 1.0).each(FORMAT_PATTERN * PATTERN)),
            ("_==_", _, [one, other]) if one.ty == other.ty => match one.ty {
                Type::Opaque(Opaque::Format) => plain(CostRange { min: 1, max: FORMAT_NAME }.each(TRAVERSAL)),
                Type::Opaque(Opaque::Url) => {
                    let max = other.size.map_or(1, |size| size.max);
                    plain(CostRange { min: 1, max }.each(TRAVERSAL))
                }
                Type::Opaque(_) => plain(ONE),
                _ => None,
            },
            _ => None,
        }
    }

    /// The size of a list's items, as far as the schema bounds it.
    fn item_size(&self, list: &Part<'e>) -> CostRange {
        let path = list.path.clone().map(|above| Rc::new(PathSegment { name: "@items", above: Some(above) }));
        self.declared(&path).unwrap_or(CostRange::UNKNOWN)
    }
}

/// The size of a string after replacements.
fn replaced(whole: CostRange, old: CostRange, new: CostRange) -> CostRange {
    let count = |whole: u64, old: u64| (whole as f64 / old as f64).ceil() as u64;
    let (most, longest) = match old.min {
        0 => (whole.max.saturating_add(1), whole.max),
        least if new.max <= least => (0, whole.max),
        least => (count(whole.max, least), 0),
    };
    let (fewest, shortest) = match old.max {
        0 => (whole.min.saturating_add(1), whole.min),
        most if most <= new.min => (0, whole.min),
        most => (count(whole.min, most), 0),
    };
    CostRange { min: fewest, max: most }.times(new).plus(CostRange { min: shortest, max: longest })
}
