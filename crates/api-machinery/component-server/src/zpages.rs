//! `/flagz` and `/statusz` (KEP-4828, KEP-4827).
//!
//! Both answer in plain text, or as a `config.k8s.io` object to a client that asks for that kind in `Accept`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use isopod_api::release::{Gate, Selection};
use isopod_api::{Value, json, yaml};
use jiff::Timestamp;

const GROUP: &str = "config.k8s.io";
const DEPRECATED: &str = "v1alpha1";

/// Whether a path is served. Only those of the two pages depend on a feature gate.
pub fn is_enabled(path: &str) -> bool {
    match path {
        "/flagz" => Gate::ComponentFlagz.is_on(),
        "/statusz" => Gate::ComponentStatusz.is_on(),
        _ => true,
    }
}

/// What the pages say about a component.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// The component's name, such as `kubelet`.
    pub name: &'a str,
    /// The Kubernetes version, such as `v1.36.3+isopod`.
    pub git_version: &'a str,
    /// When it started.
    pub started: Timestamp,
    /// Its flags, without secrets.
    pub flags: &'a BTreeMap<String, String>,
    /// Its endpoints for debugging and monitoring.
    pub paths: &'a [&'a str],
}

/// A page in the format that the client prefers.
#[derive(Debug)]
pub struct Page {
    /// The `Content-Type`.
    pub content_type: &'static str,
    /// The body.
    pub body: String,
    /// The text of a `Warning` header.
    pub warning: Option<String>,
}

/// The client accepts none of these formats.
#[derive(Debug, thiserror::Error)]
#[error("only the following media types are accepted: {0}")]
pub struct NotAcceptable(pub String);

impl Subject<'_> {
    /// `/flagz`, for this `Accept` header.
    pub fn flagz(&self, accept: &str) -> Result<Page, NotAcceptable> {
        let (mut text, mut flags) = (String::new(), json!({}));
        for (name, value) in self.flags {
            let _ = writeln!(text, "{name}={value}");
            flags[name.as_str()] = json!(value);
        }
        self.negotiated(accept, "Flagz", &text, json!({"flags": flags}))
    }

    /// `/statusz`, for this `Accept` header.
    pub fn statusz(&self, accept: &str, now: Timestamp) -> Result<Page, NotAcceptable> {
        let up = (now.as_second() - self.started.as_second()).max(0);
        let version = self.git_version.trim_start_matches('v');
        let release = Selection::current().emulated.to_string();
        let paths: Vec<&str> = self.paths.iter().copied().filter(|path| is_enabled(path)).collect();
        let text = format!(
            "\nStarted: {}\nUp: {} hr {:02} min {:02} sec\nBinary version: {version}\n\
             Emulation version: {release}\nPaths: {}\n",
            self.started.strftime("%a %b %e %H:%M:%S UTC %Y"),
            up / 3600,
            up / 60 % 60,
            up % 60,
            paths.join(" "),
        );
        let started = self.started.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let object = json!({"startTime": started, "uptimeSeconds": up, "goVersion": "",
            "binaryVersion": version, "emulationVersion": release, "paths": paths});
        self.negotiated(accept, "Statusz", &text, object)
    }

    /// `text` or `object`, whichever the client prefers.
    fn negotiated(
        &self,
        accept: &str,
        kind: &str,
        text: &str,
        mut object: Value,
    ) -> Result<Page, NotAcceptable> {
        let page = kind.to_lowercase();
        for range in ranges(if accept.trim().is_empty() { "*/*" } else { accept }) {
            let media = range.split(';').next().unwrap_or_default().trim();
            if matches!(media, "text/plain" | "text/*" | "*/*") {
                let warning = "Warning: This format is for debugging and may change. Do not parse it.";
                let body = format!("\n{} {page}\n{warning}\n{text}", self.name);
                return Ok(Page { content_type: "text/plain; charset=utf-8", body, warning: None });
            }
            let version = parameter(range, "v").unwrap_or_default();
            if (parameter(range, "g"), parameter(range, "as")) != (Some(GROUP), Some(kind))
                || !["v1beta1", DEPRECATED].contains(&version)
            {
                continue;
            }
            object["kind"] = json!(kind);
            object["apiVersion"] = json!(format!("{GROUP}/{version}"));
            object["metadata"] = json!({"name": self.name});
            let (content_type, body) = match media {
                "application/json" => ("application/json", object.to_string()),
                "application/yaml" => ("application/yaml", yaml::to_string(&object)),
                _ => continue,
            };
            let warning = (version == DEPRECATED).then(|| {
                format!("This version of the {page} endpoint is deprecated. Please use a newer version.")
            });
            return Ok(Page { content_type, body, warning });
        }
        Err(NotAcceptable(format!("text/plain, application/json;g={GROUP};v=v1beta1;as={kind}")))
    }
}

/// The media ranges of an `Accept` header, the preferred first.
fn ranges(accept: &str) -> Vec<&str> {
    let quality =
        |range: &str| parameter(range, "q").map_or(1.0_f32, |quality| quality.parse().unwrap_or(0.0));
    let mut ranges: Vec<&str> = accept.split(',').filter(|range| quality(range) > 0.0).collect();
    ranges.sort_by(|a, b| quality(b).total_cmp(&quality(a)));
    ranges
}

fn parameter<'a>(range: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = range.split(';').skip(1).filter_map(|parameter| parameter.trim().split_once('='));
    parameters.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
}
