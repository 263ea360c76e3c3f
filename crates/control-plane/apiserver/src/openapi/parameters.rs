//! The path and query parameters of the operations in the OpenAPI documents.
//!
//! The descriptions are isopod's own, apart from the phrases that upstream's `test/cmd` searches for.

use isopod_api::openapi::Flavor;
use isopod_api::{Value, json};
use isopod_apiserver_core::verb::Verb;

/// A parameter's name, OpenAPI type and description.
#[derive(Clone, Copy)]
pub(super) struct Parameter(&'static str, &'static str, &'static str);

const fn string(name: &'static str, description: &'static str) -> Parameter {
    Parameter(name, "string", description)
}

const fn boolean(name: &'static str, description: &'static str) -> Parameter {
    Parameter(name, "boolean", description)
}

const fn integer(name: &'static str, description: &'static str) -> Parameter {
    Parameter(name, "integer", description)
}

const IN_PATH: [Parameter; 3] = [
    string("name", "The name of the object."),
    string("namespace", "The namespace."),
    string("path", "The path to request from the target."),
];
pub(super) const PRETTY: Parameter = string("pretty", "If 'true', the response is indented.");
const DRY_RUN: Parameter = string("dryRun", "If 'All', the request is processed but nothing is stored.");
const WRITE: &[Parameter] = &[
    DRY_RUN,
    string("fieldManager", "The name under which the changes are recorded in managedFields."),
    string("fieldValidation", "What to do about unknown and duplicate fields: Ignore, Warn or Strict."),
];
const FORCE: Parameter = boolean("force", "Makes an apply patch take conflicting fields from their owners.");
const DELETE: &[Parameter] = &[
    DRY_RUN,
    integer("gracePeriodSeconds", "Seconds until the object is removed; 0 removes it at once."),
    boolean(
        "ignoreStoreReadErrorWithClusterBreakingPotential",
        "Removes an object that cannot be decoded, without admission or finalizers.",
    ),
    boolean("orphanDependents", "Deprecated: use propagationPolicy."),
    string("propagationPolicy", "How dependents are collected: Orphan, Background or Foreground."),
];
const LIST: &[Parameter] = &[
    string("continue", "The token of the next page, from the metadata of the previous one."),
    string("fieldSelector", "Restricts the list of returned objects to those with matching fields."),
    string("labelSelector", "Restricts the list of returned objects to those with matching labels."),
    integer("limit", "The most objects in one page."),
    string("resourceVersion", "The version to list at, or to watch from."),
    string("resourceVersionMatch", "How resourceVersion applies: Exact or NotOlderThan."),
    boolean("sendInitialEvents", "Starts a watch with an event for each existing object, and a bookmark."),
    integer("timeoutSeconds", "Seconds after which a watch ends."),
];
const WATCH: &[Parameter] = &[
    boolean("allowWatchBookmarks", "Allows BOOKMARK events in a watch."),
    boolean("watch", "Watch for changes to the described resources instead of listing them."),
];
const CONTAINER: Parameter = string("container", "The container; optional if the pod has only one.");
const STREAMS: &[Parameter] = &[
    CONTAINER,
    boolean("stderr", "Connects standard error."),
    boolean("stdin", "Connects standard input."),
    boolean("stdout", "Connects standard output."),
    boolean("tty", "Uses a terminal."),
];
const COMMAND: Parameter = string("command", "The program or one of its arguments; may be repeated.");
const PORTS: Parameter = integer("ports", "The ports to forward over WebSocket.");
const LOG: &[Parameter] = &[
    CONTAINER,
    boolean("follow", "Streams the log as it grows."),
    integer("limitBytes", "The most bytes to return."),
    boolean("previous", "Returns the log of the container's previous run."),
    integer("sinceSeconds", "Returns only the lines of that many last seconds."),
    string("stream", "The output to return: All, Stdout or Stderr."),
    integer("tailLines", "Returns only that many last lines."),
    boolean("timestamps", "Starts each line with its time."),
];

/// The parameters that the template of a path names.
pub(super) fn in_path(path: &str) -> impl Iterator<Item = Parameter> {
    IN_PATH.into_iter().filter(move |parameter| path.contains(&format!("{{{}}}", parameter.0)))
}

/// The query parameters of an operation.
pub(super) fn in_query(verb: &Verb, subresource: &str) -> Vec<Parameter> {
    match (subresource, verb) {
        ("attach", _) => STREAMS.to_vec(),
        ("exec", _) => [STREAMS, &[COMMAND]].concat(),
        ("portforward", _) => vec![PORTS],
        ("proxy", _) => Vec::new(),
        ("log", _) => LOG.to_vec(),
        (_, Verb::Create | Verb::Update) => WRITE.to_vec(),
        (_, Verb::Patch) => [WRITE, &[FORCE]].concat(),
        (_, Verb::Delete) => DELETE.to_vec(),
        (_, Verb::DeleteCollection) => [DELETE, LIST].concat(),
        (_, Verb::List) => [LIST, WATCH].concat(),
        _ => Vec::new(),
    }
}

impl Parameter {
    /// The parameter in a document; `place` is `path` or `query`.
    pub(super) fn published(self, place: &str, flavor: Flavor, is_described: bool) -> Value {
        let Parameter(name, ty, description) = self;
        let mut parameter = match flavor {
            Flavor::V2 => json!({"name": name, "in": place, "type": ty, "uniqueItems": true}),
            Flavor::V3 => json!({"name": name, "in": place, "schema": {"type": ty, "uniqueItems": true}}),
        };
        if place == "path" {
            parameter["required"] = true.into();
        }
        if is_described {
            parameter["description"] = description.into();
        }
        parameter
    }
}
