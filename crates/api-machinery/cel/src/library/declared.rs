//! Function declarations for the type checker.

use std::collections::HashMap;
use std::sync::LazyLock;

use isopod_api::release::Release;

use crate::types::{Opaque, Type};

/// One overload of a function.
#[derive(Debug)]
pub(crate) struct Overload {
    /// Upstream's overload ID, which determines the cost.
    pub(crate) id: Box<str>,
    /// Whether it is called on a value, which is the first argument.
    pub(crate) member: bool,
    /// The argument types. Each [`Type::Variable`] with the same number stands for the same type.
    pub(crate) args: Vec<Type>,
    pub(crate) result: Type,
    /// The number of type variables.
    pub(crate) variables: u32,
    /// The release that introduced it.
    pub(crate) since: Release,
}

/// Overloads by the name of their function, in upstream's order.
pub(crate) static FUNCTIONS: LazyLock<HashMap<Box<str>, Vec<Overload>>> = LazyLock::new(|| {
    let mut functions: HashMap<Box<str>, Vec<Overload>> = HashMap::new();
    let mut declare = |line: &str| {
        let (name, overload) = read(line).unwrap_or_else(|| panic!("a malformed line in the table: {line}"));
        functions.entry(name.into()).or_default().push(overload);
    };
    for line in include_str!("functions.txt").lines().filter(|line| !line.starts_with('#')) {
        match line.strip_prefix("for ").and_then(|line| line.split_once(": ")) {
            None => declare(line),
            Some((values, template)) => {
                let (variable, values) = values.split_once(" in ").unwrap_or_default();
                let place = format!("{{{variable}}}");
                values.split(' ').for_each(|value| declare(&template.replace(&place, value)));
            }
        }
    }
    functions
});

fn read(line: &str) -> Option<(&str, Overload)> {
    let (line, since) = line.rsplit_once(" r=").unwrap_or((line, "0-"));
    let since = Release::from_minor(since.strip_suffix('-')?.parse().ok()?);
    let (name, rest) = line.split_once(' ')?;
    let (id, mut rest) = rest.split_once(' ')?;
    let mut args = Vec::new();
    let mut letters = Vec::new();
    let member = !rest.starts_with('(');
    if member {
        args.push(ty(&mut rest, &mut letters)?);
        rest = rest.strip_prefix('.')?;
    }
    rest = rest.strip_prefix('(')?;
    while !rest.starts_with(')') {
        args.push(ty(&mut rest, &mut letters)?);
        rest = rest.trim_start_matches(", ");
    }
    rest = rest.strip_prefix(") ")?;
    let result = ty(&mut rest, &mut letters).filter(|_| rest.is_empty())?;
    Some((name, Overload { id: id.into(), member, args, result, variables: letters.len() as u32, since }))
}

/// Parses a type from the start of a string.
fn ty<'t>(rest: &mut &'t str, letters: &mut Vec<&'t str>) -> Option<Type> {
    let end = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
    let (name, after) = rest.split_at(end);
    *rest = after;
    let mut inner = Vec::new();
    if matches!(name, "list" | "map" | "optional" | "type") {
        *rest = rest.strip_prefix('(')?;
        while !rest.starts_with(')') {
            inner.push(ty(rest, letters)?);
            *rest = rest.trim_start_matches(", ");
        }
        *rest = rest.strip_prefix(')')?;
    }
    let mut inner = inner.into_iter();
    Some(match name {
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" => Type::Timestamp,
        "duration" => Type::Duration,
        "dyn" => Type::Dyn,
        "list" => Type::list(inner.next()?),
        "map" => Type::map(inner.next()?, inner.next()?),
        "optional" => Type::optional(inner.next()?),
        "type" => Type::TypeOf(inner.next()?.into()),
        "url" => Type::Opaque(Opaque::Url),
        "quantity" => Type::Opaque(Opaque::Quantity),
        "semver" => Type::Opaque(Opaque::Semver),
        "format" => Type::Opaque(Opaque::Format),
        "ip" => Type::Opaque(Opaque::Ip),
        "cidr" => Type::Opaque(Opaque::Cidr),
        "authorizer" => Type::Opaque(Opaque::Authorizer),
        "pathCheck" => Type::Opaque(Opaque::PathCheck),
        "groupCheck" => Type::Opaque(Opaque::GroupCheck),
        "resourceCheck" => Type::Opaque(Opaque::ResourceCheck),
        "decision" => Type::Opaque(Opaque::Decision),
        letter if letter.len() == 1 => {
            let known = letters.iter().position(|known| *known == letter);
            Type::Variable(known.unwrap_or_else(|| {
                letters.push(letter);
                letters.len() - 1
            }) as u32)
        }
        _ => return None,
    })
}
