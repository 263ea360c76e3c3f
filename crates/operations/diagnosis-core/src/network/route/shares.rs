//! Which backends of a rule can get a request, and which share each takes.

use super::gateway_api::namespace_of;
use isopod_api::Value;
use isopod_api::view::gateway::{BackendRef, Route};
use isopod_ingress_core::policy::{Canary, CanaryHeader};
use isopod_ingress_core::{Backend, Table};

/// A backend of a rule that has several.
pub(super) struct Share<'t> {
    pub(super) backend: &'t Backend,
    /// `None` if it gets no requests.
    pub(super) requests: Option<String>,
}

fn part(weight: u64, total: u64) -> Option<String> {
    match (weight * 100).checked_div(total).filter(|_| weight > 0)? {
        0 => Some("under 1% of the requests".to_owned()),
        100.. => Some("all requests".to_owned()),
        percent => Some(format!("{percent}% of the requests")),
    }
}

/// A share by weight, and the requests that a header or a cookie selects.
fn requests(part: Option<String>, selectors: [Option<String>; 2]) -> Option<String> {
    let selectors = selectors.into_iter().flatten().collect::<Vec<_>>().join(" or ");
    match part {
        part if selectors.is_empty() => part,
        None => Some(format!("only requests with {selectors}")),
        Some(part) => Some(format!("{part} by weight, and those with {selectors}")),
    }
}

/// The shares of the main backend and of the canary.
pub(super) fn of_canary<'t>(table: &'t Table, main: &'t Backend, canary: &Canary) -> Option<[Share<'t>; 2]> {
    let total = u64::from(canary.total.max(1));
    let weight = u64::from(canary.weight.min(canary.total));
    let cookie = |value: &str| canary.cookie.as_ref().map(|name| format!("the cookie {name}={value}"));
    let (selecting, excluding) = match &canary.header {
        None => (None, None),
        Some((name, CanaryHeader::AlwaysOrNever)) => {
            (Some(format!("the header {name}: always")), Some(format!("the header {name}: never")))
        }
        Some((name, CanaryHeader::Value(value))) => (Some(format!("the header {name}: {value}")), None),
        Some((name, CanaryHeader::Pattern(_))) => (Some(format!("a matching header {name}")), None),
    };
    let of_canary = requests(part(weight, total), [selecting, cookie("always")]);
    let of_main = if weight == 0 && of_canary.is_some() {
        Some("all requests that do not ask for the canary".to_owned())
    } else {
        requests(part(total - weight, total), [excluding, cookie("never")])
    };
    Some([
        Share { backend: main, requests: of_main },
        Share { backend: table.backends.get(canary.backend)?, requests: of_canary },
    ])
}

/// The shares of the HTTPRoute's rule that has these backends; `None` if several rules weigh them differently.
pub(super) fn of_route<'t>(route: &Value, backends: &[&'t Backend]) -> Option<Vec<Share<'t>>> {
    let weight = |reference: &BackendRef| reference.weight().map_or(1, i64::unsigned_abs);
    let names = |reference: &BackendRef, backend: &Backend| {
        reference.name() == backend.service
            && namespace_of(reference.as_object_reference(), route.metadata().namespace())
                == backend.namespace
    };
    let mut candidates = route.view::<Route>().spec().rules().iter().filter_map(|rule| {
        let used = || rule.backend_refs().iter().filter(|reference| weight(reference) > 0);
        let fits = used().count() == backends.len()
            && used().zip(backends).all(|(reference, backend)| names(reference, backend));
        fits.then(|| used().map(weight).collect::<Vec<_>>())
    });
    let weights =
        candidates.next().filter(|first| first.len() > 1 && candidates.all(|other| other == *first))?;
    let total = weights.iter().sum();
    let shares = backends.iter().zip(weights);
    Some(shares.map(|(backend, weight)| Share { backend, requests: part(weight, total) }).collect())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::{Value, json};

    use crate::network::testing::{ask_url, changed, gateway_shop, survey};

    const URL: &str = "http://shop.example.com/";

    fn spec(host: &str, service: &str) -> Value {
        let path = json!({"path": "/", "pathType": "Prefix",
            "backend": {"service": {"name": service, "port": {"number": 80}}}});
        json!({"rules": [{"host": host, "http": {"paths": [path]}}]})
    }

    fn canary(host: &str, service: &str, (name, value): (&str, &str)) -> Value {
        let key = format!("nginx.ingress.kubernetes.io/canary-{name}");
        let annotations = json!({"nginx.ingress.kubernetes.io/canary": "true", key.as_str(): value});
        json!({"kind": "Ingress", "metadata": {"name": "next", "annotations": annotations},
            "spec": spec(host, service)})
    }

    #[test]
    fn canary_is_followed_if_it_can_get_requests() {
        let with = |setting| ask_url(&changed([canary("shop.example.com", "web", setting)]), URL);
        let without_pods =
            |weight| ask_url(&changed([canary("shop.example.com", "gone", ("weight", weight))]), URL);
        let settings = [("weight", "100"), ("weight", "30"), ("by-header", "beta"), ("by-cookie", "beta")];
        assert!(!without_pods("0").contains("problem"));
        assert!(
            without_pods("30").contains("gets no requests while it has no ready pod\nproblem ServiceMissing")
        );
        expect![[r#"
            ok: Ingress shop/shop, rule /
            ok: the main Service web gets no requests for this URL, so it is not checked
            ok: the canary's Service web gets all requests
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: Ingress shop/shop, rule /
            ok: the main Service web gets 70% of the requests
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: the canary's Service web gets 30% of the requests
            ok: Ingress shop/shop, rule /
            ok: the main Service web gets all requests that do not ask for the canary
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: the canary's Service web gets only requests with the header beta: always
            ok: Ingress shop/shop, rule /
            ok: the main Service web gets all requests that do not ask for the canary
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: the canary's Service web gets only requests with the cookie beta=always
        "#]]
        .assert_eq(&settings.map(with).concat());
    }

    #[test]
    fn main_service_without_requests_is_no_problem() {
        let main = json!({"kind": "Ingress", "spec": spec("shop.example.com", "gone")});
        let world = changed([main, canary("shop.example.com", "web", ("weight", "100"))]);
        expect![[r#"
            ok: Ingress shop/shop, rule /
            ok: the main Service gone gets no requests for this URL, so it is not checked
            ok: the canary's Service web gets all requests
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(&world, URL));
    }

    #[test]
    fn canary_needs_a_main_ingress() {
        let world = changed([canary("lone.example.com", "web", ("weight", "10"))]);
        assert_eq!(ask_url(&world, "http://lone.example.com/"), survey(&world));
        expect![[r#"
            problem CanaryIgnored: The canary gets no requests for lone.example.com/: no other Ingress in the namespace has that host, path and path type
              hint: create the main Ingress in this namespace, or remove the canary annotations
        "#]].assert_eq(&survey(&world));
    }

    #[test]
    fn weighted_backends_have_their_shares() {
        let to = |weight: u32| json!({"name": "web", "port": 80, "weight": weight});
        let world = gateway_shop(&json!({"spec": {"rules": [{"backendRefs": [to(3), to(0), to(1)]}]}}));
        expect![[r#"
            unknown: cannot check the name api.example.com: not available
            ok: HTTPRoute shop/api
            ok: Service web gets 75% of the requests
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
            ok: Service web gets 25% of the requests
        "#]]
        .assert_eq(&ask_url(&world, "http://api.example.com/"));
    }
}
