//! Canary Ingresses. [`destination`] draws 50 for their weights.

use super::*;

const CANARY: (&str, &str) = ("canary", "true");
const ALL: (&str, &str) = ("canary-weight", "100");

/// A canary for `a.com/`, and a main Ingress that is newer.
fn pair(canary: &[(&str, &str)], main: &[(&str, &str)]) -> Objects {
    let mut objects = class();
    objects.ingress("canary", &["Prefix a.com/ next"]).annotate(&[&[CANARY][..], canary].concat());
    objects.ingress("main", &["Prefix a.com/ web", "Prefix a.com/api api"]).annotate(main);
    objects
}

#[test]
fn canary_annotations_route_by_header_then_cookie_then_weight() {
    let (header, cookie) = (("canary-by-header", "X-Next"), ("canary-by-cookie", "next"));
    let (value, pattern) = (("canary-by-header-value", "yes"), ("canary-by-header-pattern", "v[23]"));
    for (annotations, request, want) in [
        (&[][..], "a.com/", "web"),
        (&[("canary-weight", "51")], "a.com/", "next"),
        (&[("canary-weight", "50")], "a.com/", "web"),
        (&[("canary-weight", "40"), ("canary-weight-total", "40")], "a.com/", "web"),
        (&[ALL], "a.com/api", "api"),
        (&[header], "a.com/ x-next=always", "next"),
        (&[header, ALL], "a.com/ x-next=never", "web"),
        (&[header, value], "a.com/ x-next=yes", "next"),
        (&[header, value], "a.com/ x-next=always", "web"),
        (&[header, pattern], "a.com/ x-next=app-v2.1", "next"),
        (&[header, value, pattern], "a.com/ x-next=v2", "web"),
        (&[header, cookie], "a.com/ cookie=next=always", "next"),
        (&[header, cookie], "a.com/ x-next=never cookie=next=always", "web"),
    ] {
        let objects = pair(annotations, &[]);
        objects.check(&[(request, want)]);
        assert_eq!(objects.events(), [""; 0], "{annotations:?}");
    }
}

#[test]
fn a_canary_has_the_restrictions_and_the_protocol_of_its_main_ingress() {
    let allow = ("allowlist-source-range", "10.0.0.0/8");
    for canary in [&[ALL][..], &[ALL, allow]] {
        let objects = pair(canary, &[allow, ("backend-protocol", "GRPC")]);
        objects.check(&[("a.com/ from=10.0.0.1", "next"), ("a.com/ from=192.0.2.1", "403")]);
        assert!(objects.outcome().table.backends.from(0).all(|backend| backend.http2));
    }
    let objects = pair(&[ALL, allow], &[]);
    objects.check(&[("a.com/ from=192.0.2.1", "web")]);
    assert!(objects.events()[0].contains("its access annotations differ"));
}

#[test]
fn unusable_canaries_get_no_traffic_and_an_event() {
    for (name, rule, event) in [
        ("other/second", "Prefix a.com/api second", "no other Ingress in the namespace"),
        ("second", "Exact a.com/api second", "no other Ingress in the namespace"),
        ("second", "Prefix b.com/ second", "no other Ingress in the namespace"),
        ("second", "Prefix a.com/ second", "an older canary"),
        ("second", "Prefix a.com/api restricted", "konghq.com/plugins"),
    ] {
        let mut objects = pair(&[ALL], &[]);
        objects.ingress(name, &[rule]).annotate(&[CANARY, ALL]);
        objects.check(&[("a.com/", "next"), ("a.com/api", "api"), ("b.com/", "404")]);
        let events = objects.events();
        assert!(matches!(&events[..], [only] if only.contains(event)), "{rule}: {events:?}");
    }
}

#[test]
fn a_new_weight_needs_no_full_evaluation() {
    let steps = [&[][..], &[ALL], &[ALL, ("denylist-source-range", "10.0.0.1")], &[ALL], &[]];
    let steps = steps.map(|canary| pair(canary, &[]));
    let mut draft = steps[0].outcome().draft;
    for (step, want) in steps.windows(2).zip(["next", "web", "next", "web"]) {
        let (old, mut world) = (step[0].world().ingresses[0], step[1].world());
        let new = std::mem::take(&mut world.ingresses)[0];
        let (_, warnings) = draft.change(Some(old), Some(new), &world, &FakeLookup).unwrap();
        assert_eq!(warnings, step[1].outcome().warnings);
        assert_eq!(
            ["GET a.com/", "GET a.com/api"].map(|request| destination(&draft.table(), request)),
            [want, "api"]
        );
    }
    let world = steps[0].world();
    for gone in &world.ingresses {
        assert!(draft.change(Some(*gone), None, &world, &FakeLookup).is_none());
    }
}
