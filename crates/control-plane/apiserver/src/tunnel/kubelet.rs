//! `pods/log`, `pods/exec`, `pods/attach` and `pods/portforward`, proxied to the kubelet of the pod's node.
//!
//! Unlike upstream, a kubelet is called at an IP address rather than a host name, so that node names need not resolve
//! in DNS. Its certificate is always verified, even if a request for logs asks to skip that. The `stream` parameter of
//! logs needs no feature gate, since isopod's kubelet implements it.

use std::net::IpAddr;
use std::sync::Arc;

use http::{Request, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use isopod_api::field::{Error, Path};
use isopod_api::names::url_encode;
use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_api::view::core::{Node, NodeAddress, Pod, PodExecOptions, PodPortForwardOptions};
use isopod_api::view::{Str, View};
use isopod_api::well_known::FAKE_NODE;
use isopod_api::{Value, json};
use isopod_streaming::PendingUpgrade;
use rustls::pki_types::ServerName;

use super::{
    Backend, BackendBody, connect, dial_error, error_text, forwarded_headers, no_body, relay, stream_body,
    switched, upgrade, wants_upgrade,
};
use crate::body::Body;
use crate::context::Ctx;
use crate::layers::Objects as _;
use crate::registry::Resource;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::websocket::{self, Source};

/// The default kubelet port.
const KUBELET_PORT: u16 = 10_250;

/// Query parameters of a log request that are passed on.
const LOG_PARAMETERS: &[&str] = &[
    "follow",
    "limitBytes",
    "pretty",
    "previous",
    "sinceSeconds",
    "sinceTime",
    "stream",
    "tailLines",
    "timestamps",
];

impl ApiServer {
    /// The kubelet of a node.
    pub(crate) async fn kubelet(&self, node: &str) -> Result<Backend, Status> {
        let object = self.objects.get_latest("", "nodes", "", node).await?.map(Node::from_json);
        if object.as_ref().is_some_and(is_simulated) {
            return Err(Status::bad_request(format!("node {node:?} is simulated and has no kubelet")));
        }
        let tls = self.config.kubelet_tls.as_ref().map(|tls| tls.current());
        let tls =
            tls.ok_or_else(|| Status::service_unavailable("this server has no credentials for kubelets"))?;
        let object = object.ok_or_else(|| Status::not_found("", "nodes", node))?;
        let addresses = object.status().addresses().as_slice();
        let host = preferred_host(addresses).ok_or_else(|| {
            Status::failure(
                500,
                Reason::Unknown,
                format!("no preferred addresses found; known addresses: {addresses:?}"),
            )
        })?;
        let port = reported_port(&object).unwrap_or(KUBELET_PORT);
        // An IP address needs no lookup.
        let mut found = tokio::net::lookup_host((host, port)).await.map_err(dial_error)?;
        let address = found.next().ok_or_else(|| dial_error(format!("{host} has no address")))?;
        let tls = Some((tls, ServerName::try_from(host.to_owned()).map_err(dial_error)?));
        let (tunnel, egress) = (self.tunnels.to(node), self.config.egress.clone());
        Ok(Backend { address, tls, tunnel, egress })
    }
}

fn reported_port(node: &Node) -> Option<u16> {
    let port = node.status().daemon_endpoints().kubelet_endpoint().port();
    u16::try_from(port).ok().filter(|port| *port != 0)
}

/// Whether nothing listens at a node's address. KWOK itself may serve a kubelet's API, and then reports a port.
pub(crate) fn is_simulated(node: &Node) -> bool {
    node.metadata().annotations().get(FAKE_NODE).is_some() && reported_port(node).is_none()
}

/// The address at which a node's kubelet is called: an IP address if the node has one, else a host name.
fn preferred_host(addresses: &[NodeAddress]) -> Option<&str> {
    ["InternalIP", "ExternalIP", "Hostname", "InternalDNS", "ExternalDNS"].into_iter().find_map(|kind| {
        let mut hosts = addresses
            .iter()
            .filter(|address| address.type_() == kind)
            .filter_map(|address| address.field(NodeAddress::ADDRESS).get());
        hosts.find(|host| !kind.ends_with("IP") || host.parse::<IpAddr>().is_ok())
    })
}

/// The container a request is about: the one named, or the only one.
fn container(pod: &Pod, requested: &str) -> Result<String, Status> {
    let (name, spec) = (pod.metadata().name(), pod.spec());
    let regular = spec.init_containers().iter().chain(spec.containers()).map(|container| container.name());
    let all: Vec<&str> =
        regular.chain(spec.ephemeral_containers().iter().map(|container| container.name())).collect();
    if requested.is_empty() {
        return match spec.containers().as_slice() {
            [only] => Ok(only.name().to_owned()),
            [] => Err(Status::bad_request(format!("a container name must be specified for pod {name}"))),
            _ => Err(Status::bad_request(format!(
                "a container name must be specified for pod {name}, choose one of: [{}]",
                all.join(" ")
            ))),
        };
    }
    if all.contains(&requested) {
        return Ok(requested.to_owned());
    }
    Err(Status::bad_request(format!("container {requested} is not valid for pod {name}")))
}

/// Serves a request to one of the subresources.
pub(crate) async fn serve(
    server: &Arc<ApiServer>,
    ctx: &Arc<Ctx>,
    resource: &Arc<Resource>,
) -> HandlerResult {
    let info = &ctx.info;
    let sub = info.subresource.as_str();
    let options = if sub == "log" {
        check_log_options(ctx)?;
        json!({"container": ctx.query.get("container")})
    } else {
        connect::admit(server, ctx, resource).await?
    };
    let pod = server
        .objects
        .get_latest("", "pods", &info.namespace, &info.name)
        .await?
        .map(Pod::from_json)
        .ok_or_else(|| resource.not_found(&info.name))?;

    let container = match sub {
        "portforward" => String::new(),
        _ => container(&pod, PodExecOptions::of(&options).container())?,
    };

    let node = pod.spec().node_name();
    if node.is_empty() {
        return match sub {
            "log" => Ok(respond::text(204, "")),
            _ => Err(Status::bad_request(format!("pod {} does not have a host assigned", info.name))),
        };
    }
    let place = format!("{}/{}", url_encode(&info.namespace), url_encode(&info.name));
    let path = match sub {
        "log" => format!("/containerLogs/{place}/{}", url_encode(&container)),
        "exec" => format!("/exec/{place}/{}", url_encode(&container)),
        "attach" => format!("/attach/{place}/{}", url_encode(&container)),
        _ => format!("/portForward/{place}"),
    };
    let query = query(ctx, sub, &options);
    let uri = if query.is_empty() { path } else { format!("{path}?{query}") };
    let backend = server.kubelet(node).await?;
    if sub == "log" {
        log(server, ctx, &backend, &uri).await
    } else {
        stream(server, ctx, &backend, &uri).await
    }
}

/// The kubelet's query: its own names for the streams. `options` are those that admission returned.
fn query(ctx: &Ctx, sub: &str, options: &Value) -> String {
    let mut pairs: Vec<String> = Vec::new();
    match sub {
        "log" => {
            for name in LOG_PARAMETERS.iter().filter(|n| ctx.query.has(n)) {
                pairs.push(format!("{name}={}", url_encode(ctx.query.get(name))));
            }
        }
        "portforward" => {
            let ports = PodPortForwardOptions::of(options).ports().values();
            pairs.extend(ports.iter().map(|port| format!("port={port}")));
        }
        _ => {
            let options = PodExecOptions::of(options);
            for (is_wanted, name) in [
                (options.stdin(), "input"),
                (options.stdout(), "output"),
                (options.stderr(), "error"),
                (options.tty(), "tty"),
            ] {
                if is_wanted {
                    pairs.push(format!("{name}=1"));
                }
            }
            if sub == "exec" {
                let command = options.command().as_slice().iter().filter_map(Str::get);
                pairs.extend(command.map(|argument| format!("command={}", url_encode(argument))));
            }
        }
    }
    pairs.join("&")
}

pub(crate) fn check_log_options(ctx: &Ctx) -> Result<(), Status> {
    let mut errors = Vec::new();
    for (name, least, text) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        if let Some(number) = ctx.query.number(name)?.filter(|n| *n < least) {
            errors.push(Error::invalid(&Path::new(name), number, text));
        }
    }
    if ctx.query.has("sinceSeconds") && ctx.query.has("sinceTime") {
        let detail = "at most one of `sinceTime` or `sinceSeconds` may be specified";
        errors.push(Error::forbidden(&Path::root().key(""), detail));
    }
    if ctx.query.has("stream") {
        let (stream, known) = (ctx.query.get("stream"), ["Stdout", "Stderr", "All"]);
        if !known.contains(&stream) {
            errors.push(Error::not_supported(&Path::new("stream"), stream, &known));
        }
        if stream != "All" && ctx.query.has("tailLines") {
            let detail = "`tailLines` and specific `stream` are mutually exclusive for now";
            errors.push(Error::forbidden(&Path::root().key(""), detail));
        }
    }
    let since = ctx.query.get("sinceTime");
    if !since.is_empty() && since.parse::<jiff::Timestamp>().is_err() {
        return Err(Status::bad_request(format!("sinceTime {since:?} is not an RFC 3339 time")));
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid("", "PodLogOptions", &ctx.info.name, &errors))
    }
}

async fn log(server: &ApiServer, ctx: &Ctx, backend: &Backend, uri: &str) -> HandlerResult {
    websocket::accept(
        ctx,
        Source::Log,
        respond::with_body(200, "text/plain", get(server, backend, uri).await?),
    )
}

/// The body of a kubelet's response, or its error as a `Status`.
pub(crate) async fn get(server: &ApiServer, backend: &Backend, uri: &str) -> Result<Body, Status> {
    let request = Request::get(uri).header(header::HOST, backend.address.to_string()).body(no_body());
    let request = request.map_err(Status::internal)?;
    let failed =
        |e| Status::failure(500, Reason::Unknown, format!("Get \"https://{}{uri}\": {e}", backend.address));
    match backend.in_process(&server.kubelet_port).await.map_err(failed)? {
        Some(kubelet) => body_or_status(kubelet.respond(request.into_parts().0).await).await,
        None => body_or_status(backend.send(request).await.map_err(failed)?).await,
    }
}

async fn body_or_status(answer: Response<impl BackendBody>) -> Result<Body, Status> {
    let status = answer.status();
    let body = answer.into_body();
    if status == StatusCode::OK {
        return Ok(stream_body(body));
    }
    let text = error_text(body).await;
    Err(match status {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::INTERNAL_SERVER_ERROR => Status::internal(text),
        StatusCode::NOT_FOUND => Status::failure(404, Reason::NotFound, text),
        other => Status::failure(other.as_u16(), Reason::Unknown, text),
    })
}

async fn stream(server: &Arc<ApiServer>, ctx: &Ctx, backend: &Backend, uri: &str) -> HandlerResult {
    if !wants_upgrade(&ctx.parts.headers) {
        return Err(Status::bad_request("Upgrade request required"));
    }
    let client = ctx.parts.extensions.get::<OnUpgrade>().cloned();
    let client = client.ok_or_else(|| Status::bad_request("this connection cannot be upgraded"))?;
    let mut request = Request::new(no_body());
    *request.method_mut() = ctx.parts.method.clone();
    *request.uri_mut() = uri.parse().map_err(Status::internal)?;
    let identity = &server.config.authentication.front_proxy_headers;
    *request.headers_mut() = forwarded_headers(&ctx.parts.headers, identity, true);
    let host = backend.address.to_string().parse().map_err(|_| dial_error("bad address"))?;
    request.headers_mut().insert(header::HOST, host);
    let (shutdown, guard) = (server.shutdown().clone(), (ctx.stream_guard(), server.kubelet_streams.guard()));
    let Some(kubelet) = backend.in_process(&server.kubelet_port).await.map_err(dial_error)? else {
        return upgrade(backend, request, client, shutdown, guard).await;
    };
    request.extensions_mut().insert(PendingUpgrade::new(client).holding(guard).until(shutdown));
    let answer = kubelet.respond(request.into_parts().0).await;
    Ok(if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        switched(answer.headers())
    } else {
        relay(answer)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_name_is_defaulted_and_validated() {
        let pod = |names: &[&str]| {
            let list: Vec<Value> = names.iter().map(|n| json!({"name": n})).collect();
            let spec = json!({"containers": list, "initContainers": [{"name": "i"}]});
            Pod::from_json(json!({"metadata": {"name": "p"}, "spec": spec}))
        };
        assert_eq!(container(&pod(&["a"]), "").unwrap(), "a");
        assert_eq!(container(&pod(&["a"]), "i").unwrap(), "i");
        let text = |r: Result<String, Status>| r.unwrap_err().message;
        assert_eq!(
            text(container(&pod(&["a", "b"]), "")),
            "a container name must be specified for pod p, choose one of: [i a b]"
        );
        assert_eq!(text(container(&pod(&["a"]), "x")), "container x is not valid for pod p");
    }

    #[test]
    fn a_simulated_node_has_a_kubelet_only_if_it_reports_a_port() {
        let node = |annotation: &str, port: u16| {
            json!({"metadata": {"annotations": {(annotation): "fake"}},
                "status": {"daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}})
        };
        let nodes = [node("kwok.x-k8s.io/node", 0), node("kwok.x-k8s.io/node", 10247), node("other", 0)];
        assert_eq!(nodes.map(|node| is_simulated(node.view())), [true, false, false]);
    }

    #[test]
    fn node_ip_addresses_are_preferred_over_the_hostname() {
        let addresses = [("Hostname", "n"), ("InternalIP", "bad"), ("ExternalIP", "192.0.2.1")]
            .map(|(kind, address)| NodeAddress::from_json(json!({"type": kind, "address": address})));
        assert_eq!(preferred_host(&addresses), Some("192.0.2.1"));
        assert_eq!(preferred_host(&addresses[..2]), Some("n"));
        assert_eq!(preferred_host(&[]), None);
    }
}
