//! Reads the `spec` of an Ingress.

use crate::hosts::Pattern;
use crate::item::{Item, list, port, text};
use crate::table::PortName;
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) const HTTP: u16 = 80;
pub(super) const HTTPS: u16 = 443;

/// One path of a rule, or the default backend.
#[derive(Clone, Copy)]
pub(super) struct Location<'a> {
    pub(super) host: Option<&'a str>,
    pub(super) path: &'a str,
    /// `None` for the default backend.
    pub(super) path_type: Option<&'a str>,
    backend: &'a Value,
}

impl<'a> Location<'a> {
    pub(super) fn is_default(&self) -> bool {
        self.path_type.is_none()
    }

    /// The Service and its port; `None` for a resource backend.
    pub(super) fn service(&self) -> Option<(&'a str, PortName)> {
        let service = &self.backend["service"];
        let by_name = || text(&service["port"], "name").map(|name| PortName::Name(name.to_owned()));
        Some((
            text(service, "name")?,
            port(&service["port"]["number"]).map(PortName::Number).or_else(by_name)?,
        ))
    }
}

/// All paths in order, and last the default backend.
pub(super) fn locations<'a>(ingress: &Item<'a>) -> impl Iterator<Item = Location<'a>> + use<'a> {
    let paths = list(ingress.spec(), "rules").iter().flat_map(|rule| {
        list(&rule["http"], "paths").iter().map(|path| Location {
            host: text(rule, "host"),
            path: text(path, "path").unwrap_or("/"),
            path_type: text(path, "pathType").or(Some("Prefix")),
            backend: &path["backend"],
        })
    });
    let default = ingress.spec().get("defaultBackend").filter(|backend| backend.is_object());
    paths.chain(default.map(|backend| Location { host: None, path: "/", path_type: None, backend }))
}

/// The hosts that the rules name.
pub(super) fn hosts(ingress: &Item<'_>) -> Vec<Pattern> {
    let names: BTreeSet<_> =
        list(ingress.spec(), "rules").iter().filter_map(|rule| text(rule, "host")).collect();
    names.into_iter().map(|name| Pattern::parse(Some(name))).collect()
}

/// The hosts of an entry of `tls`: those that it lists, or else those of the rules.
pub(super) fn certified_hosts(ingress: &Item<'_>, entry: &Value) -> Vec<Pattern> {
    let mut names: Vec<_> = list(entry, "hosts").iter().filter_map(Value::as_str).map(Some).collect();
    if names.is_empty() {
        names = list(ingress.spec(), "rules").iter().map(|rule| text(rule, "host")).collect();
    }
    if names.is_empty() {
        names.push(None);
    }
    names.into_iter().map(Pattern::parse).collect()
}
