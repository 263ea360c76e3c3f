//! Tests of which of a client's headers reach the backend, on the fast path and the general path.

use super::in_memory::{CLIENT, Setup, table};
use super::requests::send;

const RESERVED: [&str; 10] = [
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "X-Forwarded-Proto",
    "X-Forwarded-Scheme",
    "X-Real-Ip",
    "X-Scheme",
    "X-Original-Forwarded-For",
    "X-Original-Forwarded-Host",
    "Proxy",
];
const FROM_PROXIES: [&str; 6] = [
    "forwarded",
    "ssl-client-subject-dn",
    "ssl-client-verify",
    "x-forwarded-client-cert",
    "x-forwarded-prefix",
    "x-forwarded-ssl",
];

/// Those of the `names` whose values reach the backend of `host`, which must be the same on both paths.
fn passed(setup: Setup<'_>, host: &str, names: &[impl AsRef<str>]) -> Vec<String> {
    let lines: String = names.iter().map(|name| format!("{}: from-client\r\n", name.as_ref())).collect();
    let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\n{lines}\r\n");
    let [fast, general] = [true, false].map(|fast_path| {
        let headers = send(Setup { fast_path, ..setup }, request.as_bytes()).served.remove(0).headers;
        headers
            .into_iter()
            .filter(|(_, value)| value == "from-client")
            .map(|(name, _)| name)
            .collect::<Vec<_>>()
    });
    assert_eq!(fast, general);
    fast
}

#[test]
fn reserved_headers_of_a_client_do_not_reach_the_backend() {
    let names = [&RESERVED[..], &FROM_PROXIES, &["X-Request-Id"]].concat();
    for host in ["a.com", "g.com"] {
        assert_eq!(passed(Setup::default(), host, &names), ["x-request-id"]);
    }
}

#[test]
fn a_trusted_proxy_may_describe_the_client_and_its_certificate() {
    let trusted = Setup { is_trusted: true, ..Setup::default() };
    assert_eq!(passed(trusted, "a.com", &[&RESERVED[..], &FROM_PROXIES].concat()), FROM_PROXIES);
}

#[test]
fn an_ingress_drops_names_with_underscores_unless_it_enables_them() {
    let names = ["api_key", "plain", "x.y"];
    assert_eq!(passed(Setup::default(), "a.com", &names), ["plain"]);
    assert_eq!(passed(Setup::default(), "g.com", &names), names, "a route passes them on");
    let table = table(&[("isopod.io/enable-underscores-in-headers", "true")]);
    assert_eq!(passed(Setup { table: &table, ..Setup::default() }, "a.com", &names), names);
}

#[test]
fn other_spellings_of_protected_headers_never_reach_the_backend() {
    let table = table(&[("isopod.io/enable-underscores-in-headers", "true")]);
    let setup = Setup { table: &table, is_trusted: true, ..Setup::default() };
    let protected = [&RESERVED[..], &FROM_PROXIES[1..], &["Content-Length", "Transfer-Encoding"]].concat();
    for (host, separator) in [("a.com", "_"), ("g.com", "_"), ("g.com", "."), ("a.com", "~")] {
        let names: Vec<_> = protected.iter().map(|name| name.replace('-', separator)).collect();
        assert_eq!(passed(setup, host, &names), Vec::<String>::new());
    }
}

#[test]
fn the_connection_header_cannot_remove_what_the_proxy_sets() {
    let request =
        format!("GET / HTTP/1.1\r\nhost: a.com\r\nconnection: host, {}\r\n\r\n", RESERVED.join(", "));
    let headers = send(Setup::default(), request.as_bytes()).served.remove(0).headers;
    let values: Vec<_> = headers.iter().map(|(_, value)| value.to_str().unwrap()).collect();
    assert_eq!(
        values,
        ["a.com", "192.0.2.7", "a.com", "80", "http", "http", "192.0.2.7", "generated", "http"]
    );
}

#[test]
fn a_client_that_is_exempt_from_the_auth_service_cannot_set_its_headers() {
    let table = table(&[
        ("nginx.ingress.kubernetes.io/auth-url", "http://auth.d.svc.cluster.local/"),
        ("nginx.ingress.kubernetes.io/auth-response-headers", "X-User"),
        ("nginx.ingress.kubernetes.io/allowlist-source-range", CLIENT.to_string().as_str()),
        ("nginx.ingress.kubernetes.io/satisfy", "any"),
        ("isopod.io/enable-underscores-in-headers", "true"),
    ]);
    let setup = Setup { table: &table, ..Setup::default() };
    assert_eq!(passed(setup, "a.com", &["x-user", "x_user", "x-other"]), ["x-other"]);
}
