//! The authorizer library: `authorizer.group('').resource('pods').check('get').allowed()`.
//!
//! No authorizer is called here: the caller of the evaluation supplies the decisions.

use std::sync::Arc;

use isopod_api::names;

use crate::authorization::{Check, CheckTarget, Decision};
use crate::value::{Fault, Outcome, Value};
use crate::work::Work;

use super::Native;
use super::opaque::{LibraryData, LibraryValue};
use super::standard::text;

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "path" => path,
        "group" => |_, args| {
            let group = text(&args[1])?.to_owned();
            let none = String::new;
            let what = CheckTarget::Resource {
                group,
                resource: none(),
                subresource: none(),
                namespace: none(),
                name: none(),
                field_selector: none(),
                label_selector: none(),
            };
            Ok(Value::LibraryValue(LibraryValue(LibraryData::Group(new_check(&args[0], what)?.into()))))
        },
        "serviceAccount" => service_account,
        "resource" => |_, args| {
            let Value::LibraryValue(LibraryValue(LibraryData::Group(check))) = &args[0] else {
                return Err(Fault::overload());
            };
            if text(&args[1])?.trim().is_empty() {
                return Err(Fault::new("resource must not be empty"));
            }
            with(check, text(&args[1])?, |what| match what {
                CheckTarget::Resource { resource, .. } => Some(resource),
                CheckTarget::Path(_) => None,
            })
        },
        "subresource" => |_, args| {
            narrowed(args, |what| match what {
                CheckTarget::Resource { subresource, .. } => Some(subresource),
                CheckTarget::Path(_) => None,
            })
        },
        "namespace" => |_, args| {
            narrowed(args, |what| match what {
                CheckTarget::Resource { namespace, .. } => Some(namespace),
                CheckTarget::Path(_) => None,
            })
        },
        "name" => |_, args| {
            narrowed(args, |what| match what {
                CheckTarget::Resource { name, .. } => Some(name),
                CheckTarget::Path(_) => None,
            })
        },
        "fieldSelector" => |_, args| {
            narrowed(args, |what| match what {
                CheckTarget::Resource { field_selector, .. } => Some(field_selector),
                CheckTarget::Path(_) => None,
            })
        },
        "labelSelector" => |_, args| {
            narrowed(args, |what| match what {
                CheckTarget::Resource { label_selector, .. } => Some(label_selector),
                CheckTarget::Path(_) => None,
            })
        },
        "errored" => |_, args| Ok(Value::Bool(decision(args)?.error.is_some())),
        "error" => |_, args| Ok(Value::text(decision(args)?.error.clone().unwrap_or_default())),
        "allowed" => |_, args| Ok(Value::Bool(decision(args)?.allowed)),
        "reason" => |_, args| Ok(Value::text(decision(args)?.reason.as_str())),
        _ => return None,
    })
}

fn new_check(authorizer: &Value<'_>, what: CheckTarget) -> Result<Check, Fault> {
    match authorizer {
        Value::LibraryValue(LibraryValue(LibraryData::Authorizer(account))) => {
            Ok(Check { service_account: account.as_deref().cloned(), what, verb: String::new() })
        }
        _ => Err(Fault::overload()),
    }
}

fn path<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let path = text(&args[1])?;
    if path.trim().is_empty() {
        return Err(Fault::new("path must not be empty"));
    }
    Ok(Value::LibraryValue(LibraryValue(LibraryData::Path(
        new_check(&args[0], CheckTarget::Path(path.to_owned()))?.into(),
    ))))
}

fn service_account<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let Value::LibraryValue(LibraryValue(LibraryData::Authorizer(_))) = &args[0] else {
        return Err(Fault::overload());
    };
    let (namespace, name) = (text(&args[1])?, text(&args[2])?);
    if !names::is_dns1123_subdomain(name).is_empty() {
        return Err(Fault::new("Invalid service account name"));
    }
    if !names::is_dns1123_label(namespace).is_empty() {
        return Err(Fault::new("Invalid service account namespace"));
    }
    let account = (namespace.to_owned(), name.to_owned());
    Ok(Value::LibraryValue(LibraryValue(LibraryData::Authorizer(Some(account.into())))))
}

/// A copy of the check with one more attribute set.
fn with<'v>(check: &Check, word: &str, place: fn(&mut CheckTarget) -> Option<&mut String>) -> Outcome<'v> {
    let mut check = check.clone();
    *place(&mut check.what).ok_or_else(Fault::overload)? = word.to_owned();
    Ok(Value::LibraryValue(LibraryValue(LibraryData::Resource(check.into()))))
}

fn narrowed<'v>(args: &[Value<'v>], place: fn(&mut CheckTarget) -> Option<&mut String>) -> Outcome<'v> {
    match &args[0] {
        Value::LibraryValue(LibraryValue(LibraryData::Resource(check))) => {
            with(check, text(&args[1])?, place)
        }
        _ => Err(Fault::overload()),
    }
}

/// The complete check, for `check()`.
pub(crate) fn complete_check(of: &Value<'_>, verb: &Value<'_>) -> Result<Check, Fault> {
    match of {
        Value::LibraryValue(LibraryValue(LibraryData::Path(check) | LibraryData::Resource(check))) => {
            Ok(Check { verb: text(verb)?.to_owned(), ..Check::clone(check) })
        }
        _ => Err(Fault::overload()),
    }
}

pub(crate) fn decision_value<'v>(decision: Decision) -> Value<'v> {
    Value::LibraryValue(LibraryValue(LibraryData::Decision(decision.into())))
}

fn decision<'a>(args: &'a [Value<'_>]) -> Result<&'a Arc<Decision>, Fault> {
    match &args[0] {
        Value::LibraryValue(LibraryValue(LibraryData::Decision(decision))) => Ok(decision),
        _ => Err(Fault::overload()),
    }
}
