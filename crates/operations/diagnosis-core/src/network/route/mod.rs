//! From a request, an Ingress or a Gateway API object to its Services.

mod class_missing;
pub(super) mod failures;
mod gateway;
mod gateway_api;
mod gateway_missing;
mod gateway_not_accepted;
mod grant_missing;
mod host_not_routed;
mod ingress;
mod notes;
mod path_not_routed;
mod refused;
mod route_not_accepted;
mod shares;
mod table;
mod tls_not_configured;

use isopod_api::view::View;
use isopod_api::view::networking::Ingress;
use isopod_ingress_core::{Action, Backend, Outcome};

use crate::network::cluster::{Cluster, subject_of};
use crate::network::service::Client;
use crate::{Cause, Resource, Step, Subject, Unknown, Verdict};

use super::request::Request;
use super::{address, certificate, name, service};
use table::Routing;

const ALIAS_NOT_ALLOWED: Cause = Cause::ExternalNameNotAllowed;

/// `is_pending` asks only for the routes, in the round of the other lists.
pub(super) fn survey(cluster: &Cluster<'_>, namespace: Option<&str>, is_pending: bool) -> Vec<Step> {
    let Ok(routing) = Routing::read(cluster, namespace) else { return Vec::new() };
    if is_pending {
        return Vec::new();
    }
    let outcome = routing.evaluate(cluster, false);
    let mut steps: Vec<Step> = routing
        .ingresses
        .iter()
        .flat_map(|found| ingress::follow(cluster, &routing, &outcome, found))
        .collect();
    for (resource, objects) in &routing.gateway_api {
        steps.extend(objects.iter().flat_map(|object| gateway::follow(cluster, resource, object)));
    }
    steps
}

pub(super) fn object(cluster: &Cluster<'_>, subject: &Subject) -> Option<Vec<Step>> {
    let resource = [Resource::INGRESSES, gateway_api::GATEWAYS]
        .into_iter()
        .chain(gateway_api::ROUTES)
        .find(|resource| resource.has(subject))?;
    cluster.read_ahead(Some(&subject.namespace));
    let object = match cluster.facts.get_any(subject) {
        Ok(Some(object)) => object,
        // The rules for other objects suggest the nearest name.
        Ok(None) => return None,
        Err(why) => return Some(vec![Step::unchecked(subject.clone(), &subject.to_string(), &why)]),
    };
    if resource != Resource::INGRESSES {
        return Some(gateway::follow(cluster, &resource, object));
    }
    let routing = Routing::read(cluster, None).or_else(|why| {
        if why == Unknown::Pending { Err(why) } else { Routing::read(cluster, Some(&subject.namespace)) }
    });
    Some(match routing {
        Ok(routing) => ingress::follow(cluster, &routing, &routing.evaluate(cluster, false), object.view()),
        Err(why) => vec![Step::unchecked(subject.clone(), "the routes", &why)],
    })
}

/// The chain of a request to the ingress. A scope is the one namespace in which the user may look.
pub(super) fn follow<'f>(
    cluster: &Cluster<'f>,
    request: &Request<'_>,
    scope: Option<&str>,
    of_services: Option<&str>,
) -> Vec<Step> {
    let routing = match Routing::read(cluster, scope) {
        Ok(routing) => routing,
        Err(why) => return vec![Step::unchecked(None, "the routes", &why)],
    };
    let named = routing.ingresses_of(&request.host);
    let is_foreign = !named.is_empty() && named.iter().all(|found| !routing.serves(found));
    let mut outcome = routing.evaluate(cluster, is_foreign);
    if named.is_empty() && table::find(&outcome.table, request).0.is_none() {
        // A rule without a host may belong to another class.
        outcome = routing.evaluate(cluster, true);
    }
    let mut secure =
        outcome.table.secure.iter().filter(|(port, _)| request.is_secure && port.number == request.port);
    if secure.any(|(_, tls)| tls.stream(&request.host).is_some()) {
        return vec![Step::unexplained(
            None,
            format!("TLS for {} is passed through to the pods, which is not checked", request.host),
        )];
    }
    let (route, certificates) = table::find(&outcome.table, request);
    let found = route.and_then(|route| Some((route, routing.owner(route)?)));
    let Some((route, (subject, object))) = found else {
        return unrouted(cluster, request, &routing, &outcome, (scope, of_services));
    };
    cluster.read_ahead(Some(&subject.namespace));
    let as_ingress = route.comes_from_ingress().then(|| object.view::<Ingress>());
    let points = object.view::<Ingress>().status().load_balancer().ingress().iter().map(|point| point.ip());
    let addresses = points.chain(routing.gateway_addresses(object));
    let mut steps: Vec<Step> =
        name::public::check(request, &addresses.filter(|ip| !ip.is_empty()).collect::<Vec<_>>())
            .into_iter()
            .collect();
    steps.extend(as_ingress.and_then(|found| class_missing::check(&routing, found)));
    let is_ours = as_ingress.is_none_or(|found| routing.serves(found));
    if is_ours {
        steps.extend(ingress::port_in_use(cluster, &subject, object, request.port));
        steps.extend(ingress::source_ranges(cluster, request.port));
        let others = named.iter().filter(|other| other.metadata().namespace() != subject.namespace);
        steps.extend(
            others.flat_map(|other| refused::lost_path(&routing, &outcome, other, request.url.path())),
        );
    }
    let rule = as_ingress.and_then(|found| ingress::rule_of(found, request, route.matched));
    let is_default = matches!(route.rule.action, Action::Forward(_))
        && as_ingress.is_some_and(|found| found.spec().default_backend().is_set());
    let message = match rule {
        Some(rule) => format!("{subject}, rule {rule}"),
        None if is_default => format!("{subject}, default backend, since no rule matches"),
        None => subject.to_string(),
    };
    let mut summary = Step::ok(subject.clone(), message);
    let owner = if as_ingress.is_some() { Some(object) } else { routing.gateway_with(&certificates) };
    let checked = certificates.iter().map(|(namespace, name)| {
        certificate::check(cluster, &subject, owner, (namespace, name), &[&request.host])
    });
    let tls = checked.min_by_key(|step| step.verdict).or_else(|| {
        (request.is_secure && is_ours).then(|| tls_not_configured::step(&subject, &request.host))
    });
    let (valid, invalid): (Vec<Step>, Vec<Step>) =
        tls.into_iter().partition(|step| step.verdict == Verdict::Ok);
    for step in valid {
        summary.message = format!("{}, {}", summary.message, step.message);
    }
    steps.push(summary);
    steps.extend(invalid);
    if is_ours && let Some(found) = as_ingress {
        steps.extend(refused::of_whole(&routing, &outcome, found));
    }
    if is_ours {
        steps.extend(notes::recorded(cluster, &subject, object));
        steps.extend(owner.and_then(|owner| notes::client_certificates(&subject, owner)));
        steps.extend(notes::clients(
            &subject,
            table::restrictions(&outcome.table, request),
            &route.rule.rate_limits,
        ));
    }
    let rewritten = route
        .rule
        .path
        .as_ref()
        .and_then(|new| new.target(request.url.path(), request.url.query(), route.matched));
    steps.extend(
        rewritten.map(|path| Step::ok(subject.clone(), format!("the rule rewrites the path to {path}"))),
    );
    let client = if is_ours { Client::Ingress } else { Client::Outside };
    match &route.rule.action {
        Action::Redirect(redirect) => {
            let location = redirect.location(
                &table::head(request, &http::HeaderMap::new()),
                request.is_secure,
                request.port,
                route.matched,
            );
            steps.push(Step::ok(subject, format!("the rule redirects to {location}")));
            let target = location.parse::<http::Uri>().ok().filter(|url| {
                !request.is_secure && url.scheme_str() == Some("https") && url.host() == Some(&request.host)
            });
            steps.extend(
                target.iter().flat_map(|url| super::url::follow(cluster, url, scope.unwrap_or_default())),
            );
        }
        Action::Forward(split)
            if split.targets().all(|target| target.backend.is_some())
                && split.backends().next().is_some() =>
        {
            let backends: Vec<&Backend> =
                split.backends().filter_map(|number| outcome.table.backends.get(number)).collect();
            let canary = route.rule.canary.as_ref().zip(backends.first());
            if let Some([mut main, mut canary]) =
                canary.and_then(|(canary, main)| shares::of_canary(&outcome.table, main, canary))
            {
                let user = ingress::canary_with(&named, canary.backend).unwrap_or_else(|| subject.clone());
                if !ingress::has_ready_pods(cluster, &canary.backend.namespace, &canary.backend.service) {
                    main.requests = Some("all requests".to_owned());
                    canary.requests =
                        canary.requests.map(|_| "no requests while it has no ready pod".to_owned());
                }
                steps.extend(share(cluster, &subject, "the main Service", &main, client));
                steps.extend(share(cluster, &user, "the canary's Service", &canary, client));
            } else if let Some(shares) = shares::of_route(object, &backends).filter(|_| as_ingress.is_none())
            {
                steps.extend(
                    shares.iter().flat_map(|found| share(cluster, &subject, "Service", found, client)),
                );
            } else {
                steps.extend(backends.iter().flat_map(|found| backend(cluster, &subject, found, client)));
            }
        }
        _ if as_ingress.is_some() => steps
            .push(Step::unexplained(subject, "the rule has no Service that the built-in ingress can use")),
        Action::Forward(split) if split.targets().next().is_some() => {
            // The table does not say which reference an invalid target is, so the route's own problems stand for it.
            let mut causes = self::object(cluster, &subject).unwrap_or_default();
            causes.retain(|step| step.verdict == Verdict::Problem && step.subject.as_ref() == Some(&subject));
            if causes.is_empty() {
                steps.push(Step::unexplained(
                    subject.clone(),
                    "some or all requests of the rule reach no backend",
                ));
            }
            steps.extend(causes);
            let valid = split.backends().filter_map(|number| outcome.table.backends.get(number));
            steps.extend(valid.flat_map(|found| backend(cluster, &subject, found, client)));
        }
        Action::Forward(_) => {
            let message = "the rule has no backend with a weight above 0, so its requests get status 500";
            steps.push(
                Step::problem(Cause::RouteWithoutBackend, subject, message)
                    .with_hint("add a Service to backendRefs, or raise a weight"),
            );
        }
        _ => {
            let mut causes = self::object(cluster, &subject).unwrap_or_default();
            causes.retain(|step| step.verdict == Verdict::Problem && step.subject.as_ref() == Some(&subject));
            if causes.is_empty() {
                steps.push(Step::unexplained(subject, "the requests of the rule reach no backend"));
            }
            steps.extend(causes);
        }
    }
    steps
}

/// Whether an Ingress of another controller names the host.
pub(super) fn is_foreign(cluster: &Cluster<'_>, host: &str, scope: Option<&str>) -> bool {
    Routing::read(cluster, scope)
        .is_ok_and(|routing| routing.ingresses_of(host).iter().any(|found| !routing.serves(found)))
}

/// Why no rule takes a request.
fn unrouted<'f>(
    cluster: &Cluster<'f>,
    request: &Request<'_>,
    routing: &Routing<'f>,
    outcome: &Outcome,
    (scope, of_services): (Option<&str>, Option<&str>),
) -> Vec<Step> {
    let named = routing.ingresses_of(&request.host);
    let routes = routing.routes_of(&request.host);
    let is_standard = request.port == if request.is_secure { 443 } else { 80 };
    let has_port = outcome.table.sockets().iter().any(|socket| socket.port.number == request.port);
    if routes.is_empty() && !is_standard && !has_port {
        return address::port_not_exposed::steps(cluster, request, of_services);
    }
    let mut steps: Vec<Step> = routes
        .iter()
        .flat_map(|(resource, route)| gateway::follow(cluster, resource, route))
        .filter(|step| step.verdict == Verdict::Problem)
        .collect();
    steps.extend(
        named.iter().flat_map(|found| refused::lost_path(routing, outcome, found, request.url.path())),
    );
    let served = named.iter().filter(|found| routing.serves(found));
    steps.extend(served.flat_map(|found| refused::lone_canary(routing, outcome, found, request.url.path())));
    if !steps.is_empty() {
        return steps;
    }
    let mut step = match (named.first(), routes.first()) {
        (Some(first), _)
            if request.is_secure
                && (!has_port || named.iter().all(|found| found.spec().tls().is_empty())) =>
        {
            tls_not_configured::step(&subject_of(&Resource::INGRESSES, *first), &request.host)
        }
        (Some(_), _) => path_not_routed::step(&named, request.url.path()),
        (None, Some((resource, route))) => {
            let subject = resource.subject(route.metadata().namespace(), route.metadata().name());
            return vec![Step::unexplained(
                subject.clone(),
                format!(
                    "{subject} has the host, but no listener and rule of the built-in ingress match a GET request for this URL"
                ),
            )];
        }
        (None, None) => host_not_routed::step(routing, &request.host),
    };
    if let Some(class) = named.first().and_then(|first| class_missing::check(routing, first)) {
        // Another controller may match differently.
        step.verdict = Verdict::Unknown;
        return vec![class, step];
    }
    if let Some(namespace) = scope {
        step.verdict = Verdict::Unknown;
        step.message = format!("{} (only namespace {namespace} was checked)", step.message);
    }
    vec![step]
}

/// The share of one of several backends, and its chain if it gets requests.
fn share<'f>(
    cluster: &Cluster<'f>,
    user: &Subject,
    role: &str,
    share: &shares::Share<'_>,
    client: Client<'f>,
) -> Vec<Step> {
    let name = format!("{role} {}", share.backend.service);
    let Some(requests) = &share.requests else {
        return vec![Step::ok(
            user.clone(),
            format!("{name} gets no requests for this URL, so it is not checked"),
        )];
    };
    let mut steps = vec![Step::ok(user.clone(), format!("{name} gets {requests}"))];
    steps.extend(backend(cluster, user, share.backend, client));
    steps
}

/// The chain of one backend of a route.
fn backend<'f>(cluster: &Cluster<'f>, user: &Subject, backend: &Backend, client: Client<'f>) -> Vec<Step> {
    let found = match service::find(cluster, user, &backend.namespace, &backend.service) {
        Ok(found) => found,
        Err(step) => return vec![*step],
    };
    let is_ours = matches!(client, Client::Ingress);
    let port = isopod_ingress_core::endpoints::find_port(found, backend);
    let mut steps = Vec::new();
    if is_ours {
        let is_h2c = port.is_some_and(|port| port.app_protocol() == Some("kubernetes.io/h2c"));
        let protocol = notes::protocol(user, &Backend { http2: backend.http2 || is_h2c, ..backend.clone() });
        steps.extend(protocol.filter(|_| !failures::shows_protocol(cluster, user, &backend.service)));
        steps.extend(notes::not_allowed(cluster, user, found));
    }
    steps.extend(match port {
        _ if is_ours && !found.spec().external_name().is_empty() => {
            if Resource::INGRESSES.has(user) {
                service::follow_alias(cluster, found, Some(backend.clone()), client)
            } else {
                let message = format!(
                    "Service {} has the type ExternalName, which only an Ingress can use",
                    backend.service
                );
                vec![
                    Step::problem(ALIAS_NOT_ALLOWED, user.clone(), message).with_hint(
                        "refer directly to the Service that externalName points to, or use a Service with an EndpointSlice",
                    ),
                ]
            }
        }
        None if found.spec().external_name().is_empty() => {
            vec![service::port_missing(user.clone(), found, &backend.port)]
        }
        port => {
            let own = Backend { is_target_port_allowed: false, ..backend.clone() };
            let is_target_port =
                port.is_some() && isopod_ingress_core::endpoints::find_port(found, &own).is_none();
            let note = (is_target_port && is_ours).then(|| {
                Step::ok(
                    user.clone(),
                    format!(
                        "the rule names the targetPort of Service {}, which the built-in ingress accepts",
                        backend.service
                    ),
                )
            });
            note.into_iter().chain(service::follow(cluster, found, port, client)).collect()
        }
    });
    if is_ours && steps.iter().all(|step| step.verdict != Verdict::Problem) {
        steps.extend(failures::check(cluster, user, found));
    }
    steps
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed, survey};

    #[test]
    fn ingress_may_name_the_target_port_but_no_other() {
        let to = |port: u16| {
            changed([json!({"kind": "Ingress", "spec": {"rules": null,
                    "defaultBackend": {"service": {"name": "web", "port": {"number": port}}}}})])
        };
        assert_eq!(survey(&to(8080)), "");
        expect![[r#"
            ok: Ingress shop/shop, default backend, since no rule matches
            ok: the rule names the targetPort of Service web, which the built-in ingress accepts
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(&to(8080), "http://shop.example.com/"));
        expect![[r#"
            problem ServicePortMissing: Service shop/web has no TCP port 81
              hint: use one of its ports: 80/TCP
        "#]]
        .assert_eq(&survey(&to(81)));
    }

    #[test]
    fn default_backend_answers_below_an_exact_path() {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = json!({"path": "/", "pathType": "Exact", "backend": backend});
        let world = changed([json!({"kind": "Ingress", "spec": {"defaultBackend": backend,
            "rules": [{"host": "shop.example.com", "http": {"paths": [path]}}]}})]);
        let first = |url| ask_url(&world, url).lines().next().map(str::to_owned).unwrap_or_default();
        assert_eq!(first("http://shop.example.com/"), "ok: Ingress shop/shop, rule /");
        assert_eq!(
            first("http://shop.example.com/x"),
            "ok: Ingress shop/shop, default backend, since no rule matches"
        );
    }
}
