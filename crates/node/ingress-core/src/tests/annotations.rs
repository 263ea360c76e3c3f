//! ingress-nginx's annotations, with the expectations of its documentation and end-to-end tests.

use super::*;
use crate::policy::{Affinity, IdleTimeouts};
use std::time::Duration;

const REGEX: (&str, &str) = ("use-regex", "true");

fn with_head<T>(request: &str, work: impl FnOnce(&Head<'_>) -> T) -> T {
    let (host, target) = request.split_at(request.find('/').unwrap());
    let (path, query) = target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
    work(&Head { host, path, query, method: &Method::GET, headers: &HeaderMap::new() })
}

fn rule(table: &Table, request: &str) -> Arc<Rule> {
    with_head(request, |head| table.plain[&80.into()].find(head).route.unwrap().rule.clone())
}

/// An Ingress for `a.com/app`.
fn annotated(annotations: &[(&str, &str)]) -> Objects {
    let mut objects = class();
    objects.ingress("web", &["Prefix a.com/app web"]).annotate(annotations);
    objects
}

/// The rule of such an Ingress, which must have no events.
fn rule_of(annotations: &[(&str, &str)]) -> Arc<Rule> {
    let outcome = annotated(annotations).outcome();
    assert_eq!(outcome.warnings, [], "{annotations:?}");
    rule(&outcome.table, "a.com/app")
}

#[test]
fn rewrite_target_annotation_rewrites_the_path_or_redirects() {
    for (path, target, request, want) in [
        ("/something(/|$)(.*)", "/$2", "/something", "/"),
        ("/something(/|$)(.*)", "/$2", "/something/", "/"),
        ("/something(/|$)(.*)", "/$2", "/SomeThing/new?q=1", "/new?q=1"),
        ("/foo/bar/(.+)", "/new/backend/$1", "/foo/bar/bar", "/new/backend/bar"),
        ("/something", "/", "/something/else", "/"),
        ("/", "/index.html", "/x", "/index.html"),
        ("/", "/", "/x", "unchanged"),
    ] {
        let mut objects = class();
        objects.ingress("web", &[&format!("Prefix a.com{path} web")]).annotate(&[("rewrite-target", target)]);
        let request = format!("a.com{request}");
        let rule = rule(&objects.outcome().table, &request);
        let new = with_head(&request, |head| rule.path.as_ref()?.target(head.path, head.query, 0));
        assert_eq!(new.as_deref().unwrap_or("unchanged"), want, "{path} {target}");
    }
    let mut objects = class();
    objects.ingress("web", &["Prefix a.com/(.*) web"]).annotate(&[("rewrite-target", "https://b.com/$1")]);
    objects.check(&[("a.com/x?y", "https://b.com/x?y")]);
}

#[test]
fn the_longest_path_wins_whether_it_is_a_regular_expression_or_not() {
    let mut objects = class();
    let plain = [
        "Prefix a.com/foo/bar/bar bar",
        "Prefix a.com/api api",
        "Prefix a.com/same old",
        "Exact a.com/foo/bar/one exact",
        "Prefix a.com/[a-z]+/x literal",
    ];
    objects.ingress("plain", &plain);
    let regexes = [
        "Prefix a.com/(.*) all",
        "Prefix a.com/foo/bar/[a-z]{3} three",
        "Prefix a.com/foo/.+ foo",
        "Prefix a.com/same new",
    ];
    objects.ingress("regex", &regexes).annotate(&[REGEX]).check(&[
        ("a.com/foo/bar/bar", "three"),
        ("a.com/FOO/bar/abcd", "three"),
        ("a.com/foo/bar/one", "exact"),
        ("a.com/foo/bar/1", "foo"),
        ("a.com/x/foo/1", "all"),
        ("a.com/api/v1", "api"),
        ("a.com/same/x", "old"),
        ("a.com/samely", "new"),
        ("a.com/abc/x", "all"),
    ]);
}

#[test]
fn a_path_that_does_not_compile_is_reported_and_blocks_no_other() {
    let mut objects = class();
    objects.ingress("web", &["Prefix a.com/(?!admin)(.*) web", "Prefix a.com/v[12] api"]).annotate(&[REGEX]);
    objects.check(&[("a.com/x", "404"), ("a.com/v2", "api")]);
    assert!(objects.events()[0].starts_with("InvalidPath: Path /(?!admin)(.*) is not routed"));
}

#[test]
fn incremental_update_turns_regex_matching_on_and_off() {
    let objects = |annotations: &[(&str, &str)]| {
        let mut objects = class();
        objects.ingress("web", &["Prefix a.com/v[12] web"]).annotate(annotations);
        objects
    };
    let (plain, regex) = (objects(&[]), objects(&[REGEX]));
    let mut draft = plain.outcome().draft;
    for (old, new, want) in [(&plain, &regex, "web"), (&regex, &plain, "404")] {
        let (old, new) = (old.world(), new.world());
        draft.change(Some(old.ingresses[0]), Some(new.ingresses[0]), &new, &FakeLookup).unwrap();
        assert_eq!(destination(&draft.table(), "GET a.com/v1"), want);
    }
}

#[test]
fn ssl_redirect_annotations_redirect_to_https_except_acme_challenges() {
    let paths = ["Prefix a.com/ web", "Prefix b.org/ web", "Prefix a.com/.well-known/acme-challenge acme"];
    let (tls, none) = (json!([{"hosts": ["*.com"], "secretName": "x"}]), json!([]));
    for (tls, annotations, a, b) in [
        (&tls, &[][..], "web", "web"),
        (&tls, &[("ssl-redirect", "false")], "web", "web"),
        (&tls, &[("ssl-redirect", "true")], "https://a.com/x?y", "web"),
        (&none, &[("ssl-redirect", "true")], "web", "web"),
        (
            &none,
            &[("force-ssl-redirect", "true"), ("ssl-redirect", "false")],
            "https://a.com/x?y",
            "https://b.org/",
        ),
    ] {
        let mut objects = class();
        objects.add("Ingress", "web", json!({"rules": rules(&paths), "tls": tls})).annotate(annotations);
        objects.check(&[("a.com/x?y", a), ("b.org/", b), ("a.com/.well-known/acme-challenge/1", "acme")]);
        let table = objects.outcome().table;
        let forwards =
            |found: RouteLookup<'_>| matches!(found.route.unwrap().rule.action, Action::Forward(_));
        assert!(with_head("a.com/x", |head| forwards(table.plain[&80.into()].find_offloaded(head))));
        assert!(
            a == "web" || with_head("a.com/x", |head| forwards(table.secure[&443.into()].routes.find(head)))
        );
    }
}

#[test]
fn app_root_permanent_and_temporal_redirect_annotations_redirect() {
    let objects = annotated(&[("app-root", "/app")]);
    objects.check(&[
        ("a.com/?q host=a.com:8080", "http://a.com:8080/app"),
        ("a.com/app", "web"),
        ("a.com/x", "404"),
    ]);
    let url = "https://b.com$request_uri";
    for (annotations, want) in [
        (&[("permanent-redirect", url)][..], 301),
        (&[("permanent-redirect", url), ("permanent-redirect-code", "308")], 308),
        (&[("permanent-redirect", url), ("temporal-redirect", url)], 302),
    ] {
        annotated(annotations).check(&[("a.com/app?q", "https://b.com/app?q")]);
        assert!(
            matches!(&rule_of(annotations).action, Action::Redirect(redirect) if redirect.status == want)
        );
    }
}

#[test]
fn the_sign_in_url_says_where_to_return_to() {
    let back = "http://a.com%2Fapp%3Fq";
    for (url, parameter, want) in [
        ("https://login.com/", "", format!("https://login.com/?rd={back}")),
        ("https://login.com/?x=1", "next", format!("https://login.com/?x=1&next={back}")),
        ("https://$host/start?rd=$escaped_request_uri", "", "https://a.com/start?rd=%2Fapp%3Fq".to_owned()),
    ] {
        let rule = rule_of(&[
            ("auth-url", "http://login.d.svc/"),
            ("auth-signin", url),
            ("auth-signin-redirect-param", parameter),
        ]);
        let signin = rule.access.as_ref().unwrap().external_auth(None).unwrap().signin.as_ref().unwrap();
        assert_eq!(with_head("a.com/app?q", |head| signin.expand(head, false)), want);
    }
}

#[test]
fn backend_protocol_annotation_selects_http2_and_tls() {
    for (protocol, want) in
        [("HTTP", (false, false)), ("https", (false, true)), ("GRPC", (true, false)), ("GRPCS", (true, true))]
    {
        let table = annotated(&[("backend-protocol", protocol)]).outcome().table;
        assert_eq!((table.backends[0].http2, table.backends[0].tls.is_some()), want, "{protocol}");
    }
}

#[test]
fn ssl_passthrough_streams_a_host_to_its_root_path_backend() {
    let mut objects = class();
    objects.ingress("web", &["Prefix a.com/api api", "Prefix a.com/ web", "Prefix b.com/api api"]);
    objects.annotate(&[("ssl-passthrough", "true"), ("allowlist-source-range", "10.0.0.0/8")]);
    let table = objects.outcome().table;
    let secure = &table.secure[&443.into()];
    let stream = secure.stream("a.com").unwrap();
    let backend = &table.backends[stream.split.pick(|| 0).unwrap().backend.unwrap()];
    assert_eq!((stream.mode, backend.service.as_str(), &backend.tls), (TlsMode::Passthrough, "web", &None));
    assert_eq!(stream.access.as_ref().unwrap().check("192.0.2.1".parse().ok()), Verdict::Forbidden);
    assert!(secure.stream("b.com").is_none());
    assert!(matches!(&objects.events()[..], [event] if event.contains("not passed through for host b.com")));
    // Requests on port 80 reach the same backend, which expects TLS.
    let backend = rule(&table, "a.com/").hands_on().unwrap().pick(|| 0).unwrap().backend.unwrap();
    assert!(table.backends[backend].tls.is_some());
}

#[test]
fn annotations_set_body_limit_timeouts_and_rate_limits() {
    let plain = rule_of(&[]);
    assert_eq!((plain.body_limit, plain.timeouts), (None, IdleTimeouts::default()));
    for (size, want) in [("0", None), ("100", Some(100)), ("8M", Some(8 << 20)), ("5g", Some(5 << 30))] {
        assert_eq!(rule_of(&[("proxy-body-size", size)]).body_limit, want, "{size}");
    }
    let rule =
        rule_of(&[("proxy-connect-timeout", "1"), ("proxy-read-timeout", "2"), ("proxy-send-timeout", "3")]);
    let [connect, read, send] = [1, 2, 3].map(|seconds| Some(Duration::from_secs(seconds)));
    assert_eq!(rule.timeouts, IdleTimeouts { connect, read, send });
    let limits = |annotations: &[(&str, &str)]| -> Vec<_> {
        let limits = rule_of(annotations).rate_limits.clone().into_iter();
        limits
            .map(|limit| (limit.requests, limit.period.as_secs(), limit.burst, limit.exempt.len()))
            .collect()
    };
    assert_eq!(limits(&[("limit-rps", "2"), ("limit-rpm", "30")]), [(2, 1, 10, 0), (30, 60, 150, 0)]);
    let tuned = [("limit-rps", "2"), ("limit-burst-multiplier", "1"), ("limit-whitelist", "10.0.0.0/8")];
    assert_eq!(limits(&tuned), [(2, 1, 2, 1)]);
    assert_eq!(limits(&[("limit-rps", "0")]), []);
}

#[test]
fn cors_annotations_set_the_policy_and_warn_of_invalid_origins() {
    assert_eq!(rule_of(&[("cors-max-age", "5")]).cors, None);
    let cors = rule_of(&[("enable-cors", "true")]).cors.clone().unwrap();
    assert_eq!((&cors.origins[..], cors.credentials, cors.max_age), (&["*".to_owned()][..], true, 1_728_000));
    for (origins, want, events) in [
        ("https://a.com:8443, http://*.b.com,", &["https://a.com:8443", "http://*.b.com"][..], 0),
        ("https://a.com, *", &["*"], 0),
        ("https://a.com/, null", &["null"], 1),
        ("a.com", &[], 1),
    ] {
        let outcome = annotated(&[("enable-cors", "true"), ("cors-allow-origin", origins)]).outcome();
        assert_eq!(rule(&outcome.table, "a.com/app").cors.as_ref().unwrap().origins, want);
        assert_eq!(outcome.warnings.len(), events, "{origins}");
    }
}

#[test]
fn affinity_annotations_configure_the_session_cookie() {
    let affinity =
        |annotations: &[(&str, &str)]| Affinity::clone(rule_of(annotations).affinity.as_ref().unwrap());
    let default = affinity(&[("affinity", "cookie")]);
    assert_eq!((default.cookie.as_str(), default.path.as_str()), ("INGRESSCOOKIE", "/app"));
    let tuned = affinity(&[
        ("affinity", "cookie"),
        ("affinity-mode", "persistent"),
        ("session-cookie-name", "route"),
        ("session-cookie-path", "/"),
        ("session-cookie-samesite", "lax"),
        ("session-cookie-max-age", "60"),
    ]);
    let (cookie, path, same_site) = ("route".to_owned(), "/".to_owned(), Some("Lax".to_owned()));
    assert_eq!(tuned, Affinity { cookie, path, same_site, max_age: Some(60), ..default });
}

#[test]
fn every_value_without_effect_gets_an_event() {
    let https = ("backend-protocol", "HTTPS");
    for (annotations, served, event) in [
        (&[("proxy-read-timeout", "60s")][..], "web", "InvalidAnnotation: An invalid value is ignored"),
        (&[("proxy-body-size", "1mb")], "web", "InvalidAnnotation: An invalid value is ignored"),
        (&[("backend-protocol", "FCGI")], "web", "InvalidAnnotation: An invalid value is ignored"),
        (&[("app-root", "https://b.com/")], "web", "InvalidAnnotation: An invalid value is ignored"),
        (
            &[("session-cookie-name", "a; Domain=com")],
            "web",
            "InvalidAnnotation: An invalid value is ignored",
        ),
        (&[("rewrite-target", "/x$request_uri")], "500", "InvalidAnnotation: All requests get status 500"),
        (&[https, ("proxy-ssl-verify", "on")], "500", "InvalidAnnotation: All requests get status 500"),
        (&[("limit-connections", "5")], "web", "UnsupportedAnnotation"),
        (&[("affinity-mode", "balanced")], "web", "UnsupportedAnnotation"),
        (&[("canary-weight", "5")], "web", "UnsupportedAnnotation"),
        (&[("ingress.kubernetes.io/rewrite-target", "/")], "web", "UnsupportedAnnotation"),
    ] {
        let objects = annotated(annotations);
        objects.check(&[("a.com/app", served)]);
        let (name, _) = annotations.last().unwrap();
        let events = objects.events();
        assert!(
            matches!(&events[..], [only] if only.starts_with(event) && only.contains(name)),
            "{events:?}"
        );
    }
}

#[test]
fn an_empty_optional_annotation_counts_as_absent() {
    let empty = [
        "auth-url",
        "auth-type",
        "auth-signin",
        "auth-method",
        "auth-realm",
        "auth-snippet",
        "satisfy",
        "enable-modsecurity",
        "limit-connections",
    ];
    let objects = annotated(&empty.map(|name| (name, " ")));
    objects.check(&[("a.com/app", "web")]);
    assert_eq!(objects.outcome().warnings, []);
    annotated(&[("auth-url", "http://auth/"), ("auth-signin", ""), ("satisfy", "")])
        .check(&[("a.com/app", "ask")]);
    for name in ["auth-tls-secret", "denylist-source-range"] {
        annotated(&[(name, "")]).check(&[("a.com/app", "403")]);
    }
}

#[test]
fn an_ingress_takes_other_spellings_of_its_path() {
    let mut objects = class();
    objects.ingress(
        "web",
        &[
            "Prefix a.com/ rest",
            "Prefix a.com/api/v1 web",
            "Prefix a.com/a%20b web",
            "Exact b.com/\u{e9} web",
        ],
    );
    for request in ["a.com//api/v1", "a.com/api//v1/x", "a.com/%61pi/v1", "a.com/a%20b", "b.com/%C3%A9"] {
        objects.check(&[(request, "web")]);
    }
    objects.check(&[("a.com/api%2Fv1", "rest"), ("a.com/%2561pi/v1", "rest")]);
}
