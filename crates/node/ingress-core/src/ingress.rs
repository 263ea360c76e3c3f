//! Translates Ingresses into routing rules.
//!
//! Every rule is served over HTTP, and also over HTTPS once any Ingress configures TLS. Clients are redirected to HTTPS
//! only where an annotation requests it.

use crate::access::{Access, Policy, nginx};
use crate::annotations::access_annotations;
use crate::classes::IngressClasses;
use crate::guard::{Coverage, Guard, Rank};
use crate::hosts::Pattern;
use crate::item::{Item, Kind, list, port, text};
use crate::ports::Socket;
use crate::routes::{Path, Route, Routes};
use crate::rule::{Action, Redirect, Rule, Split};
use crate::table::{Backend, Builder, PortName};
use crate::tls::Certificate;
use crate::warning::Problem;
use crate::{ClusterObjects, Lookup, Status, Warning};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

const HTTP: u16 = 80;
const HTTPS: u16 = 443;

/// If `true`, HTTP requests are redirected to HTTPS.
const REDIRECT: &str = "isopod.io/https-redirect";

/// Status updates and warnings.
pub(crate) type Reports = (Vec<Status>, Vec<Warning>);

/// The number of Ingresses of our class, and of those with TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Counts {
    all: usize,
    secure: usize,
}

impl Counts {
    fn add(&mut self, ingress: &Item<'_>) {
        self.all += 1;
        self.secure += usize::from(asks_for_tls(ingress));
    }

    fn remove(&mut self, ingress: &Item<'_>) {
        self.all = self.all.saturating_sub(1);
        self.secure = self.secure.saturating_sub(usize::from(asks_for_tls(ingress)));
    }
}

pub(crate) fn evaluate(
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
) -> (Counts, Reports) {
    let classes = IngressClasses::new(&world.ingress_classes);
    let ours: Vec<_> = world.ingresses.iter().filter(|ingress| classes.has(ingress)).collect();
    let (mut counts, mut told) = (Counts::default(), Reports::default());
    ours.iter().for_each(|ingress| counts.add(ingress));
    for ingress in ours {
        put(ingress, counts.secure > 0, world, lookup, table, &mut told);
    }
    (counts, told)
}

/// Updates the table for one Ingress. Returns `None` and leaves the table unchanged if ports would open or close, which
/// affects other Ingresses.
pub(crate) fn change(
    (old, new): (Option<Item<'_>>, Option<Item<'_>>),
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
    counts: &mut Counts,
) -> Option<Reports> {
    let classes = IngressClasses::new(&world.ingress_classes);
    let [old, new] = [old, new].map(|ingress| ingress.filter(|ingress| classes.has(ingress)));
    let mut after = *counts;
    old.iter().for_each(|old| after.remove(old));
    new.iter().for_each(|new| after.add(new));
    if (after.all > 0, after.secure > 0) != (counts.all > 0, counts.secure > 0) {
        return None;
    }
    *counts = after;
    if let Some(old) = &old {
        let age = old.age();
        let secure = list(old.spec(), "tls").iter().flat_map(|entry| list(entry, "hosts"));
        let secure = secure.filter_map(Value::as_str).map(|host| Pattern::parse(Some(host)));
        for host in hosts(old).into_iter().chain(secure).chain([Pattern::Any]) {
            table.forget(&host, &age);
        }
    }
    let mut told = Reports::default();
    if let Some(new) = &new {
        put(new, after.secure > 0, world, lookup, table, &mut told);
    }
    Some(told)
}

/// Puts an Ingress into the table.
fn put(
    ingress: &Item<'_>,
    secure: bool,
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
    (statuses, warnings): &mut Reports,
) {
    // The ports are open whatever the rules are, as `change` expects.
    table.plain(HTTP);
    if secure {
        table.secure(HTTPS);
    }
    let Policy { access, whole_hosts, mut problems } = Policy::of(ingress);
    if let Some(auth) = access.as_ref().and_then(Access::basic_auth) {
        table.auth_secret(&auth.secret);
        let problem = lookup.password_problem(auth);
        problems.extend(problem.map(|problem| Problem::Passwords(auth.secret.1.clone(), problem)));
    }
    // A canary inherits the restrictions of its main Ingress. Served by itself it would have none.
    if is_true(nginx(ingress, "canary")) {
        problems.push(Problem::Canary);
    } else {
        let access = access.map(Arc::new);
        let redirect = redirect(ingress, access.as_deref());
        RuleInserter { ingress, secure, lookup, table, access, redirect, number: 0, problems: &mut problems }
            .add(whole_hosts);
    }
    let missing = certificates(ingress, lookup, table);
    problems.extend(missing.into_iter().map(|secret| Problem::CertificateMissing(secret.to_owned())));
    warnings.extend(problems.iter().map(|problem| problem.warning(ingress)));
    statuses.extend(status(ingress, world));
}

/// As Go's `strconv.ParseBool`, which ingress-nginx uses.
fn is_true(value: Option<&str>) -> bool {
    matches!(value, Some("1" | "t" | "T" | "true" | "True" | "TRUE"))
}

fn asks_for_tls(ingress: &Item<'_>) -> bool {
    !list(ingress.spec(), "tls").is_empty()
}

/// The rule for port 80 if clients are sent to HTTPS. With passwords that is the default, as in ingress-nginx.
fn redirect(ingress: &Item<'_>, access: Option<&Access>) -> Option<Arc<Rule>> {
    let for_passwords = access.and_then(Access::basic_auth).is_some()
        && nginx(ingress, "ssl-redirect").is_none_or(|value| is_true(Some(value)));
    let redirects = asks_for_tls(ingress) && (for_passwords || ingress.annotation(REDIRECT) == Some("true"));
    redirects.then(|| {
        let scheme = Some("https".to_owned());
        Arc::new(Rule::new(Action::Redirect(Redirect { scheme, status: 308, ..Redirect::default() })))
    })
}

/// Adds the rules of one Ingress to the table, on both ports.
struct RuleInserter<'a> {
    ingress: &'a Item<'a>,
    secure: bool,
    lookup: &'a dyn Lookup,
    table: &'a mut Builder,
    access: Option<Arc<Access>>,
    redirect: Option<Arc<Rule>>,
    /// Rules added so far.
    number: usize,
    problems: &'a mut Vec<Problem>,
}

impl RuleInserter<'_> {
    fn add(mut self, whole_hosts: bool) {
        let ingress = self.ingress;
        let use_regex = self.access.is_some()
            && (is_true(nginx(ingress, "use-regex")) || nginx(ingress, "rewrite-target").is_some());
        for rule in list(ingress.spec(), "rules") {
            let host = Pattern::parse(text(rule, "host"));
            let paths = list(&rule["http"], "paths");
            if let Some(access) = self.access.clone().filter(|_| whole_hosts || paths.is_empty()) {
                // A host without paths is how F5's controller restricts the other Ingresses of that host.
                let rank = if matches!(*access, Access::Denied) { Rank::Host } else { Rank::Prefix(0) };
                self.guard(&host, Coverage::all(rank), access);
            }
            for path in paths {
                let (value, path_type) = (text(path, "path").unwrap_or("/"), text(path, "pathType"));
                let exact = path_type == Some("Exact");
                let at = if exact { Path::Exact(value.to_owned()) } else { Path::Prefix(value.to_owned()) };
                let rule =
                    self.route(&path["backend"], &|routes, route| routes.add(&host, at.clone(), route));
                if let Some(access) = &rule.access {
                    self.guard(&host, Coverage::of_ingress(value, path_type, use_regex), access.clone());
                }
            }
        }
        if let Some(backend) = ingress.spec().get("defaultBackend").filter(|backend| backend.is_object()) {
            // The default backend of an Ingress that names the host takes precedence over others.
            for host in hosts(ingress).into_iter().chain([Pattern::Any]) {
                self.route(backend, &|routes, route| routes.add_default(&host, route));
            }
        }
    }

    fn route(&mut self, backend: &Value, put: &dyn Fn(&mut Routes, Route)) -> Arc<Rule> {
        let access = self.access_to(backend);
        let rule = Arc::new(Rule { access, ..rule(self.ingress, backend, self.table) });
        self.number += 1;
        let route = |rule: &Arc<Rule>| Route::of_ingress(self.ingress.age(), self.number, rule.clone());
        let (plain, secure) =
            (route(self.redirect.as_ref().unwrap_or(&rule)), self.secure.then(|| route(&rule)));
        put(self.table.plain(HTTP), plain);
        if let Some(secure) = secure {
            put(&mut self.table.secure(HTTPS).routes, secure);
        }
        rule
    }

    /// The restriction of the Ingress, unless the Service has one of its own.
    fn access_to(&mut self, backend: &Value) -> Option<Arc<Access>> {
        let name = text(&backend["service"], "name").unwrap_or_default();
        let service = self.lookup.service(self.ingress.namespace(), name);
        let Some(annotation) =
            service.as_ref().and_then(|service| access_annotations(&service.metadata).next())
        else {
            return self.access.clone();
        };
        let problem =
            Problem::RestrictedService { service: name.to_owned(), annotation: annotation.to_owned() };
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
        Some(Arc::new(Access::Denied))
    }

    fn guard(&mut self, host: &Pattern, coverage: Coverage, access: Arc<Access>) {
        let guard = Guard {
            coverage,
            conditions: Arc::default(),
            owner: self.ingress.age(),
            of_ingress: true,
            access,
        };
        if self.secure {
            self.table.secure(HTTPS).routes.add_guard(host, guard.clone());
        }
        self.table.plain(HTTP).add_guard(host, guard);
    }
}

/// The hosts that the rules name.
fn hosts(ingress: &Item<'_>) -> Vec<Pattern> {
    let names: BTreeSet<_> =
        list(ingress.spec(), "rules").iter().filter_map(|rule| text(rule, "host")).collect();
    names.into_iter().map(|name| Pattern::parse(Some(name))).collect()
}

fn rule(ingress: &Item<'_>, backend: &Value, table: &mut Builder) -> Rule {
    let service = &backend["service"];
    let by_name = || text(&service["port"], "name").map(|name| PortName::Name(name.to_owned()));
    let named = port(&service["port"]["number"]).map(PortName::Number).or_else(by_name);
    // Resource backends are not supported.
    let (Some(name), Some(port)) = (text(service, "name"), named) else { return Rule::new(Action::Fail) };
    let namespace = ingress.namespace().to_owned();
    let backend = Backend::new(&namespace, name, port);
    Rule::new(Action::Forward(Split::one(table.backend(backend))))
}

/// Adds the certificates, and returns the Secrets that are missing.
fn certificates<'a>(ingress: &Item<'a>, lookup: &dyn Lookup, table: &mut Builder) -> BTreeSet<&'a str> {
    let mut missing = BTreeSet::new();
    for entry in list(ingress.spec(), "tls") {
        // Without a Secret, the default certificate is used.
        let Some(secret) = text(entry, "secretName") else { continue };
        if !lookup.has_certificate(ingress.namespace(), secret) {
            missing.insert(secret);
        }
        let mut names: Vec<_> = list(entry, "hosts").iter().filter_map(Value::as_str).map(Some).collect();
        if names.is_empty() {
            names = list(ingress.spec(), "rules").iter().map(|rule| text(rule, "host")).collect();
        }
        if names.is_empty() {
            names.push(None);
        }
        for name in names {
            let secret = (ingress.namespace().to_owned(), secret.to_owned());
            let certificate = Certificate { age: ingress.age(), of_ingress: true, secret };
            table.certificate(HTTPS, &Pattern::parse(name), certificate);
        }
    }
    missing
}

fn status(ingress: &Item<'_>, world: &ClusterObjects<'_>) -> Option<Status> {
    let ports = [Some(HTTP), asks_for_tls(ingress).then_some(HTTPS)];
    let addresses =
        ports.iter().flatten().filter_map(|port| world.addresses.get(&Socket::tcp(*port))).flatten();
    let addresses: BTreeSet<_> = addresses.collect();
    let field = |address: &str| if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" };
    let wanted: Vec<_> = addresses.into_iter().map(|address| json!({field(address): address})).collect();
    (list(&ingress.data["status"]["loadBalancer"], "ingress") != wanted).then(|| Status {
        kind: Kind::Ingress,
        namespace: ingress.namespace().to_owned(),
        name: ingress.name().to_owned(),
        status: json!({"loadBalancer": if wanted.is_empty() { json!({}) } else { json!({"ingress": wanted}) }}),
    })
}
