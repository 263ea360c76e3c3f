//! Runs the real proxy on one connection, with in-memory streams and a paused clock.

use super::pipe::{Backend, Pipe, with_backend};
use crate::concurrency_limits::Limits;
use crate::http_server;
use crate::proxy::{Proxy, Routing};
use crate::standalone::StubLookup;
use crate::stream::{Socket, Stream};
use ipnet::IpNet;
use isopod_api::{Value, json};
use isopod_ingress_core::forwarding::Client;
use isopod_ingress_core::{ClusterObjects, GATEWAY_CONTROLLER, INGRESS_CONTROLLER, Item, Table, evaluate};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longest input. Beyond it, hyper's size limits depend on how the input is split.
pub(super) const INPUT_BYTES_MAX: usize = 32 * 1024;
/// How long the client waits for more, on the paused clock.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

/// An Ingress for `a.com` with these annotations, and an HTTPRoute for `g.com`. Paths and headers select the backend.
pub(super) fn table(annotations: &[(&str, &str)]) -> Table {
    let items = |object| vec![Item::of(object)];
    let object =
        |name: &str, spec: Value| json!({"metadata": {"name": name, "namespace": "d"}, "spec": spec});
    let path = |path: &str, kind: &str, service: &str| {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        json!({"path": path, "pathType": kind, "backend": backend})
    };
    let rule = |matches: Value, service: &str| json!({"matches": [matches], "backendRefs": [{"name": service, "port": 80}]});
    let class = object("c", json!({"controller": INGRESS_CONTROLLER, "controllerName": GATEWAY_CONTROLLER}));
    let paths = [path("/", "Prefix", "a"), path("/b", "Prefix", "b"), path("/c", "Exact", "c")];
    let mut ingress =
        object("i", json!({"ingressClassName": "c", "rules": [{"host": "a.com", "http": {"paths": paths}}]}));
    *ingress.metadata_mut().annotations_mut() = annotations.iter().copied().collect();
    let listener = json!({"name": "web", "port": 80, "protocol": "HTTP"});
    let gateway = object("g", json!({"gatewayClassName": "c", "listeners": [listener]}));
    let rules = [
        rule(json!({"headers": [{"name": "x-v", "value": "2"}]}), "d"),
        rule(json!({"queryParams": [{"name": "v", "value": "3"}]}), "e"),
        rule(json!({"path": {"type": "PathPrefix", "value": "/"}}), "f"),
    ];
    let route = object("r", json!({"parentRefs": [{"name": "g"}], "hostnames": ["g.com"], "rules": rules}));
    let world = ClusterObjects {
        ingress_classes: items(&class),
        ingresses: items(&ingress),
        gateway_classes: items(&class),
        gateways: items(&gateway),
        http_routes: items(&route),
        ..ClusterObjects::default()
    };
    evaluate(&world, &StubLookup, jiff::Timestamp::UNIX_EPOCH).table
}

/// How the proxy runs.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    pub(super) table: &'a Table,
    pub(super) fast_path: bool,
    /// The most that the proxy gets from one read.
    pub(super) piece_bytes: usize,
    /// Whether the client is a trusted proxy.
    pub(super) is_trusted: bool,
}

impl Default for Setup<'_> {
    fn default() -> Self {
        static TABLE: LazyLock<Table> = LazyLock::new(|| table(&[]));
        Self { table: &TABLE, fast_path: true, piece_bytes: INPUT_BYTES_MAX, is_trusted: false }
    }
}

impl Setup<'_> {
    /// Sends `input` to a new proxy, and returns all that the client receives.
    pub(super) fn exchange(self, input: &[u8], backend: Backend) -> Vec<u8> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        // Without a budget, a stream is pending only if it is empty.
        let serve = tokio::task::coop::unconstrained(self.serve(input));
        with_backend(backend, self.piece_bytes, || runtime.expect("a runtime").block_on(serve))
    }

    async fn serve(self, input: &[u8]) -> Vec<u8> {
        let proxy = Proxy::new(CancellationToken::new(), Limits::default(), None, self.fast_path);
        let backends = self.table.backends.from(0).zip(1_u16..);
        let balancers = backends
            .map(|(backend, port)| {
                proxy.upstreams.fixed(backend, &[SocketAddr::from(([192, 0, 2, 1], port))])
            })
            .collect();
        proxy.serve(Routing { table: self.table.clone(), balancers, ..Routing::default() });
        let mut client = Client::new(CLIENT, 80, false);
        client.source = Some(CLIENT);
        if self.is_trusted {
            client.trust(&Arc::from([IpNet::from(CLIENT)]));
        }
        let permit = proxy.places.enter(CLIENT).expect("the first connection");
        let (pipe, mut stream) = Pipe::new(self.piece_bytes);
        stream.write_all(input).await.expect("there is room");
        let served =
            http_server::serve(&proxy, Stream::new(Socket::Memory(pipe)), client, permit, &proxy.stop);
        let receive = async move {
            let mut output = Vec::new();
            while let Ok(Ok(1..)) = timeout(CLIENT_TIMEOUT, stream.read_buf(&mut output)).await {}
            output
        };
        let (served, output) = tokio::join!(timeout(Duration::from_secs(3600), Box::pin(served)), receive);
        assert!(served.is_ok(), "the connection outlives its client");
        output
    }
}
