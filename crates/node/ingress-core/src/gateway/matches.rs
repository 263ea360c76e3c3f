//! The matches of HTTPRoutes and GRPCRoutes.

use crate::error::RuleError;
use crate::item::{Kind, non_empty};
use crate::matching::{Conditions, Text, regex};
use crate::routes::Path;
use http::{HeaderName, Method};
use isopod_api::Value;
use isopod_api::view::List;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{GRPCRouteMatch, HTTPRouteMatch, RouteRule, ValueMatch};

/// Maximum number of regular expressions per route. Each costs memory on every server, and time for every request that
/// reaches it.
pub(super) const EXPRESSIONS_MAX: usize = 64;

/// Counts the regular expressions in `matches`.
pub(super) fn expressions(matches: &Value) -> usize {
    match matches {
        Value::Array(all) => all.iter().map(expressions).sum(),
        Value::Object(fields) => {
            let is_one = ValueMatch::of(matches).type_() == "RegularExpression";
            usize::from(is_one) + fields.values().map(expressions).sum::<usize>()
        }
        _ => 0,
    }
}

/// Parses the matches of a rule.
pub(super) fn matches(kind: Kind, rule: &RouteRule) -> Result<Vec<(Path, Conditions)>, RuleError> {
    let one = |wanted: &HTTPRouteMatch| match kind {
        Kind::GrpcRoute => grpc(wanted.json().view()),
        _ => http(wanted),
    };
    match rule.matches().as_slice() {
        [] => Ok(vec![one(Default::default())?]),
        all => all.iter().map(one).collect(),
    }
}

fn headers(wanted: &List<ValueMatch>) -> Result<Vec<(HeaderName, Text)>, RuleError> {
    let mut all: Vec<(HeaderName, Text)> = Vec::new();
    for header in wanted {
        let name = header.name();
        let name: HeaderName = name.parse().map_err(|_| RuleError::HeaderName(name.to_owned()))?;
        // For duplicate names, the first wins.
        if !all.iter().any(|(known, _)| *known == name) {
            all.push((name, Text::new(non_empty(header.type_()), header.value())?));
        }
    }
    Ok(all)
}

fn http(wanted: &HTTPRouteMatch) -> Result<(Path, Conditions), RuleError> {
    let path = wanted.path();
    let value = non_empty(path.value()).unwrap_or("/");
    let path = match non_empty(path.type_()) {
        None | Some("PathPrefix") => Path::Prefix(value.to_owned()),
        Some("Exact") => Path::Exact(value.to_owned()),
        Some("RegularExpression") => Path::Like(regex(value)?),
        Some(other) => return Err(RuleError::PathType(other.to_owned())),
    };
    let method = non_empty(wanted.method()).map(|method| Method::from_bytes(method.as_bytes()));
    let mut query: Vec<(String, Text)> = Vec::new();
    for parameter in wanted.query_params() {
        let name = parameter.name();
        if !query.iter().any(|(known, _)| known == name) {
            let value = parameter.value();
            query.push((name.to_owned(), Text::new(non_empty(parameter.type_()), value)?));
        }
    }
    let method = method.transpose()?;
    Ok((path, Conditions { method, headers: headers(wanted.headers())?, query }))
}

/// A gRPC method is a path: `/package.Service/Method`.
fn grpc(wanted: &GRPCRouteMatch) -> Result<(Path, Conditions), RuleError> {
    let method = wanted.method();
    let (service, name) = (non_empty(method.service()), non_empty(method.method()));
    let path = match (non_empty(method.type_()), service, name) {
        (_, None, None) => Path::Prefix("/".to_owned()),
        (None | Some("Exact"), Some(service), Some(name)) => Path::Exact(format!("/{service}/{name}")),
        (None | Some("Exact"), Some(service), None) => Path::Prefix(format!("/{service}")),
        (None | Some("Exact"), None, Some(name)) => {
            Path::Like(regex(&format!("/[^/]+/{}", regex::escape(name)))?)
        }
        (Some("RegularExpression"), service, name) => {
            let any = "[^/]+";
            Path::Like(regex(&format!("/(?:{})/(?:{})", service.unwrap_or(any), name.unwrap_or(any)))?)
        }
        (Some(other), ..) => return Err(RuleError::MethodType(other.to_owned())),
    };
    Ok((path, Conditions { headers: headers(wanted.headers())?, ..Conditions::default() }))
}
