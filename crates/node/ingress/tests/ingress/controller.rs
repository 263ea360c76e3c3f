//! Integration tests of the controller against a fake API server.

use isopod_api::view::View;
use isopod_api::view::core::Event;
use isopod_client::Informers;
use isopod_ingress::{Config, Neighbours};
use isopod_pki::{Identity, Leaf};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, isolated};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const CLASSES: &str = "apis/networking.k8s.io/v1/ingressclasses";
const INGRESSES: &str = "apis/networking.k8s.io/v1/ingresses";
const SERVICES: &str = "api/v1/services";
const SECRETS: &str = "api/v1/secrets";
const SLICES: &str = "apis/discovery.k8s.io/v1/endpointslices";
const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// Runs a test in a network namespace. A proxy prefers a fixed port, which that of another test takes once it is free.
fn in_own_network(test: impl Future<Output = ()> + Send) {
    isolated(|| {
        // Some requests block this thread while the workers respond.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.unwrap().block_on(test);
    });
}

async fn becomes<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds().await {
        assert!(Instant::now() < deadline, "{what} did not come true");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A server that answers everything with its name.
async fn server(name: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while stream.read(&mut buffer).await.is_ok_and(|length| length > 0) {
                    let text = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{name}", name.len());
                    stream.write_all(text.as_bytes()).await.unwrap();
                }
            });
        }
    });
    port
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "d"}, "spec": spec})
}

fn slice(port: u16, ready: bool) -> Value {
    json!({"metadata": {"name": "web-1", "namespace": "d", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"port": port}],
        "endpoints": [{"addresses": ["127.0.0.1"], "conditions": {"ready": ready}}]})
}

fn ingress(tls: Value) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    object(
        "web",
        json!({"ingressClassName": "isopod", "tls": tls, "rules": [{"host": "a.com", "http": {"paths": paths}}]}),
    )
}

/// The port at which the proxy serves another one.
fn port(api: &FakeApi, of: u16) -> Option<u64> {
    api.get(SLICES, "kube-system", &format!("ingress-{of}-node-1"))?["ports"][0]["port"].as_u64()
}

async fn curl(arguments: &[&str]) -> String {
    let mut curl = tokio::process::Command::new("curl");
    let output = curl.args(["-s", "--max-time", "10"]).args(arguments).output().await.expect("curl");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn config(listen: Vec<IpAddr>, neighbours: Option<Neighbours>) -> Config {
    Config {
        node_name: "node-1".into(),
        tls_options: Default::default(),
        start: Timestamp::now(),
        listen,
        neighbours,
        pod_cidrs: vec!["10.42.0.0/16".parse().unwrap()],
        cluster_domain: "cluster.local".into(),
        trusted_proxies: Default::default(),
        acme: None,
        dedicates_gateways: false,
    }
}

#[test]
fn controller_follows_ingress_service_and_secret_changes() {
    in_own_network(async {
        let api = FakeApi::default();
        let config = config(vec![[127, 0, 0, 1].into()], None);
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(isopod_ingress::run(config, api.client().into(), shutdown.clone()));
        becomes("the class", || std::future::ready(api.get(CLASSES, "", "isopod").is_some())).await;
        assert_eq!(api.get(CLASSES, "", "isopod").unwrap()["metadata"]["annotations"][DEFAULT], "true");
        assert!(
            api.get(SERVICES, "kube-system", "ingress-80").is_none(),
            "nothing is served that nobody uses"
        );

        // An Ingress opens a port, and says where it is once that is known.
        api.put(SERVICES, object("web", json!({"ports": [{"port": 80}]})));
        api.put(SLICES, slice(server("one").await, true));
        api.put(INGRESSES, ingress(json!([])));
        becomes("a port", || std::future::ready(port(&api, 80).is_some())).await;
        let mut service = api.get(SERVICES, "kube-system", "ingress-80").unwrap();
        assert_eq!(service["spec"]["externalTrafficPolicy"], "Local");
        service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        api.put(SERVICES, service);
        becomes("the address", || {
            let status = api.get(INGRESSES, "d", "web").unwrap()["status"].clone();
            std::future::ready(status == json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}))
        })
        .await;
        let plain = format!("http://127.0.0.1:{}/", port(&api, 80).unwrap());
        let ask = || async { curl(&["-H", "host: a.com", &plain]).await };
        becomes("the server", || async { ask().await == "one" }).await;

        // A slice that another server expires comes back before the periodic resync.
        api.delete(SLICES, "kube-system", "ingress-80-node-1");
        becomes("the slice again", || std::future::ready(port(&api, 80).is_some())).await;

        // Adding, changing and deleting another Ingress does not affect the first.
        let other = |host: &str| {
            let mut other = ingress(json!([]));
            other["metadata"]["name"] = json!("other");
            other["spec"]["rules"][0]["host"] = json!(host);
            other
        };
        let ask_for = async |host: &str| curl(&["-H", &format!("host: {host}"), &plain]).await;
        for host in ["b.com", "c.com"] {
            api.put(INGRESSES, other(host));
            becomes(host, || async { ask_for(host).await == "one" }).await;
        }
        assert!(ask_for("b.com").await.starts_with("no Ingress"));
        becomes("its address", || {
            let status = api.get(INGRESSES, "d", "other").unwrap()["status"].clone();
            std::future::ready(status == json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}))
        })
        .await;
        api.delete(INGRESSES, "d", "other");
        becomes("its end", || async { ask_for("c.com").await.starts_with("no Ingress") }).await;
        assert_eq!(ask().await, "one");

        // Connections outlive every change.
        let mut kept = TcpStream::connect(("127.0.0.1", port(&api, 80).unwrap() as u16)).await.unwrap();
        let mut on_kept = async || {
            kept.write_all(b"GET / HTTP/1.1\r\nhost: a.com\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            while !answer.ends_with("one") && !answer.ends_with("two") {
                let mut buffer = [0; 1024];
                let length = kept.read(&mut buffer).await.unwrap();
                assert!(length > 0, "the connection was cut");
                answer.push_str(&String::from_utf8_lossy(&buffer[..length]));
            }
            answer
        };
        assert!(on_kept().await.ends_with("one"));
        api.put(SLICES, slice(server("two").await, true));
        becomes("the other server", || async { ask().await == "two" }).await;
        assert!(on_kept().await.ends_with("two"));

        // TLS with the certificate that is there at the time.
        api.put(INGRESSES, ingress(json!([{"hosts": ["a.com"], "secretName": "cert"}])));
        becomes("a port with TLS", || std::future::ready(port(&api, 443).is_some())).await;
        let tls = port(&api, 443).unwrap();
        let (url, at) = (format!("https://a.com:{tls}/"), format!("a.com:{tls}:127.0.0.1"));
        becomes("a certificate of nobody", || async {
            curl(&["--resolve", &at, &url]).await.is_empty()
                && curl(&["-k", "--resolve", &at, &url]).await == "two"
        })
        .await;
        let now = jiff::Timestamp::now();
        for kind in ["kubernetes.io/tls", "kubernetes.io/tls", "Opaque"] {
            if kind == "Opaque" {
                api.delete(SECRETS, "d", "cert");
            }
            let identity = Identity::server("a.com", ["a.com".to_owned()], []);
            let leaf = Leaf::self_signed(&identity, Duration::from_secs(3600), now).unwrap();
            let file = std::env::temp_dir().join(format!("isopod-ingress-test-{}.pem", std::process::id()));
            std::fs::write(&file, &leaf.certificate_pem).unwrap();
            use base64::Engine;
            let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
            let data = json!({"tls.crt": encode(&leaf.certificate_pem), "tls.key": encode(&leaf.key_pem)});
            api.put(
                SECRETS,
                json!({"metadata": {"name": "cert", "namespace": "d"}, "type": kind, "data": data}),
            );
            let trusted = file.to_string_lossy().into_owned();
            becomes("its certificate", || async {
                curl(&["--cacert", &trusted, "--resolve", &at, &url]).await == "two"
            })
            .await;
            std::fs::remove_file(&file).unwrap();
        }
        assert_eq!(curl(&["-k", "--http1.1", "--resolve", &at, &url]).await, "two");
        assert!(on_kept().await.ends_with("two"));

        // A Service without endpoints, and at last no Ingress.
        api.put(SLICES, slice(1, false));
        becomes("503", || async { ask().await.starts_with("the Service has no ready endpoint") }).await;
        api.delete(SERVICES, "d", "web");
        let events = Informers::new(api.client().into(), shutdown.clone()).get::<Event>();
        becomes("an event", || {
            std::future::ready(events.store().list().iter().any(|event| event.reason() == "BackendNotFound"))
        })
        .await;
        api.delete(INGRESSES, "d", "web");
        becomes("the end", || {
            let gone = api.get(SERVICES, "kube-system", "ingress-80").is_none() && port(&api, 443).is_none();
            std::future::ready(gone)
        })
        .await;
        assert!(ask().await.is_empty(), "nobody listens");
        shutdown.cancel();
        running.await.unwrap();
    });
}

/// The response that a client in a namespace gets; empty if it is rejected.
fn ask(from: &Netns, at: SocketAddr) -> String {
    let ask = || -> std::io::Result<String> {
        let mut stream = std::net::TcpStream::connect_timeout(&at, Duration::from_secs(10))?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    from.within(|| ask().unwrap_or_default())
}

/// When listening on the node's own IPs, clients come through the Service's port and other nodes directly.
async fn on_a_node() {
    let (node, outside, other) = (Netns::current(), Netns::new(), Netns::new());
    node.join("eth0", "192.0.2.1/24", &outside, "eth0", "192.0.2.2/24");
    node.join("eth1", "198.51.100.1/24", &other, "eth0", "198.51.100.2/24");
    for (host, address, link) in [
        (&node, "2001:db8::1/64", "eth0"),
        (&outside, "2001:db8::2/64", "eth0"),
        (&node, "2001:db8:1::1/64", "eth1"),
        (&other, "2001:db8:1::2/64", "eth0"),
    ] {
        host.run(&format!("ip address add {address} dev {link} nodad"));
    }
    other.run("ip route add 192.0.2.1 via 198.51.100.1");
    other.run("ip route add 2001:db8::1 via 2001:db8:1::1");

    let api = FakeApi::default();
    let addresses = ["198.51.100.2", "2001:db8:1::2", "node-2"].map(|address| json!({"address": address}));
    api.put("api/v1/nodes", json!({"metadata": {"name": "node-2"}, "status": {"addresses": addresses}}));
    api.put(SERVICES, object("web", json!({"ports": [{"port": 80}]})));
    api.put(SLICES, slice(server("one").await, true));
    let mut old = ingress(json!([]));
    old["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
    api.put(INGRESSES, old);
    let shutdown = CancellationToken::new();
    let nodes = Informers::new(api.client().into(), shutdown.clone()).get();
    let listen: [IpAddr; 2] = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().unwrap());
    let config = config(listen.to_vec(), Some(Neighbours::new(vec!["192.0.2.1/32".parse().unwrap()], nodes)));
    let running = tokio::spawn(isopod_ingress::run(config, api.client().into(), shutdown.clone()));
    becomes("a port", || std::future::ready(port(&api, 80).is_some())).await;
    let class = api.get(CLASSES, "", "isopod").unwrap();
    assert_eq!(class["metadata"]["annotations"][DEFAULT], "false", "there was an Ingress already");

    node.run("nft add table inet t");
    node.run("nft add chain inet t in { type nat hook prerouting priority -100 ; }");
    for ip in listen {
        let family = if ip.is_ipv4() { "ip" } else { "ip6" };
        let ours = SocketAddr::new(ip, 20_080);
        node.run(&format!("nft add rule inet t in {family} daddr {ip} tcp dport 80 dnat {family} to {ours}"));
        becomes("another node", || std::future::ready(ask(&other, ours).ends_with("one"))).await;
        assert!(ask(&outside, SocketAddr::new(ip, 80)).ends_with("one"), "{ip}: by the Service");
        assert_eq!(ask(&outside, ours), "", "past the Service");
    }
    assert!(ask(&node, SocketAddr::new(listen[0], 20_080)).ends_with("one"), "the node itself");
    shutdown.cancel();
    running.await.unwrap();
}

#[test]
fn node_listeners_refuse_external_clients_that_bypass_the_service() {
    in_own_network(on_a_node());
}

/// The reasons and messages of the events in namespace `d`.
async fn events(api: &FakeApi) -> String {
    let events = isopod_client::Api::<Event>::namespaced(api.client().into(), "d");
    let events = events.list(&kube::api::ListParams::default()).await.unwrap().items;
    let line = |event: &Event| {
        let [kind, reason, message] =
            [Event::TYPE, Event::REASON, Event::MESSAGE].map(|field| event.field(field).get());
        format!("{kind:?} {reason:?} {message:?}\n")
    };
    events.iter().map(line).collect()
}

/// The Ingress `web`, with annotations of ingress-nginx.
fn annotated(annotations: &[(&str, &str)]) -> Value {
    let mut ingress = ingress(json!([]));
    for (name, value) in annotations {
        ingress["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = json!(value);
    }
    ingress
}

#[test]
fn access_annotations_are_enforced_or_deny() {
    in_own_network(async {
        let api = FakeApi::default();
        api.put(SERVICES, object("web", json!({"ports": [{"port": 80}]})));
        api.put(SLICES, slice(server("one").await, true));
        api.put(INGRESSES, annotated(&[("enable-modsecurity", "true"), ("load-balance", "ewma")]));
        let shutdown = CancellationToken::new();
        let config = config(vec![[127, 0, 0, 1].into()], None);
        let running = tokio::spawn(isopod_ingress::run(config, api.client().into(), shutdown.clone()));
        becomes("a port", || std::future::ready(port(&api, 80).is_some())).await;
        let url = format!("http://127.0.0.1:{}/", port(&api, 80).unwrap());
        let ask = async |more: &[&str]| curl(&[&["-i", "-H", "host: a.com", &url], more].concat()).await;
        let status = async |more: &[&str]| ask(more).await.split(' ').nth(1).unwrap_or_default().to_owned();
        let has_event =
            async |text: &str| becomes(text, || async { events(&api).await.contains(text) }).await;

        for way in [&[][..], &["--http2-prior-knowledge"], &["-d", "body"]] {
            assert_eq!(status(way).await, "403", "{way:?}");
        }
        has_event(r#"Some("Warning") Some("AccessDenied")"#).await;
        has_event("ignored: nginx.ingress.kubernetes.io/load-balance").await;

        api.put(
            INGRESSES,
            annotated(&[("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "Staff")]),
        );
        has_event("Secret users does not exist").await;
        assert_eq!(status(&["-u", "ada:first"]).await, "401");
        let put_users = |file: &str| {
            use base64::Engine;
            let data = json!({"auth": base64::engine::general_purpose::STANDARD.encode(file)});
            api.put(SECRETS, json!({"metadata": {"name": "users", "namespace": "d"}, "data": data}));
        };
        put_users("# staff\nada:{PLAIN}first:Ada\nbob:$6$salt$checksum\n");
        becomes("the login", || async { ask(&["-u", "ada:first"]).await.ends_with("one") }).await;
        has_event("has users who cannot log in").await;
        assert!(ask(&[]).await.contains(r#"Www-Authenticate: Basic realm="Staff""#));
        for wrong in ["ada:second", "ada:", "eve:first", "bob:$6$salt$checksum"] {
            assert_eq!(status(&["-u", wrong]).await, "401", "{wrong}");
        }
        put_users("ada:{PLAIN}second\n");
        becomes("the new password", || async { status(&["-u", "ada:second"]).await == "200" }).await;
        assert_eq!(status(&["-u", "ada:first"]).await, "401");

        api.put(INGRESSES, annotated(&[]));
        becomes("an open Ingress", || async { status(&[]).await == "200" }).await;
        let mut service = api.get(SERVICES, "d", "web").unwrap();
        service["metadata"]["annotations"] = json!({"haproxy.org/allow-list": "10.0.0.0/8"});
        api.put(SERVICES, service);
        becomes("the Service's restriction", || async { status(&[]).await == "403" }).await;
        shutdown.cancel();
        running.await.unwrap();
    });
}

/// `closed` has a pod at 127.0.0.1, which routes of `d` name in three ways.
#[test]
fn routes_follow_the_network_policies_of_other_namespaces() {
    in_own_network(async {
        const POLICIES: &str = "apis/networking.k8s.io/v1/networkpolicies";
        let (api, at) = (FakeApi::default(), server("one").await);
        let closed = |mut object: Value| {
            object["metadata"]["namespace"] = json!("closed");
            object
        };
        let route = |name: &str, service: &str| {
            let mut route = ingress(json!([]));
            route["metadata"]["name"] = json!(name);
            route["spec"]["rules"][0]["host"] = json!(name);
            route["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = json!(service);
            route
        };
        let peers = json!({"name": "peers", "annotations": {"isopod.dev/pod-labels": "{}"},
            "labels": {"endpointslice.kubernetes.io/managed-by": "network-policy-peers.isopod.dev"}});
        let pods =
            json!({"metadata": peers, "addressType": "IPv4", "endpoints": [{"addresses": ["127.0.0.1"]}]});
        api.put(SLICES, closed(pods));
        api.put("api/v1/namespaces", json!({"metadata": {"name": "d", "labels": {"team": "d"}}}));
        for (resource, own) in
            [(SERVICES, object("web", json!({"ports": [{"port": 80}]}))), (SLICES, slice(at, true))]
        {
            api.put(resource, closed(own.clone()));
            api.put(resource, own);
        }
        api.put(SERVICES, object("alias", json!({"type": "ExternalName", "externalName": "web.closed.svc"})));
        let asking = |mut route: Value| {
            route["metadata"]["annotations"] =
                json!({"nginx.ingress.kubernetes.io/auth-url": "http://web.closed.svc/"});
            route
        };
        api.put(INGRESSES, route("alias", "alias"));
        api.put(INGRESSES, route("slice", "web"));
        api.put(INGRESSES, asking(route("auth", "web")));
        api.put(INGRESSES, closed(asking(route("own", "web"))));
        // The address that the proxy listens on is the node's, which no policy closes.
        let (config, shutdown) = (config(vec![[127, 0, 0, 2].into()], None), CancellationToken::new());
        let running = tokio::spawn(isopod_ingress::run(config, api.client().into(), shutdown.clone()));
        becomes("a port", || std::future::ready(port(&api, 80).is_some())).await;
        let url = format!("http://127.0.0.2:{}/", port(&api, 80).unwrap());
        // By the fast path, and by hyper.
        let statuses = async || {
            let mut all = Vec::new();
            for host in ["alias", "slice", "auth", "own"] {
                for method in ["GET", "DELETE"] {
                    let answer = curl(&["-i", "-X", method, "-H", &format!("host: {host}"), &url]).await;
                    all.push(answer.split(' ').nth(1).unwrap_or_default().to_owned());
                }
            }
            all.join(" ")
        };
        let (open, refused) = ("200 200 200 200 200 200 200 200", "503 503 503 503 500 500 200 200");
        becomes("all routes", || async { statuses().await == open }).await;

        // The connections to the pod are still in the pools.
        api.put(POLICIES, closed(object("deny", json!({"policyTypes": ["Ingress"]}))));
        becomes("the refusal", || async { statuses().await == refused }).await;
        becomes("its event", || async { events(&api).await.contains("BackendNotAllowed") }).await;
        let from = json!([{"namespaceSelector": {"matchLabels": {"team": "d"}}}]);
        api.put(POLICIES, closed(object("admit", json!({"ingress": [{"from": from}]}))));
        becomes("the admission", || async { statuses().await == open }).await;
        api.put("api/v1/namespaces", json!({"metadata": {"name": "d"}}));
        becomes("the refusal without the label", || async { statuses().await == refused }).await;
        shutdown.cancel();
        running.await.unwrap();
    });
}

async fn with_source_ranges() {
    let (node, allowed, other) = (Netns::current(), Netns::new(), Netns::new());
    node.join("eth0", "192.0.2.1/24", &allowed, "eth0", "192.0.2.2/24");
    node.join("eth1", "198.51.100.1/24", &other, "eth0", "198.51.100.2/24");
    other.run("ip route add 192.0.2.1 via 198.51.100.1");
    node.run("nft add table ip t");
    node.run("nft add chain ip t in { type nat hook prerouting priority -100 ; }");
    node.run("nft add rule ip t in tcp dport 80 dnat to 192.0.2.1:20080");
    let api = FakeApi::default();
    api.put(SERVICES, object("web", json!({"ports": [{"port": 80}]})));
    api.put(SLICES, slice(server("one").await, true));
    api.put(INGRESSES, annotated(&[("whitelist-source-range", "192.0.2.0/24")]));
    let (shutdown, ip) = (CancellationToken::new(), IpAddr::from([192, 0, 2, 1]));
    let running =
        tokio::spawn(isopod_ingress::run(config(vec![ip], None), api.client().into(), shutdown.clone()));
    becomes("a port", || std::future::ready(port(&api, 80).is_some())).await;

    assert!(ask(&allowed, (ip, 80).into()).ends_with("one"));
    assert!(ask(&other, (ip, 80).into()).starts_with("HTTP/1.1 403"));
    // The userspace proxy connects like this, from an address that is in the range.
    assert!(ask(&node, (ip, 20_080).into()).contains("was not preserved"));
    shutdown.cancel();
    running.await.unwrap();
}

#[test]
fn source_ranges_judge_only_the_real_client_address() {
    in_own_network(with_source_ranges());
}
