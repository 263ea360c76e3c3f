//! Translates Ingresses into routing rules.
//!
//! Every rule is served over HTTP, and also over HTTPS once any Ingress asks for TLS. ingress-nginx's annotations mean
//! what they mean there, but its defaults do not apply: without an annotation there is no redirect and no limit.

mod canary;
pub(crate) mod description;
mod ownership;
mod policies;
mod rules;
mod settings;
mod spec;

use crate::access::Access;
use crate::acme::{self, Application, Requests};
use crate::claims::{Claim, Standing};
use crate::classes::{IngressClasses, default_sharing};
use crate::hosts::Pattern;
use crate::item::{Item, Kind, non_empty};
use crate::matching;
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::ports::{Owner, Socket};
use crate::table::{Backend, Builder};
use crate::tls::Certificate;
use crate::warning::{HostProblem, Problem, Warning};
use canary::{Canaries, is_canary};
use isopod_api::view::View;
use isopod_api::view::networking::{
    Ingress, IngressLoadBalancerIngress, IngressLoadBalancerStatus, IngressStatus,
};
use rules::RuleInserter;
use settings::{Settings, asks_for_tls};
use spec::{HTTP, HTTPS, certified_hosts, hosts};
use std::collections::BTreeSet;

/// Status updates and warnings.
pub(crate) type Reports = (Vec<Status>, Vec<Warning>);

/// The number of Ingresses of our class, and of those that ask for TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Counts {
    all: usize,
    secure: usize,
}

impl Counts {
    fn add(&mut self, ingress: &Item<'_>) {
        self.all += 1;
        self.secure += usize::from(asks_for_tls(ingress));
    }

    fn remove(&mut self, ingress: &Item<'_>) {
        debug_assert!(
            self.all > 0 && self.secure >= usize::from(asks_for_tls(ingress)),
            "the Ingress was counted"
        );
        self.all = self.all.saturating_sub(1);
        self.secure = self.secure.saturating_sub(usize::from(asks_for_tls(ingress)));
    }
}

/// What a change of one Ingress has to know about the others.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    counts: Counts,
    canaries: Canaries,
}

pub(crate) fn evaluate(
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
) -> (Summary, Reports) {
    let classes = IngressClasses::new(&world.ingress_classes);
    let ours = world.ingresses.iter().filter(|ingress| classes.has(ingress));
    let (canaries, mains): (Vec<&Item<'_>>, Vec<_>) = ours.partition(|ingress| is_canary(ingress));
    let (mut summary, mut reports) = (Summary::default(), Reports::default());
    for canary in &canaries {
        summary.canaries.register(canary);
    }
    // The warnings of a canary depend on the Ingresses that it was merged into.
    let all = [mains, canaries].concat();
    table.claims.default = default_sharing(&world.ingress_classes);
    for ingress in &all {
        summary.counts.add(ingress);
        ownership::claim(ingress, table);
    }
    for ingress in all {
        let problems = put(ingress, lookup, table, &mut summary);
        report(ingress, &problems, world, &mut reports);
    }
    (summary, reports)
}

/// The warnings for the paths that Ingresses lose to other namespaces, once the table has all rules.
pub(crate) fn lost_paths(world: &ClusterObjects<'_>, table: &Builder) -> Vec<Warning> {
    let classes = IngressClasses::new(&world.ingress_classes);
    let mut warnings = Vec::new();
    for ingress in world.ingresses.iter().filter(|ingress| classes.has(ingress)) {
        warnings.extend(ownership::lost_paths(ingress, table).iter().map(|problem| problem.warning(ingress)));
    }
    warnings
}

/// Adds the certificates that Ingresses ask for by ACME, once the table has all claims.
pub(crate) fn request_certificates(world: &ClusterObjects<'_>, table: &Builder, requests: &mut Requests) {
    let classes = IngressClasses::new(&world.ingress_classes);
    let asks =
        |ingress: &&Item<'_>| acme::wants_certificate(ingress) && classes.has(ingress) && !is_canary(ingress);
    let mut asking: Vec<_> = world.ingresses.iter().filter(asks).collect();
    asking.sort_by_cached_key(|ingress| ingress.age());
    for &item in asking {
        let claim = &Claim::of_ingress(&item);
        for entry in item.ingress_spec().tls() {
            for host in &certified_hosts(&item, entry) {
                let (kind, owner, secret) = (Kind::Ingress, Owner::Shared, non_empty(entry.secret_name()));
                requests.add(&Application { kind, item, claim, owner, host, secret }, table);
            }
        }
    }
}

/// Updates the table for one Ingress. Returns `None` and leaves the table unchanged if that affects what is reported for
/// other Ingresses: if ports would open or close, a canary could gain or lose a main Ingress, a host is in several
/// namespaces, or the certificates to order could change.
pub(crate) fn change(
    (old, new): (Option<Item<'_>>, Option<Item<'_>>),
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
    summary: &mut Summary,
) -> Option<Reports> {
    let classes = IngressClasses::new(&world.ingress_classes);
    let [old, new] = [old, new].map(|ingress| ingress.filter(|ingress| classes.has(ingress)));
    let (before, mut after) = (summary.counts, summary.counts);
    old.iter().for_each(|old| after.remove(old));
    new.iter().for_each(|new| after.add(new));
    if (after.all > 0, after.secure > 0) != (before.all > 0, before.secure > 0) {
        return None;
    }
    if ownership::affects_others(old.as_ref(), new.as_ref(), table)
        || old.iter().chain(&new).any(acme::wants_certificate)
    {
        return None;
    }
    match (&old, &new) {
        // Each step of a progressive rollout.
        (Some(old), Some(new))
            if is_canary(old)
                && is_canary(new)
                && old.age() == new.age()
                && old.ingress_spec() == new.ingress_spec() =>
        {
            summary.canaries.register(new);
            for (meta, data) in &summary.canaries.mains_of(new) {
                let main = Item { meta, data };
                forget(&main, table);
                put(&main, lookup, table, summary);
            }
        }
        _ if old.iter().chain(&new).any(|ingress| summary.canaries.involve(ingress)) => return None,
        _ => {}
    }
    summary.counts = after;
    if let Some(old) = &old {
        forget(old, table);
        ownership::release(old, table);
        ownership::set_owners(old, table);
    }
    let mut reports = Reports::default();
    if let Some(new) = &new {
        ownership::claim(new, table);
        let mut problems = put(new, lookup, table, summary);
        problems.extend(ownership::lost_paths(new, table));
        report(new, &problems, world, &mut reports);
    }
    matching::prune_regex_cache();
    Some(reports)
}

/// Takes an Ingress out of the table.
fn forget(ingress: &Item<'_>, table: &mut Builder) {
    let age = ingress.age();
    let secure = ingress.ingress_spec().tls().iter().flat_map(|entry| certified_hosts(ingress, entry));
    for host in hosts(ingress).into_iter().chain(secure).chain([Pattern::Any]) {
        table.forget(&host, &age);
    }
}

/// Puts an Ingress into the table.
fn put(ingress: &Item<'_>, lookup: &dyn Lookup, table: &mut Builder, summary: &mut Summary) -> Vec<Problem> {
    // The ports are open whatever the rules are, as `change` expects.
    let secure = summary.counts.secure > 0;
    table.plain(HTTP);
    if secure {
        table.secure(HTTPS);
    }
    ownership::set_owners(ingress, table);
    let claim = &Claim::of_ingress(ingress);
    let (settings, mut problems) = Settings::of(ingress);
    if let Some(auth) = settings.access.as_deref().and_then(Access::basic_auth) {
        table.auth_secret(&auth.secret);
        let problem = lookup.password_problem(auth);
        problems.extend(problem.map(|problem| Problem::Passwords(auth.secret.1.clone(), problem)));
    }
    let canaries = &mut summary.canaries;
    if settings.canary.is_some() {
        // It has no rules of its own, which would lack the restrictions of its main Ingress.
        problems.extend(canaries.problems(ingress));
    } else {
        let (settings, problems) = (&settings, &mut problems);
        RuleInserter { ingress, claim, settings, secure, lookup, table, canaries, number: 0, problems }.add();
    }
    let missing = certificates(ingress, claim, lookup, table, &mut problems);
    // An order has events of its own.
    if !(lookup.orders_certificates() && acme::wants_certificate(ingress)) {
        problems.extend(missing.into_iter().map(
            |secret| match lookup.has_secret(ingress.namespace(), secret) {
                true => Problem::CertificateUnusable(secret.to_owned()),
                false => Problem::CertificateMissing(secret.to_owned()),
            },
        ));
    }
    problems
}

/// Adds the certificates, and returns the Secrets that are missing.
fn certificates<'a>(
    ingress: &Item<'a>,
    claim: &Claim,
    lookup: &dyn Lookup,
    table: &mut Builder,
    problems: &mut Vec<Problem>,
) -> BTreeSet<&'a str> {
    let mut missing = BTreeSet::new();
    for entry in ingress.ingress_spec().tls() {
        // Without a Secret, the default certificate is used.
        let Some(secret) = non_empty(entry.secret_name()) else { continue };
        if !lookup.has_certificate(ingress.namespace(), secret) {
            missing.insert(secret);
        }
        for host in certified_hosts(ingress, entry) {
            let standing = table.claims.standing(HTTPS.into(), &host, claim);
            let problem = match standing {
                Standing::Guest if host != Pattern::Any => Some(HostProblem::Certificate),
                Standing::Refused => Some(HostProblem::NotShared),
                _ => None,
            };
            let problem = problem.map(|problem| Problem::Host(host.clone(), problem));
            let new = problem.filter(|problem| !problems.contains(problem));
            problems.extend(new);
            if standing == Standing::Refused {
                continue;
            }
            let secret = (ingress.namespace().to_owned(), secret.to_owned());
            table.certificate(HTTPS, &host, Certificate { age: ingress.age(), of_ingress: true, secret });
        }
    }
    missing
}

fn report(ingress: &Item<'_>, problems: &[Problem], world: &ClusterObjects<'_>, reports: &mut Reports) {
    let (statuses, warnings) = reports;
    warnings.extend(problems.iter().map(|problem| problem.warning(ingress)));
    statuses.extend(status(ingress, world));
}

/// The sockets that an Ingress needs.
pub(crate) fn sockets(ingress: &Item<'_>) -> impl Iterator<Item = Socket> {
    [Some(HTTP), asks_for_tls(ingress).then_some(HTTPS)].into_iter().flatten().map(Socket::tcp)
}

/// The Service ports that an Ingress forwards requests to. A redirect needs a backend in the spec, but never uses it.
pub(crate) fn service_backends(ingress: &Item<'_>) -> impl Iterator<Item = Backend> {
    let redirects = ingress.meta.annotations().iter().any(|(key, value)| {
        !value.is_empty() && (key.ends_with("/permanent-redirect") || key.ends_with("/temporal-redirect"))
    });
    let services = spec::locations(ingress).filter(move |_| !redirects).filter_map(|at| at.service());
    services.map(|(name, port)| Backend {
        is_target_port_allowed: true,
        ..Backend::new(ingress.namespace(), name, port)
    })
}

fn status(ingress: &Item<'_>, world: &ClusterObjects<'_>) -> Option<Status> {
    let addresses: BTreeSet<_> =
        sockets(ingress).filter_map(|socket| world.addresses.get(&socket)).flatten().collect();
    let point = |address: &String| {
        let field = match isopod_api::ip::parse(address) {
            Some(_) => IngressLoadBalancerIngress::IP,
            None => IngressLoadBalancerIngress::HOSTNAME,
        };
        IngressLoadBalancerIngress::default().with(field, address)
    };
    let wanted: Vec<_> = addresses.into_iter().map(point).collect();
    if ingress.data.view::<Ingress>().status().load_balancer().ingress().as_slice() == wanted {
        return None;
    }
    let balancer =
        IngressLoadBalancerStatus::default().with_or_omit(IngressLoadBalancerStatus::INGRESS, wanted);
    Some(Status {
        kind: Kind::Ingress,
        namespace: ingress.namespace().to_owned(),
        name: ingress.name().to_owned(),
        status: IngressStatus::default().with(IngressStatus::LOAD_BALANCER, balancer).into(),
    })
}
