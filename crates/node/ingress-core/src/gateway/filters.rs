//! The filters of rules and of their backends.

use crate::error::RuleError;
use crate::item::{list, port, text};
use crate::rule::{Action, HeaderEdits, NewPath, Redirect, Rule};
use http::{HeaderName, HeaderValue};
use serde_json::Value;

/// Reads `requestHeaderModifier` or `responseHeaderModifier`.
fn edits(filter: &Value) -> Result<HeaderEdits, RuleError> {
    let name = |text: &str| text.parse::<HeaderName>().map_err(|_| RuleError::HeaderName(text.to_owned()));
    let pairs = |field| {
        let pair = |header: &Value| {
            let value = header["value"].as_str().unwrap_or_default();
            let value = HeaderValue::from_str(value).map_err(|_| RuleError::HeaderValue(value.to_owned()))?;
            Ok((name(text(header, "name").unwrap_or_default())?, value))
        };
        list(filter, field).iter().map(pair).collect::<Result<Vec<_>, RuleError>>()
    };
    let remove = list(filter, "remove").iter().filter_map(Value::as_str).map(name);
    Ok(HeaderEdits { set: pairs("set")?, add: pairs("add")?, remove: remove.collect::<Result<_, _>>()? })
}

fn path(filter: &Value) -> Option<NewPath> {
    let path = filter.get("path")?;
    let value = |field: &str| path[field].as_str().unwrap_or_default().to_owned();
    match text(path, "type")? {
        "ReplaceFullPath" => Some(NewPath::Full(value("replaceFullPath"))),
        _ => Some(NewPath::Prefix(value("replacePrefixMatch"))),
    }
}

/// Applies the filters to `rule`.
pub(super) fn apply(filters: &[Value], rule: &mut Rule) -> Result<(), RuleError> {
    for filter in filters {
        match text(filter, "type").unwrap_or_default() {
            "RequestHeaderModifier" => rule.request = edits(&filter["requestHeaderModifier"])?,
            "ResponseHeaderModifier" => rule.response = edits(&filter["responseHeaderModifier"])?,
            "URLRewrite" => {
                let rewrite = &filter["urlRewrite"];
                rule.host = text(rewrite, "hostname").and_then(|host| HeaderValue::from_str(host).ok());
                rule.path = path(rewrite);
            }
            "RequestRedirect" => {
                let redirect = &filter["requestRedirect"];
                let status = redirect["statusCode"].as_u64().and_then(|status| u16::try_from(status).ok());
                rule.action = Action::Redirect(Redirect {
                    scheme: text(redirect, "scheme").map(str::to_ascii_lowercase),
                    host: text(redirect, "hostname").map(str::to_owned),
                    port: port(&redirect["port"]),
                    path: path(redirect),
                    status: status.unwrap_or(302),
                });
            }
            other => return Err(RuleError::Filter(other.to_owned())),
        }
    }
    Ok(())
}

/// Whether a rule or one of its backends has a filter that may restrict access: `ExternalAuth`, `ExtensionRef`, or one
/// that is not known here.
pub(super) fn may_restrict(rule: &Value) -> bool {
    const HARMLESS: [&str; 6] = [
        "RequestHeaderModifier",
        "ResponseHeaderModifier",
        "URLRewrite",
        "RequestRedirect",
        "RequestMirror",
        "CORS",
    ];
    let holders = std::iter::once(rule).chain(list(rule, "backendRefs"));
    let mut filters = holders.flat_map(|holder| list(holder, "filters"));
    filters.any(|filter| !HARMLESS.contains(&text(filter, "type").unwrap_or_default()))
}

/// Parses the filters of a backendRef into request and response header modifications.
pub(super) fn of_backend(filters: &[Value]) -> Result<(HeaderEdits, HeaderEdits), RuleError> {
    let mut rule = Rule::new(Action::Fail);
    let plain = |filter: &&Value| {
        matches!(text(filter, "type"), Some("RequestHeaderModifier" | "ResponseHeaderModifier"))
    };
    if let Some(other) = filters.iter().find(|filter| !plain(filter)) {
        let kind = text(other, "type").unwrap_or_default();
        return Err(RuleError::BackendFilter(kind.to_owned()));
    }
    apply(filters, &mut rule)?;
    Ok((rule.request, rule.response))
}
