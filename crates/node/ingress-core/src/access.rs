//! Access control for Ingresses.
//!
//! ingress-nginx's source ranges and basic authentication are implemented, also under its legacy prefix. Any other
//! [access annotation](crate::annotations), and any invalid value, denies every request.

use crate::annotations::{Effect, effect};
use crate::item::Item;
use crate::tls::Secret;
use crate::warning::Problem;
use ipnet::IpNet;
use std::net::IpAddr;

const PREFIXES: [&str; 2] = ["nginx.ingress.kubernetes.io/", "ingress.kubernetes.io/"];
/// Names under [`PREFIXES`] that are implemented here.
const IMPLEMENTED: [&str; 8] = [
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
    "auth-type",
    "auth-secret",
    "auth-secret-type",
    "auth-realm",
    "satisfy",
];

/// A restriction on the clients of a rule.
#[derive(Debug)]
pub enum Access {
    /// The restriction that was asked for cannot be enforced, so nobody is served.
    Denied,
    /// Clients are checked.
    Checked(Checks),
}

/// The checks of one Ingress.
#[derive(Debug)]
pub struct Checks {
    /// Empty: no allowlist.
    allow: Vec<IpNet>,
    deny: Vec<IpNet>,
    basic: Option<BasicAuth>,
    /// `satisfy: any`: an allowed address or a password is enough.
    any: bool,
}

/// HTTP basic authentication (RFC 7617).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasicAuth {
    /// The Secret with the users.
    pub secret: Secret,
    /// How the Secret holds them.
    pub format: SecretFormat,
    /// Shown by the client's password prompt; has no quotes, backslashes or control characters.
    pub realm: String,
}

/// `auth-secret-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretFormat {
    /// `auth-file`: the key `auth` holds an htpasswd file.
    File,
    /// `auth-map`: each key is a user name, and its value a password hash.
    Map,
}

/// The result of checking one client against an [`Access`].
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// It is served.
    Allowed,
    /// It is served if it has a valid password.
    Authenticate(&'a BasicAuth),
    /// Its address is not allowed.
    Forbidden,
    /// Its address would decide, and is not known.
    UnknownSource,
    /// Nobody is served.
    Denied,
}

impl Access {
    /// Checks a client at `source`, which is `None` if NAT or a proxy in the cluster may have replaced the address.
    #[must_use]
    pub fn check(&self, source: Option<IpAddr>) -> Verdict<'_> {
        let Self::Checked(Checks { allow, deny, basic, any }) = self else { return Verdict::Denied };
        let within = |ranges: &[IpNet], ip: IpAddr| ranges.iter().any(|range| range.contains(&ip));
        let by_address = match source {
            _ if allow.is_empty() && deny.is_empty() => Verdict::Allowed,
            None => Verdict::UnknownSource,
            Some(ip) if !within(deny, ip) && (allow.is_empty() || within(allow, ip)) => Verdict::Allowed,
            Some(_) => Verdict::Forbidden,
        };
        match (basic, by_address) {
            (Some(_), Verdict::Allowed) if *any && !allow.is_empty() => Verdict::Allowed,
            (Some(basic), verdict) if *any || verdict == Verdict::Allowed => Verdict::Authenticate(basic),
            (_, verdict) => verdict,
        }
    }

    pub(crate) fn basic_auth(&self) -> Option<&BasicAuth> {
        if let Self::Checked(checks) = self { checks.basic.as_ref() } else { None }
    }
}

/// What the annotations of an Ingress ask for.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    pub(crate) access: Option<Access>,
    /// Whether it covers every path of the Ingress's hosts.
    pub(crate) whole_hosts: bool,
    pub(crate) problems: Vec<Problem>,
}

impl Policy {
    pub(crate) fn of(ingress: &Item<'_>) -> Self {
        let mut policy = Self::default();
        let (mut restricting, mut ignored) = (Vec::new(), Vec::new());
        let is_basic = nginx(ingress, "auth-type").is_some();
        for (key, value) in ingress.meta.annotations.iter().flatten() {
            let name = PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix));
            if name.is_some_and(|name| IMPLEMENTED.contains(&name) || is_basic && name == "ssl-redirect") {
                continue;
            }
            match effect(key, value) {
                None => {}
                Some(Effect::Other) => ignored.push(key.clone()),
                Some(effect) => {
                    policy.whole_hosts |= effect == Effect::RestrictsHosts;
                    restricting.push(key.clone());
                }
            }
        }
        let checks =
            if restricting.is_empty() { checks(ingress) } else { Err(Problem::Unenforceable(restricting)) };
        match checks {
            Ok(checks) => policy.access = checks.map(Access::Checked),
            Err(problem) => {
                policy.access = Some(Access::Denied);
                policy.problems.push(problem);
            }
        }
        policy.problems.extend((!ignored.is_empty()).then_some(Problem::Ignored(ignored)));
        policy
    }
}

/// The value of one of ingress-nginx's annotations.
pub(crate) fn nginx<'a>(ingress: &Item<'a>, name: &str) -> Option<&'a str> {
    values(ingress, name).next()
}

fn values<'a>(ingress: &Item<'a>, name: &str) -> impl Iterator<Item = &'a str> {
    let annotations = ingress.meta.annotations.as_ref();
    PREFIXES.iter().filter_map(move |prefix| Some(annotations?.get(&format!("{prefix}{name}"))?.trim()))
}

fn invalid(annotation: &'static str, expected: &'static str) -> Problem {
    Problem::Invalid { annotation, expected }
}

/// The value of an annotation that has several spellings, which must agree.
fn setting<'a>(ingress: &Item<'a>, names: &[&'static str]) -> Result<Option<&'a str>, Problem> {
    let mut all = names.iter().flat_map(|name| values(ingress, name));
    let first = all.next();
    if all.all(|other| Some(other) == first) {
        Ok(first)
    } else {
        Err(invalid(names[0], "the same value under each of its names and prefixes"))
    }
}

fn checks(ingress: &Item<'_>) -> Result<Option<Checks>, Problem> {
    let allow = ranges(ingress, &["allowlist-source-range", "whitelist-source-range"])?;
    let deny = ranges(ingress, &["denylist-source-range"])?;
    let basic = basic_auth(ingress)?;
    if allow.is_empty() && deny.is_empty() && basic.is_none() {
        return Ok(None);
    }
    let any = match setting(ingress, &["satisfy"])? {
        None | Some("all") => false,
        Some("any") => true,
        Some(_) => return Err(invalid("satisfy", "all or any")),
    };
    Ok(Some(Checks { allow, deny, basic, any }))
}

fn ranges(ingress: &Item<'_>, names: &[&'static str]) -> Result<Vec<IpNet>, Problem> {
    let Some(list) = setting(ingress, names)? else { return Ok(Vec::new()) };
    let name = names.iter().find(|name| nginx(ingress, name).is_some()).unwrap_or(&names[0]);
    let parse = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    let ranges: Option<Vec<IpNet>> = list.split(',').map(|text| parse(text.trim())).collect();
    ranges.ok_or_else(|| invalid(name, "a comma-separated list of IP addresses and CIDRs"))
}

fn basic_auth(ingress: &Item<'_>) -> Result<Option<BasicAuth>, Problem> {
    let (secret, realm) = (setting(ingress, &["auth-secret"])?, setting(ingress, &["auth-realm"])?);
    let format = setting(ingress, &["auth-secret-type"])?;
    match setting(ingress, &["auth-type"])? {
        Some("basic") => {}
        None if secret.or(realm).or(format).is_none() => return Ok(None),
        _ => return Err(invalid("auth-type", "basic")),
    }
    let secret = secret.unwrap_or_default();
    let (namespace, name) = secret.split_once('/').unwrap_or((ingress.namespace(), secret));
    if namespace != ingress.namespace() || !isopod_api::names::is_dns1123_subdomain(name).is_empty() {
        return Err(invalid("auth-secret", "the name of a Secret in the namespace of the Ingress"));
    }
    let format = match format {
        None | Some("auth-file") => SecretFormat::File,
        Some("auth-map") => SecretFormat::Map,
        Some(_) => return Err(invalid("auth-secret-type", "auth-file or auth-map")),
    };
    let realm = realm.unwrap_or_default().replace(|c: char| c.is_control() || c == '"' || c == '\\', "");
    Ok(Some(BasicAuth { secret: (namespace.to_owned(), name.to_owned()), format, realm }))
}
