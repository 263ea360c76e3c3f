//! Checks literal format strings against their arguments: `'%d'.format(['a'])` always fails.

use crate::faults::Faults;
use crate::library::{FormatError, clause_type_error, clauses};
use crate::syntax::{Expr, Kind, Literal};
use crate::types::Type;

use super::Checked;

/// An error in a format call, and the position of the offending argument if there is one.
struct FormatProblem {
    at: Option<u32>,
    why: String,
}

impl From<FormatError> for FormatProblem {
    fn from(error: FormatError) -> FormatProblem {
        FormatProblem { at: None, why: error.to_string() }
    }
}

pub(super) fn check(checked: &Checked, faults: &mut Faults<'_>) {
    visit(&checked.root, checked, faults);
}

fn visit(of: &Expr, checked: &Checked, faults: &mut Faults<'_>) {
    if let Kind::Call { name, target: Some(target), args } = &of.kind
        && &**name == "format"
        && let Kind::Literal(Literal::String(format)) = &target.kind
        && let [Expr { kind: Kind::List(values), .. }] = &args[..]
    {
        let mut fits = |number: usize, clause: crate::library::Clause, _: &mut String| {
            let value = &values[number].value;
            match unformattable_part(value, clause.verb, checked) {
                None => Ok(()),
                Some(part) => {
                    let why = clause_type_error(clause.verb, &checked.ty(part).bare_name());
                    Err(FormatProblem { at: Some(part.at), why })
                }
            }
        };
        match clauses(format, values.len(), &mut String::new(), &mut fits) {
            Ok(used) if used < values.len() => {
                let count = values.len();
                let message =
                    format!("too many arguments supplied to string.format (expected {used}, got {count})");
                faults.add(of.at, message);
            }
            Ok(_) => {}
            Err(wrong) => faults.add(wrong.at.unwrap_or(of.at), wrong.why),
        }
    }
    let mark = faults.count();
    of.kind.each(&mut |below| visit(below, checked, faults));
    if let Kind::Reused(_) = of.kind {
        faults.twice_since(mark);
    }
}

/// The part of a value that a clause cannot format.
fn unformattable_part<'e>(value: &'e Expr, verb: char, checked: &Checked) -> Option<&'e Expr> {
    let ty = checked.ty(value);
    let fits = match (verb, ty) {
        (_, Type::Dyn) => true,
        ('s', ty) => !matches!(ty, Type::Optional(_) | Type::Object(..) | Type::Opaque(_)),
        (_, Type::Int | Type::Uint) => !matches!(verb, 'f' | 'e'),
        ('f' | 'e', ty) => matches!(ty, Type::Double | Type::String),
        ('b', ty) => *ty == Type::Bool,
        ('x' | 'X', ty) => matches!(ty, Type::String | Type::Bytes),
        _ => false,
    };
    if !fits {
        return Some(value);
    }
    let mut found = None;
    if verb == 's' && matches!(value.kind, Kind::List(_) | Kind::Map(_)) {
        value.kind.each(&mut |part| found = found.or_else(|| unformattable_part(part, verb, checked)));
    }
    found
}
