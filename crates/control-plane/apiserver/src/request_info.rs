//! What a request is about, read from its method, path and query alone: `RequestInfo`.
//!
//! Matches upstream's `RequestInfoFactory`: `/api/VERSION/…` and `/apis/GROUP/VERSION/…` are resource
//! requests, everything else is a non-resource request whose verb is the lower-case method. The deprecated
//! `/watch/` path prefix is understood.

use isopod_api::selector::FieldSelector;
use isopod_apiserver_core::verb::Verb;
use isopod_component_server::query::{percent_decode, query_pairs};

/// The subject of a request, as authorization and routing see it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// Whether the path names a resource.
    pub is_resource: bool,
    /// The path without the query.
    pub path: String,
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`, or the lower-case
    /// method of a non-resource request.
    pub verb: Verb,
    /// API group; empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Namespace, empty for cluster-scoped requests and lists over all namespaces.
    pub namespace: String,
    /// Plural resource name.
    pub resource: String,
    /// Subresource, empty if there is none.
    pub subresource: String,
    /// Object name; also taken from a `metadata.name` field selector of a list or watch.
    pub name: String,
    /// Path segments that follow the subresource (of `proxy`).
    pub rest: Vec<String>,
    /// Whether `name` came from the path (and not from a field selector).
    pub named_by_path: bool,
}

impl RequestInfo {
    /// Parses `path` (percent-encoded) and `query`.
    pub fn parse(method: &http::Method, path: &str, query: Option<&str>) -> RequestInfo {
        let mut info = RequestInfo {
            path: path.to_owned(),
            verb: Verb::from(&*method.as_str().to_ascii_lowercase()),
            ..RequestInfo::default()
        };
        let parts: Vec<String> = path.split('/').filter(|p| !p.is_empty()).map(percent_decode).collect();
        if parts.len() < 3 {
            return info;
        }
        let mut rest = match parts[0].as_str() {
            "api" => &parts[1..],
            "apis" if parts.len() >= 4 => {
                info.group = parts[1].clone();
                &parts[2..]
            }
            _ => return info,
        };
        info.is_resource = true;
        info.version = rest[0].clone();
        rest = &rest[1..];
        let mut watch_path = false;
        if rest[0] == "watch" && rest.len() > 1 {
            watch_path = true;
            rest = &rest[1..];
        }
        // The old prefix has nothing but watches.
        info.verb =
            if watch_path && verb_of(method) != Verb::Get { Verb::default() } else { verb_of(method) };
        // An empty namespace stands for all. Skipping the segment would make the resource the name of a Namespace.
        if rest[0] == "namespaces" && rest.len() > 1 && has_empty_namespace(path) {
            rest = &rest[1..];
            if info.verb != Verb::Get {
                info.verb = Verb::default();
            }
        }
        if rest[0] == "namespaces" && rest.len() > 1 {
            info.namespace = rest[1].clone();
            if rest.len() > 2 && rest[2] != "status" && rest[2] != "finalize" {
                rest = &rest[2..];
            }
        }
        info.resource = rest[0].clone();
        if let Some(name) = rest.get(1) {
            info.name = name.clone();
            info.named_by_path = true;
        }
        if let Some(sub) = rest.get(2) {
            info.subresource = sub.clone();
            info.rest = rest[3..].to_vec();
        }
        info.settle_verb(watch_path, query);
        info
    }

    /// Turns a nameless get into list or watch, and a nameless delete into deletecollection.
    fn settle_verb(&mut self, watch_path: bool, query: Option<&str>) {
        if watch_path && self.verb == Verb::Get {
            self.verb = Verb::Watch;
            return;
        }
        if !self.name.is_empty() {
            return;
        }
        match self.verb {
            Verb::Get => {
                // The handler uses the first value of a repeated parameter, so authorization must too.
                let first = |name: &str| query_pairs(query.unwrap_or_default()).find(|(key, _)| key == name);
                let watch = first("watch").is_some_and(|(_, value)| parse_bool(&value));
                self.name = first("fieldSelector")
                    .and_then(|(_, value)| name_of_selector(&value))
                    .unwrap_or_default();
                self.verb = if watch { Verb::Watch } else { Verb::List };
            }
            Verb::Delete => self.verb = Verb::DeleteCollection,
            _ => {}
        }
    }

    /// The path up to the subresource and what follows it, without a slash at their ends, as the client has written them.
    pub fn split_rest(&self) -> (String, String) {
        let segments: Vec<&str> = self.path.split('/').filter(|segment| !segment.is_empty()).collect();
        let (before, rest) = segments.split_at(segments.len() - self.rest.len());
        (format!("/{}", before.join("/")), rest.join("/"))
    }

    /// Whether the request changes nothing, which decides the pool of seats it takes.
    pub fn is_read_only(&self) -> bool {
        matches!(self.verb, Verb::Get | Verb::List | Verb::Watch | Verb::Head)
    }

    /// Whether the request holds its connection open for longer than a request may otherwise take.
    pub fn is_long_running(&self) -> bool {
        self.verb == Verb::Watch || self.is_stream()
    }

    /// Whether the request is a stream to a container, or is proxied.
    pub fn is_stream(&self) -> bool {
        matches!(self.subresource.as_str(), "log" | "exec" | "attach" | "portforward" | "proxy")
    }
}

/// Whether an empty segment follows the first `namespaces` of a path.
fn has_empty_namespace(path: &str) -> bool {
    path.split('/').skip_while(|segment| *segment != "namespaces").nth(1) == Some("")
}

fn verb_of(method: &http::Method) -> Verb {
    match *method {
        http::Method::POST => Verb::Create,
        http::Method::GET | http::Method::HEAD => Verb::Get,
        http::Method::PUT => Verb::Update,
        http::Method::PATCH => Verb::Patch,
        http::Method::DELETE => Verb::Delete,
        _ => Verb::default(),
    }
}

/// A boolean option that is present in a query. As in upstream, all but `0` and `false` is true, even no value.
pub fn parse_bool(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// The name a selector pins with `metadata.name=NAME`, if it does.
fn name_of_selector(text: &str) -> Option<String> {
    let selector = FieldSelector::parse(text).ok()?;
    selector.exact("metadata.name").map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: &str, uri: &str) -> String {
        let (path, query) = uri.split_once('?').map_or((uri, None), |(p, q)| (p, Some(q)));
        let i = RequestInfo::parse(&method.parse().unwrap(), path, query);
        if !i.is_resource {
            return format!("{} nonresource {}", i.verb, i.path);
        }
        format!(
            "{} {}/{} ns={} {}/{} sub={} rest={}",
            i.verb,
            i.group,
            i.version,
            i.namespace,
            i.resource,
            i.name,
            i.subresource,
            i.rest.join("/")
        )
    }

    #[test]
    fn request_paths_parse_into_verb_resource_and_name() {
        for (method, uri, want) in [
            ("GET", "/api", "get nonresource /api"),
            ("GET", "/apis/apps/v1", "get nonresource /apis/apps/v1"),
            ("GET", "/healthz", "get nonresource /healthz"),
            ("GET", "/api/v1/namespaces", "list /v1 ns= namespaces/ sub= rest="),
            ("GET", "/api/v1/namespaces/x", "get /v1 ns=x namespaces/x sub= rest="),
            ("PUT", "/api/v1/namespaces/x/finalize", "update /v1 ns=x namespaces/x sub=finalize rest="),
            ("GET", "/api/v1/namespaces/x/pods?watch=1", "watch /v1 ns=x pods/ sub= rest="),
            ("GET", "/api/v1/pods?fieldSelector=metadata.name%3Da", "list /v1 ns= pods/a sub= rest="),
            (
                "GET",
                "/api/v1/pods?fieldSelector=&fieldSelector=metadata.name%3Da",
                "list /v1 ns= pods/ sub= rest=",
            ),
            ("GET", "/api/v1/pods?watch=0&watch=1", "list /v1 ns= pods/ sub= rest="),
            ("GET", "/api/v1/pods?watch", "watch /v1 ns= pods/ sub= rest="),
            ("GET", "/api/v1/pods?watch=f", "watch /v1 ns= pods/ sub= rest="),
            ("GET", "/api/v1/pods?watch=fAlse", "list /v1 ns= pods/ sub= rest="),
            ("DELETE", "/api/v1/namespaces/x/pods", "deletecollection /v1 ns=x pods/ sub= rest="),
            ("POST", "/api/v1/namespaces/x/pods/p/exec", "create /v1 ns=x pods/p sub=exec rest="),
            ("GET", "/api/v1/nodes/n/proxy/a/b", "get /v1 ns= nodes/n sub=proxy rest=a/b"),
            (
                "PATCH",
                "/apis/apps/v1/namespaces/x/deployments/d/scale",
                "patch apps/v1 ns=x deployments/d sub=scale rest=",
            ),
            ("GET", "/api/v1/namespaces//pods", "list /v1 ns= pods/ sub= rest="),
            ("DELETE", "/api/v1/namespaces//pods", " /v1 ns= pods/ sub= rest="),
            ("GET", "/api/v1/namespaces/", "list /v1 ns= namespaces/ sub= rest="),
            ("DELETE", "/api/v1/watch/namespaces/x/pods/p", " /v1 ns=x pods/p sub= rest="),
            ("GET", "/api/v1/watch/namespaces/x/pods/p", "watch /v1 ns=x pods/p sub= rest="),
        ] {
            assert_eq!(parse(method, uri), want, "{method} {uri}");
        }
    }
}
