//! Compile-time validation of literals: times, regular expressions, and heterogeneous lists and maps.
//!
//! Matches the cel-go validators that upstream enables.

use crate::faults::Faults;
use crate::library::{pattern, time};
use crate::syntax::{Expr, Kind, Literal};
use crate::types::Type;

use super::Checked;

pub(super) fn check(checked: &Checked, faults: &mut Faults<'_>) {
    visit(&checked.root, false, checked, faults);
}

/// `formats` says whether the expression is an argument of `format()`, which takes lists of anything.
fn visit(of: &Expr, formats: bool, checked: &Checked, faults: &mut Faults<'_>) {
    let mut formats = formats;
    match &of.kind {
        Kind::Call { name, args, .. } => {
            formats |= &**name == "format";
            if let Some(arg) = args.first()
                && let Kind::Literal(literal) = &arg.kind
                && !is_valid_literal(name, literal)
            {
                faults.add(arg.at, format!("invalid {name} argument"));
            }
        }
        Kind::List(items) if !formats => {
            let items = items.iter().map(|item| (&item.value, item.optional));
            uniform(items, checked, faults);
        }
        Kind::Map(entries) if !formats => {
            uniform(entries.iter().map(|entry| (&entry.key, false)), checked, faults);
            uniform(entries.iter().map(|entry| (&entry.value, entry.optional)), checked, faults);
        }
        _ => {}
    }
    let mark = faults.count();
    of.kind.each(&mut |below| visit(below, formats, checked, faults));
    if let Kind::Reused(_) = of.kind {
        faults.twice_since(mark);
    }
}

fn is_valid_literal(function: &str, literal: &Literal) -> bool {
    match (function, literal) {
        ("duration", Literal::String(text)) => isopod_api::duration::parse_nanos(text).is_ok(),
        ("timestamp", Literal::String(text)) => time::parse_timestamp(text).is_some(),
        ("timestamp", Literal::Int(second)) => time::Time::at(*second, 0, 0).is_some(),
        ("matches", Literal::String(text)) => pattern::is_pattern(text),
        _ => true,
    }
}

/// Reports the first element whose type differs from that of the first one.
fn uniform<'e>(parts: impl Iterator<Item = (&'e Expr, bool)>, checked: &Checked, faults: &mut Faults<'_>) {
    let mut common: Option<Type> = None;
    for (part, optional) in parts {
        let ty = match checked.ty(part) {
            Type::Optional(inner) if optional => (**inner).clone(),
            other => other.clone(),
        };
        match &common {
            None => common = Some(ty),
            Some(common) if *common == ty => {}
            Some(common) => {
                return faults.add(part.at, format!("expected type '{common}' but found '{ty}'"));
            }
        }
    }
}
