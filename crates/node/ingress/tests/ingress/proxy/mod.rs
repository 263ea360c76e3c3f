//! Tests of the proxy over real sockets, with clients and backends that exchange raw bytes.

mod abuse;
mod annotations;
mod compat;
mod direct;
mod filters;
mod headers;
mod silent;
mod site;
mod sloppy;
mod uploads;

use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_ingress::{Limits, StandaloneProxy, StubLookup, bare};
use isopod_ingress_core::{ClusterObjects, GATEWAY_CONTROLLER, INGRESS_CONTROLLER, Item, evaluate};
use isopod_testkit::reserved_address;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// A proxy for `a.com`, with the rule of a route, in front of servers.
async fn proxy(kind: &str, rule: Value, servers: &[SocketAddr]) -> StandaloneProxy {
    proxy_with_limits(kind, rule, servers, Limits::default()).await
}

async fn proxy_with_limits(
    kind: &str,
    rule: Value,
    servers: &[SocketAddr],
    limits: Limits,
) -> StandaloneProxy {
    let object = |name: &str, spec: Value| site::object(name, &[], spec);
    let listener = json!({"name": "web", "port": 80, "protocol": "HTTP"});
    let class = object("c", json!({"controller": INGRESS_CONTROLLER, "controllerName": GATEWAY_CONTROLLER}));
    let gateway = object("g", json!({"gatewayClassName": "c", "listeners": [listener]}));
    let mut rule = rule;
    rule["backendRefs"] = json!([{"name": "s", "port": 80}]);
    let route = object("r", json!({"parentRefs": [{"name": "g"}], "hostnames": ["a.com"], "rules": [rule]}));
    let item = |object| vec![Item::of(object)];
    let mut world = ClusterObjects {
        gateway_classes: item(&class),
        gateways: item(&gateway),
        ..ClusterObjects::default()
    };
    match kind {
        "GRPCRoute" => world.grpc_routes = item(&route),
        _ => world.http_routes = item(&route),
    }
    let table = evaluate(&world, &StubLookup, jiff::Timestamp::UNIX_EPOCH).table;
    bare(table, [127, 0, 0, 1].into(), servers, limits).await.unwrap()
}

async fn plain(servers: &[SocketAddr]) -> StandaloneProxy {
    proxy("HTTPRoute", json!({}), servers).await
}

/// Reads one head, with its empty line; nothing at the end of the connection.
async fn head(stream: &mut (impl tokio::io::AsyncBufRead + Unpin)) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    Some(head)
}

/// A server that answers every head with what `answer` makes of it; an empty answer ends the connection.
async fn server(answer: impl Fn(&str) -> String + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let answer = Arc::new(answer);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = answer.clone();
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                while let Some(head) = head(&mut stream).await {
                    let text = answer(&head);
                    if text.is_empty() || stream.write_all(text.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    at
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Sends bytes, and reads until the proxy closes the connection.
async fn ask(proxy: &StandaloneProxy, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(proxy.at).await.unwrap();
    // It may have answered and gone before it has read everything.
    let _ = stream.write_all(request).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

async fn get(proxy: &StandaloneProxy, path: &str) -> String {
    ask(proxy, format!("GET {path} HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n").as_bytes()).await
}

#[tokio::test]
async fn backend_gets_forwarded_headers_and_no_hop_by_hop_headers() {
    let proxy = plain(&[server(ok).await]).await;
    let request = "GET /x?y=1 HTTP/1.1\r\nHost: A.com:80\r\nConnection: close, x-hop\r\nX-Hop: 1\r\n\
                   X-Forwarded-For: 9.9.9.9\r\nUpgrade: h2c\r\nAccept: text/plain\r\n\r\n";
    let answer = ask(&proxy, request.as_bytes()).await;
    let (_, seen) = answer.split_once("\r\n\r\n").unwrap();
    let mut lines: Vec<&str> = seen.trim_end().lines().collect();
    lines[1..].sort_unstable();
    let id = lines.remove(9).strip_prefix("X-Request-Id: ").unwrap();
    assert!(id.len() == 32 && u128::from_str_radix(id, 16).is_ok(), "{id}");
    assert_eq!(
        lines,
        [
            "GET /x?y=1 HTTP/1.1",
            "Accept: text/plain",
            "Host: A.com:80",
            "X-Forwarded-For: 127.0.0.1",
            "X-Forwarded-Host: A.com:80",
            "X-Forwarded-Port: 80",
            "X-Forwarded-Proto: http",
            "X-Forwarded-Scheme: http",
            "X-Real-Ip: 127.0.0.1",
            "X-Scheme: http",
        ]
    );
}

#[tokio::test]
async fn malformed_requests_are_refused_with_4xx() {
    let proxy = plain(&[server(|_| ok("served")).await]).await;
    let long = format!("GET / HTTP/1.1\r\nhost: a.com\r\nx: {}\r\n\r\n", "x".repeat(100_000));
    for (request, status) in [
        ("GET / HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n", "200"),
        ("GET / HTTP/1.1\r\nhost: b.com\r\nconnection: close\r\n\r\n", "404"),
        ("GET / HTTP/1.1\r\nconnection: close\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\nhost: a.com\r\nhost: b.com\r\nconnection: close\r\n\r\n", "400"),
        ("GET /a/%2e%2e/b HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n", "400"),
        ("OPTIONS * HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n", "400"),
        ("CONNECT a.com:80 HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n", "405"),
        ("POST / HTTP/1.1\r\nhost: a.com\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab", "400"),
        ("POST / HTTP/1.1\r\nhost: a.com\r\ncontent-length: 1, 1\r\n\r\na", "400"),
        ("POST / HTTP/1.1\r\nhost: a.com\r\ntransfer-encoding: gzip\r\n\r\na", "400"),
        ("GET / HTTP/1.1\r\nhost : a.com\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\nhost: a.com\r\n folded: 1\r\n\r\n", "400"),
        ("\0\0\0\0\r\n\r\n", "400"),
        (&long, "431"),
    ] {
        let answer = ask(&proxy, request.as_bytes()).await;
        let got = answer.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3));
        assert_eq!(got, Some(status), "{:?}", request.get(..80.min(request.len())));
    }
}

/// A request with conflicting lengths reaches the backend as one message, and the connection is closed.
#[tokio::test]
async fn request_with_conflicting_lengths_cannot_smuggle_another() {
    let heads = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = heads.clone();
    let proxy = plain(&[server(move |head| {
        seen.lock().unwrap().push(head.to_owned());
        ok("served")
    })
    .await])
    .await;
    let hidden = "GET /hidden HTTP/1.1\r\nhost: a.com\r\n\r\n";
    let both = format!(
        "POST / HTTP/1.1\r\nhost: a.com\r\ncontent-length: {}\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n{hidden}",
        5 + hidden.len()
    );
    let answer = ask(&proxy, both.as_bytes()).await;
    assert_eq!(answer.matches("HTTP/1.1").count(), 1, "{answer}");
    let heads = heads.lock().unwrap();
    assert!(
        heads.iter().all(|head| !head.contains("hidden") && site::header(head, "content-length").is_none()),
        "{heads:?}"
    );
}

#[tokio::test]
async fn malformed_chunked_request_body_still_gets_a_response() {
    let proxy = plain(&[server(|_| ok("served")).await]).await;
    let head = "POST / HTTP/1.1\r\nhost: a.com\r\ntransfer-encoding: chunked\r\n\r\n";
    let answer = ask(&proxy, format!("{head}zz\r\nab\r\n").as_bytes()).await;
    // The backend may respond before the body is found to be malformed.
    assert!(answer.starts_with("HTTP/1.1 400") || answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test]
async fn failing_backends_yield_502_or_503_unless_another_works() {
    for (what, servers, status) in [
        ("garbage", vec![server(|_| "what?\r\n\r\n".into()).await], "502"),
        ("an end instead of an answer", vec![server(|_| String::new()).await], "502"),
        (
            "an upgrade that nobody asked for",
            vec![server(|_| "HTTP/1.1 101 X\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n".into()).await],
            "502",
        ),
        ("no server", vec![], "503"),
        ("nobody there", vec![reserved_address(), reserved_address()], "503"),
        (
            "one that ends and one that works",
            vec![server(|_| String::new()).await, server(|_| ok("")).await],
            "200",
        ),
    ] {
        let proxy = plain(&servers).await;
        for _ in 0..3 {
            let answer = get(&proxy, "/").await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{what}: {answer}");
        }
    }
}

#[tokio::test]
async fn requests_fail_over_from_a_dead_backend_without_duplicates() {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    let alive = server(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        ok("served")
    })
    .await;
    let proxy = plain(&[reserved_address(), alive]).await;
    for method in ["GET", "POST"].repeat(10) {
        let request =
            format!("{method} / HTTP/1.1\r\nhost: a.com\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        let answer = ask(&proxy, request.as_bytes()).await;
        assert!(answer.ends_with("served"), "{answer}");
    }
    assert_eq!(count.load(Ordering::SeqCst), 20, "no request was sent twice");
}

#[tokio::test]
async fn silent_backend_times_out_with_504() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = silent.local_addr().unwrap();
    for timeouts in [json!({"request": "50ms"}), json!({"backendRequest": "50ms"})] {
        let proxy = proxy("HTTPRoute", json!({"timeouts": timeouts}), &[at]).await;
        let answer = get(&proxy, "/").await;
        assert!(answer.starts_with("HTTP/1.1 504"), "{answer}");
    }
}

#[tokio::test]
async fn filters_rewrite_the_url_and_modify_request_and_response_headers() {
    let header = |name: &str, value: &str| json!({"name": name, "value": value});
    let rule = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": "/api"}}],
        "filters": [
            {"type": "URLRewrite", "urlRewrite": {
                "hostname": "inner", "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2"}}},
            {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [header("x-new", "1")], "remove": ["x-old"]}},
            {"type": "ResponseHeaderModifier", "responseHeaderModifier": {"add": [header("x-answer", "2")]}},
        ],
    });
    let proxy = proxy("HTTPRoute", rule, &[server(ok).await]).await;
    let request = "GET /api/x?q HTTP/1.1\r\nhost: a.com\r\nx-old: 1\r\nconnection: close\r\n\r\n";
    let answer = ask(&proxy, request.as_bytes()).await;
    assert!(answer.contains("X-Answer: 2") && answer.contains("GET /v2/x?q HTTP/1.1"), "{answer}");
    assert!(
        answer.contains("host: inner")
            && answer.contains("X-New: 1")
            && !answer.to_lowercase().contains("x-old"),
        "{answer}"
    );
}

#[tokio::test]
async fn upgraded_connection_relays_bytes_both_ways() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = plain(&[listener.local_addr().unwrap()]).await;
    tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let head = head(&mut stream).await.unwrap();
        assert!(head.contains("upgrade: websocket") && head.contains("connection: upgrade"), "{head}");
        // The first bytes of the new protocol come with the answer.
        let answer =
            b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\nhello\n";
        stream.write_all(answer).await.unwrap();
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        stream.write_all(format!("echo {line}").as_bytes()).await.unwrap();
    });
    let mut client = BufReader::new(TcpStream::connect(proxy.at).await.unwrap());
    let request = b"GET / HTTP/1.1\r\nhost: a.com\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    client.write_all(request).await.unwrap();
    let answer = head(&mut client).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 101") && answer.contains("upgrade: websocket"), "{answer}");
    client.write_all(b"ping\n").await.unwrap();
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "hello\necho ping\n");
}

#[tokio::test]
async fn bodies_stream_both_ways_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = plain(&[listener.local_addr().unwrap()]).await;
    tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let head = head(&mut stream).await.unwrap();
        assert!(head.contains("transfer-encoding: chunked"), "{head}");
        stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
        let mut line = String::new();
        while stream.read_line(&mut line).await.unwrap() > 0 && line != "0\r\n" {
            stream.write_all(line.as_bytes()).await.unwrap();
            line.clear();
        }
        stream.write_all(b"0\r\n\r\n").await.unwrap();
    });
    let mut client = BufReader::new(TcpStream::connect(proxy.at).await.unwrap());
    client.write_all(b"POST / HTTP/1.1\r\nhost: a.com\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
    assert!(head(&mut client).await.unwrap().starts_with("HTTP/1.1 200"));
    for text in ["one", "two"] {
        client.write_all(format!("3\r\n{text}\r\n").as_bytes()).await.unwrap();
        let mut line = String::new();
        client.read_line(&mut line).await.unwrap();
        client.read_line(&mut line).await.unwrap();
        assert_eq!(line, format!("3\r\n{text}\r\n"), "comes before the next is sent");
    }
}

#[tokio::test]
async fn backend_connections_are_reused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = plain(&[listener.local_addr().unwrap()]).await;
    let accepted = Arc::new(AtomicUsize::new(0));
    let counted = accepted.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                while let Some(request) = head(&mut stream).await {
                    let text = match request.starts_with("HEAD") {
                        true => "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n".to_owned(),
                        false => ok("answer"),
                    };
                    stream.write_all(text.as_bytes()).await.unwrap();
                }
            });
        }
    });
    for _ in 0..5 {
        assert!(get(&proxy, "/").await.ends_with("answer"));
        let answer = ask(&proxy, b"HEAD / HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n").await;
        assert!(site::header(&answer, "content-length") == Some("9"), "{answer}");
    }
    assert_eq!(accepted.load(Ordering::SeqCst), 1);
}

async fn curl(arguments: &[&str]) -> String {
    let output =
        tokio::process::Command::new("curl").args(["-s", "--max-time", "10"]).args(arguments).output().await;
    String::from_utf8_lossy(&output.expect("curl").stdout).into_owned()
}

#[tokio::test]
async fn http2_is_proxied_from_clients_and_to_backends() {
    let answers = server(|head| ok(head.lines().next().unwrap_or_default())).await;
    let to_http1 = plain(&[answers]).await;
    let of = |proxy: &StandaloneProxy| format!("a.com:{}:127.0.0.1", proxy.at.port());
    let url = |proxy: &StandaloneProxy| format!("http://a.com:{}/x", proxy.at.port());
    let ask = async |proxy: &StandaloneProxy| {
        let version = ["--http2-prior-knowledge", "-w", " by HTTP/%{http_version}"];
        curl(&[&version[..], &["--resolve", &of(proxy), &url(proxy)]].concat()).await
    };
    assert_eq!(ask(&to_http1).await, "GET /x HTTP/1.1 by HTTP/2");
    // Another proxy serves as the backend, since it accepts both protocols.
    let to_http2 = proxy("GRPCRoute", json!({}), &[to_http1.at]).await;
    assert_eq!(ask(&to_http2).await, "GET /x HTTP/1.1 by HTTP/2");
}

#[tokio::test]
async fn an_error_for_an_http2_head_request_has_no_body() {
    let proxy = plain(&[]).await;
    let url = format!("http://{}/", proxy.at);
    let arguments =
        ["--http2-prior-knowledge", "-I", "-o", "/dev/null", "-w", "%{http_code} %{exitcode}", &url];
    assert_eq!(curl(&arguments).await, "404 0");
}

/// An HTTP/2 client that never reads response bodies.
struct StalledClient(hyper::client::conn::http2::SendRequest<String>);

impl StalledClient {
    async fn new(proxy: &StandaloneProxy, from: [u8; 4]) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        let stream = TokioIo::new(socket.connect(proxy.at).await.unwrap());
        let mut client = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        let (sender, driver) = client.initial_stream_window_size(0).handshake(stream).await.unwrap();
        tokio::spawn(driver);
        Self(sender)
    }

    async fn ask(&mut self) -> hyper::Response<hyper::body::Incoming> {
        let request = hyper::Request::get("http://a.com/").body(String::new()).unwrap();
        self.0.send_request(request).await.unwrap()
    }
}

/// The proxy learns a moment later that a client has gone.
async fn wait_until_serving(proxy: &StandaloneProxy) {
    let served = async { while !get(proxy, "/").await.ends_with("served") {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), served).await.expect("a place is free again");
}

#[tokio::test]
async fn unread_responses_count_against_the_clients_request_limit() {
    let limits = Limits { requests: 8, ..Limits::default() };
    let proxy = proxy_with_limits("HTTPRoute", json!({}), &[server(|_| ok("served")).await], limits).await;
    let (mut one, mut other) =
        (StalledClient::new(&proxy, [127, 0, 0, 1]).await, StalledClient::new(&proxy, [127, 0, 0, 2]).await);
    let mut unread = Vec::new();
    for want in [200, 200, 200, 200, 503, 503] {
        let answer = one.ask().await;
        assert_eq!(answer.status(), want);
        unread.push(answer);
    }
    let answer = get(&proxy, "/").await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.ends_with("in flight\n"), "{answer}");
    assert_eq!(other.ask().await.status(), 200, "another client has its own share");
    drop(unread);
    wait_until_serving(&proxy).await;
}

#[tokio::test]
async fn upgraded_connection_counts_against_the_connection_limit() {
    let switched = "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n";
    let limits = Limits { connections: 2, ..Limits::default() };
    let answers = server(|head| if head.contains("upgrade") { switched.into() } else { ok("served") }).await;
    let proxy = proxy_with_limits("HTTPRoute", json!({}), &[answers], limits).await;
    let mut client = BufReader::new(TcpStream::connect(proxy.at).await.unwrap());
    let request = b"GET / HTTP/1.1\r\nhost: a.com\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n";
    client.write_all(request).await.unwrap();
    assert!(head(&mut client).await.unwrap().starts_with("HTTP/1.1 101"));
    // What comes back shows that HTTP has ended on both sides.
    client.write_all(b"upgrade\r\n\r\n").await.unwrap();
    assert!(head(&mut client).await.is_some());
    assert_eq!(get(&proxy, "/").await, "", "it has the one place that a client gets of two");
    drop(client);
    wait_until_serving(&proxy).await;
}
