//! The filters of rules and of their backends.

use super::backends::Backends;
use crate::error::RuleError;
use crate::item::{non_empty, port};
use crate::policy::{Cors, CorsDialect, Mirror};
use crate::rule::{Action, HeaderEdits, NewPath, Redirect, Rule, Split, Target};
use http::{HeaderName, HeaderValue};
use isopod_api::view::List;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{
    CORSFilter, Filter, Header, HeaderFilter, MirrorFilter, PathModifier, RedirectFilter, RouteRule,
};
use std::sync::Arc;

/// Reads `requestHeaderModifier` or `responseHeaderModifier`.
fn edits(filter: &HeaderFilter) -> Result<HeaderEdits, RuleError> {
    let name = |text: &str| text.parse::<HeaderName>().map_err(|_| RuleError::HeaderName(text.to_owned()));
    let pairs = |headers: &List<Header>| {
        let pair = |header: &Header| {
            let value = header.value();
            let value = HeaderValue::from_str(value).map_err(|_| RuleError::HeaderValue(value.to_owned()))?;
            Ok((name(header.name())?, value))
        };
        headers.iter().map(pair).collect::<Result<Vec<_>, RuleError>>()
    };
    let remove = filter.field(HeaderFilter::REMOVE).iter().map(name);
    Ok(HeaderEdits {
        set: pairs(filter.field(HeaderFilter::SET))?,
        add: pairs(filter.add())?,
        remove: remove.collect::<Result<_, _>>()?,
    })
}

fn path(path: &PathModifier) -> Option<NewPath> {
    match non_empty(path.type_())? {
        "ReplaceFullPath" => Some(NewPath::Full(path.replace_full_path().to_owned())),
        _ => Some(NewPath::Prefix(path.replace_prefix_match().to_owned())),
    }
}

fn number<T: TryFrom<i64>>(value: Option<i64>) -> Option<T> {
    value?.try_into().ok()
}

fn redirect(filter: &RedirectFilter) -> Redirect {
    Redirect {
        scheme: non_empty(filter.scheme()).map(str::to_ascii_lowercase),
        host: non_empty(filter.hostname()).map(str::to_owned),
        port: port(filter.port()),
        path: path(filter.path()),
        status: number(filter.status_code()).unwrap_or(302),
        ..Redirect::default()
    }
}

fn cors(filter: &CORSFilter) -> Cors {
    Cors {
        dialect: CorsDialect::Gateway,
        origins: filter.allow_origins().to_strings(),
        methods: filter.allow_methods().to_strings().join(", "),
        headers: filter.allow_headers().to_strings().join(", "),
        expose: filter.expose_headers().to_strings().join(", "),
        credentials: filter.allow_credentials(),
        max_age: number(filter.max_age()).unwrap_or(5),
    }
}

/// `None` if the backend is not resolved; requests are then served without the mirror.
fn mirror(filter: &MirrorFilter, backends: &mut Backends<'_, '_>) -> Option<Mirror> {
    let fraction = filter.fraction();
    let denominator = number(fraction.denominator()).unwrap_or(100);
    let numerator = number(filter.percent()).or_else(|| number(fraction.numerator())).unwrap_or(denominator);
    Some(Mirror { backend: backends.resolve(filter.backend_ref())?, numerator, denominator })
}

/// The filters of a rule or of a backendRef.
#[derive(Default)]
pub(super) struct Filters {
    request: HeaderEdits,
    response: HeaderEdits,
    host: Option<HeaderValue>,
    path: Option<NewPath>,
    redirect: Option<Redirect>,
    cors: Option<Arc<Cors>>,
    mirrors: Vec<Mirror>,
}

impl Filters {
    pub(super) fn parse(filters: &List<Filter>, backends: &mut Backends<'_, '_>) -> Result<Self, RuleError> {
        let mut parsed = Self::default();
        for filter in filters {
            match filter.type_() {
                "RequestHeaderModifier" => parsed.request = edits(filter.request_header_modifier())?,
                "ResponseHeaderModifier" => parsed.response = edits(filter.response_header_modifier())?,
                "URLRewrite" => {
                    let rewrite = filter.url_rewrite();
                    parsed.host =
                        non_empty(rewrite.hostname()).and_then(|host| HeaderValue::from_str(host).ok());
                    parsed.path = path(rewrite.path());
                }
                "RequestRedirect" => parsed.redirect = Some(redirect(filter.request_redirect())),
                "RequestMirror" => parsed.mirrors.extend(mirror(filter.request_mirror(), backends)),
                "CORS" => parsed.cors = Some(Arc::new(cors(filter.cors()))),
                other => return Err(RuleError::Filter(other.to_owned())),
            }
        }
        Ok(parsed)
    }

    pub(super) fn into_rule(self, split: Split) -> Rule {
        let Self { request, response, host, path, redirect, cors, mirrors } = self;
        let action = redirect.map_or(Action::Forward(split), Action::Redirect);
        Rule { request, response, host, path, cors, mirrors, ..Rule::new(action) }
    }

    pub(super) fn into_target(self, backend: Option<usize>) -> Target {
        let Self { request, response, host, path, redirect, cors, mirrors } = self;
        Target { backend, request, response, host, path, redirect: redirect.map(Box::new), cors, mirrors }
    }
}

/// Whether a rule or one of its backends has a filter that may restrict access: `ExternalAuth`, `ExtensionRef`, or one
/// that is not known here.
pub(super) fn may_restrict(rule: &RouteRule) -> bool {
    const HARMLESS: [&str; 6] = [
        "RequestHeaderModifier",
        "ResponseHeaderModifier",
        "URLRewrite",
        "RequestRedirect",
        "RequestMirror",
        "CORS",
    ];
    let of_backends = rule.backend_refs().iter().flat_map(|backend| backend.filters());
    let mut filters = rule.filters().iter().chain(of_backends);
    filters.any(|filter| !HARMLESS.contains(&filter.type_()))
}
