//! Parses and validates `AuthenticationConfiguration` (`apiserver.config.k8s.io`) with upstream's rules.
//!
//! Unlike upstream, the path in an `extra` key may have any character, since the key is escaped when it is sent in an
//! HTTP header.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use isopod_api::field::{Error as Fault, ErrorList, Path, aggregate};
use isopod_api::{names, yaml};
use isopod_cel::{Environment, Program, Type, admission};

use super::distributed::ClaimCache;
use super::form::{ClaimOrExpression, ClaimRule, Document, Extra, IssuerSettings, Jwt, UserRule};
use super::identity::{Condition, Mapping, Source};
use super::provider::Provider;
use super::{Error, Issuer};
use crate::egress::Egress;
use crate::webhook::trust;

/// The maximum number of issuers.
const ISSUERS_MAX: usize = 64;
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

static CLAIMS: LazyLock<Environment> =
    LazyLock::new(|| Environment::new().variable("claims", Type::map(Type::String, Type::Dyn)));
static USER: LazyLock<Environment> = LazyLock::new(|| Environment::new().variable("user", admission::user()));

/// The paths that anonymous requests are restricted to, if any.
pub(super) fn anonymous_paths(content: &[u8]) -> Option<Vec<String>> {
    let document: Document = yaml::from_slice(content).ok()?;
    let anonymous = document.anonymous?;
    let all = anonymous.enabled && anonymous.conditions.is_empty();
    (!all).then(|| anonymous.conditions.into_iter().map(|condition| condition.path).collect())
}

/// Builds the issuers of a configuration, which accept `algorithms`. `own` are the service account issuers.
pub(super) fn issuers(
    content: &[u8],
    own: &[String],
    algorithms: &[String],
    egress: &Egress,
) -> Result<Vec<Issuer>, Error> {
    let document: Document = yaml::from_slice(content)?;
    let version = document.api_version.strip_prefix("apiserver.config.k8s.io/");
    if document.kind != "AuthenticationConfiguration" || !version.is_some_and(|v| VERSIONS.contains(&v)) {
        return Err(Error::Kind(document.kind, document.api_version));
    }
    let mut faults = ErrorList::new();
    let root = Path::new("jwt");
    if document.jwt.len() > ISSUERS_MAX {
        faults.push(Fault::too_many(&root, document.jwt.len(), ISSUERS_MAX));
        return Err(Error::Fields(aggregate(&faults)));
    }
    let anonymous = document.anonymous.as_ref().filter(|anonymous| !anonymous.enabled);
    if let Some(conditions) = anonymous.map(|anonymous| anonymous.conditions.len()).filter(|count| *count > 0)
    {
        let path = Path::new("anonymous").child("conditions");
        let detail = "enabled should be set to true when conditions are defined";
        faults.push(Fault::invalid(&path, conditions, detail));
    }
    let (mut urls, mut places) = (HashSet::new(), HashSet::new());
    let mut issuers = Vec::new();
    for (at, jwt) in document.jwt.iter().enumerate() {
        let path = root.index(at);
        let found = issuer(jwt, &path, own, algorithms, egress, &mut faults);
        let (url, discovery) = (&jwt.issuer.url, &jwt.issuer.discovery_url);
        if !urls.insert(url) {
            faults.push(Fault::duplicate(&path.child("issuer").child("url"), url.as_str()));
        }
        if !discovery.is_empty() && !places.insert(discovery) {
            faults.push(Fault::duplicate(&path.child("issuer").child("discoveryURL"), discovery.as_str()));
        }
        issuers.extend(found);
    }
    if faults.is_empty() { Ok(issuers) } else { Err(Error::Fields(aggregate(&faults))) }
}

/// Builds one issuer. Returns `None` only after adding an error to `faults`.
fn issuer(
    jwt: &Jwt,
    path: &Path,
    own: &[String],
    algorithms: &[String],
    egress: &Egress,
    faults: &mut ErrorList,
) -> Option<Issuer> {
    let settings = &jwt.issuer;
    let at = path.child("issuer");
    server(settings, &at, own, faults);
    let mapping = mapping(jwt, path, faults)?;
    let authority = Some(settings.certificate_authority.as_bytes()).filter(|pem| !pem.is_empty());
    let trust = trust::config(authority).map_err(|why| {
        faults.push(Fault::invalid(&at.child("certificateAuthority"), "<omitted>", why.to_string()))
    });
    let discovery = Some(settings.discovery_url.as_str()).filter(|url| !url.is_empty());
    // The control plane is always reached directly.
    let egress = (settings.egress_selector_type == "cluster").then_some(egress);
    let provider = Provider::new(&settings.url, discovery, &trust.ok()?, egress, algorithms.to_vec());
    let (url, audiences) = (settings.url.clone(), settings.audiences.clone());
    Some(Issuer { url, audiences, mapping, provider: Arc::new(provider), distributed: ClaimCache::default() })
}

fn server(settings: &IssuerSettings, path: &Path, own: &[String], faults: &mut ErrorList) {
    let at = path.child("url");
    if settings.url.is_empty() {
        faults.push(Fault::required(&at, ""));
    } else {
        if own.contains(&settings.url) {
            let why = format!("URL must not overlap with disallowed issuers: [{}]", own.join(" "));
            faults.push(Fault::invalid(&at, settings.url.as_str(), why));
        }
        url(&settings.url, &at, faults);
    }
    if !settings.discovery_url.is_empty() {
        let at = path.child("discoveryURL");
        if settings.url.trim_end_matches('/') == settings.discovery_url.trim_end_matches('/') {
            let why = "discoveryURL must be different from URL";
            faults.push(Fault::invalid(&at, settings.discovery_url.as_str(), why));
        }
        url(&settings.discovery_url, &at, faults);
    }
    let at = path.child("audiences");
    if settings.audiences.is_empty() {
        faults.push(Fault::required(&at, format!("at least one {at} is required")));
    }
    let mut seen = HashSet::new();
    for (index, audience) in settings.audiences.iter().enumerate() {
        if audience.is_empty() {
            faults.push(Fault::required(&at.index(index), ""));
        }
        if !seen.insert(audience) {
            faults.push(Fault::duplicate(&at.index(index), audience.as_str()));
        }
    }
    let (policy, many) = (settings.audience_match_policy.as_str(), settings.audiences.len() > 1);
    if policy != "MatchAny" && (many || !policy.is_empty()) {
        let why = match many {
            true => "audienceMatchPolicy must be MatchAny for multiple audiences",
            false => "audienceMatchPolicy must be empty or MatchAny for single audience",
        };
        faults.push(Fault::invalid(&path.child("audienceMatchPolicy"), policy, why));
    }
    if !["", "controlplane", "cluster"].contains(&settings.egress_selector_type.as_str()) {
        let why = "egress selector must be either controlplane or cluster";
        let at = path.child("egressSelectorType");
        faults.push(Fault::invalid(&at, settings.egress_selector_type.as_str(), why));
    }
}

fn url(text: &str, path: &Path, faults: &mut ErrorList) {
    let mut fault = |why: &str| faults.push(Fault::invalid(path, text, why));
    match isopod_http_connection::client::Url::parse(text) {
        Err(error) => fault(&error.to_string()),
        Ok(url) => {
            if url.scheme() != "https" {
                fault("URL scheme must be https");
            }
            if !url.username().is_empty() || url.password().is_some() {
                fault("URL must not contain a username or password");
            }
            if url.query().is_some_and(|query| !query.is_empty()) {
                fault("URL must not contain a query");
            }
            if url.fragment().is_some_and(|fragment| !fragment.is_empty()) {
                fault("URL must not contain a fragment");
            }
        }
    }
}

/// Compiles an expression. Its result type must be one of `wanted`, unless that is empty.
fn compile(
    environment: &Environment,
    text: &str,
    wanted: &[Type],
    path: &Path,
    faults: &mut ErrorList,
) -> Option<Program> {
    let compiled = environment.compile(text, wanted);
    compiled.map_err(|why| faults.push(Fault::invalid(path, text, why.to_string()))).ok()
}

/// Builds the source of a user attribute; `None` if it is not mapped. With `has_prefix`, a claim requires a prefix.
fn source(
    mapped: &ClaimOrExpression,
    has_prefix: bool,
    path: &Path,
    faults: &mut ErrorList,
) -> Option<Source> {
    match (mapped.claim.is_empty(), mapped.expression.is_empty()) {
        (false, false) => {
            faults.push(Fault::invalid(path, "", "claim and expression can't both be set"));
            None
        }
        (true, true) => None,
        (true, false) => {
            if let Some(prefix) = &mapped.prefix {
                let why = "may not be specified when expression is set";
                faults.push(Fault::invalid(&path.child("prefix"), prefix.as_str(), why));
            }
            let at = path.child("expression");
            compile(&CLAIMS, &mapped.expression, &[], &at, faults).map(Source::Expression)
        }
        (false, true) => {
            if has_prefix && mapped.prefix.is_none() {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                faults.push(Fault::required(&path.child("prefix"), why));
            }
            let prefix = mapped.prefix.clone().unwrap_or_default();
            Some(Source::Claim { name: mapped.claim.clone(), prefix })
        }
    }
}

fn mapping(jwt: &Jwt, path: &Path, faults: &mut ErrorList) -> Option<Mapping> {
    let (required, claim_rules) = claim_rules(&jwt.claim_validation_rules, path, faults);
    let (mappings, at) = (&jwt.claim_mappings, path.child("claimMappings"));
    let before = faults.len();
    let username = source(&mappings.username, true, &at.child("username"), faults);
    if username.is_none() && faults.len() == before {
        faults.push(Fault::required(&at.child("username"), "claim or expression is required"));
    }
    let groups = source(&mappings.groups, true, &at.child("groups"), faults);
    let uid = source(&mappings.uid, false, &at.child("uid"), faults);
    let extra = extra(&mappings.extra, &at.child("extra"), faults);
    let reads = |program: &Program, claim: &str| program.reads("claims", claim);
    if let Some(Source::Expression(name)) = &username
        && reads(name, "email")
    {
        let others = extra.iter().map(|(_, program)| program).chain(claim_rules.iter().map(|c| &c.program));
        if !std::iter::once(name).chain(others).any(|program| reads(program, "email_verified")) {
            let why = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
            let at = at.child("username").child("expression");
            faults.push(Fault::invalid(&at, mappings.username.expression.as_str(), why));
        }
    }
    let user_rules = user_rules(&jwt.user_validation_rules, &path.child("userValidationRules"), faults);
    Some(Mapping { username: username?, groups, uid, extra, required, claim_rules, user_rules })
}

fn claim_rules(
    rules: &[ClaimRule],
    path: &Path,
    faults: &mut ErrorList,
) -> (Vec<(String, String)>, Vec<Condition>) {
    let (mut required, mut conditions) = (Vec::new(), Vec::new());
    let mut seen = HashSet::new();
    for (at, rule) in rules.iter().enumerate() {
        let path = path.child("claimValidationRules").index(at);
        match (rule.claim.is_empty(), rule.expression.is_empty()) {
            (false, false) => {
                let why = "claim and expression can't both be set";
                faults.push(Fault::invalid(&path, rule.claim.as_str(), why));
            }
            (true, true) => faults.push(Fault::required(&path, "claim or expression is required")),
            (false, true) => {
                if !rule.message.is_empty() {
                    let why = "may not be specified when claim is set";
                    faults.push(Fault::invalid(&path.child("message"), rule.message.as_str(), why));
                }
                if !seen.insert((&rule.claim, "")) {
                    faults.push(Fault::duplicate(&path.child("claim"), rule.claim.as_str()));
                }
                required.push((rule.claim.clone(), rule.required_value.clone()));
            }
            (true, false) => {
                if !rule.required_value.is_empty() {
                    let why = "may not be specified when expression is set";
                    let at = path.child("requiredValue");
                    faults.push(Fault::invalid(&at, rule.required_value.as_str(), why));
                }
                let at = path.child("expression");
                if !seen.insert((&rule.expression, "expression")) {
                    faults.push(Fault::duplicate(&at, rule.expression.as_str()));
                    continue;
                }
                conditions.extend(condition(&CLAIMS, &rule.expression, &rule.message, &at, faults));
            }
        }
    }
    (required, conditions)
}

fn user_rules(rules: &[UserRule], path: &Path, faults: &mut ErrorList) -> Vec<Condition> {
    let mut seen = HashSet::new();
    let mut conditions = Vec::new();
    for (at, rule) in rules.iter().enumerate() {
        let path = path.index(at).child("expression");
        if rule.expression.is_empty() {
            faults.push(Fault::required(&path, ""));
        } else if !seen.insert(&rule.expression) {
            faults.push(Fault::duplicate(&path, rule.expression.as_str()));
        } else {
            conditions.extend(condition(&USER, &rule.expression, &rule.message, &path, faults));
        }
    }
    conditions
}

fn condition(
    environment: &Environment,
    expression: &str,
    message: &str,
    path: &Path,
    faults: &mut ErrorList,
) -> Option<Condition> {
    let program = compile(environment, expression, &[Type::Bool], path, faults)?;
    Some(Condition { program, expression: expression.to_owned(), message: message.to_owned() })
}

fn extra(entries: &[Extra], path: &Path, faults: &mut ErrorList) -> Vec<(String, Program)> {
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        let path = path.index(at);
        let at = path.child("key");
        key(&entry.key, &at, faults);
        if !seen.insert(&entry.key) {
            faults.push(Fault::duplicate(&at, entry.key.as_str()));
            continue;
        }
        let at = path.child("valueExpression");
        if entry.value_expression.is_empty() {
            faults.push(Fault::required(&at, ""));
            continue;
        }
        let program = compile(&CLAIMS, &entry.value_expression, &[], &at, faults);
        found.extend(program.map(|program| (entry.key.clone(), program)));
    }
    found
}

fn key(key: &str, path: &Path, faults: &mut ErrorList) {
    if key.is_empty() {
        return faults.push(Fault::required(path, ""));
    }
    let mut fault = |why: String| faults.push(Fault::invalid(path, key, why));
    match key.split_once('/') {
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            names::is_dns1123_subdomain(domain).into_iter().for_each(&mut fault);
            let domain = format!(".{domain}");
            if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
                fault(
                    "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use".to_owned(),
                );
            }
        }
        _ => fault("must be a domain-prefixed path (such as \"acme.io/foo\")".to_owned()),
    }
    if key.to_lowercase() != key {
        fault("must be lowercase".to_owned());
    }
}
