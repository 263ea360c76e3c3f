//! Prints what happens, one line each: the virtual second, a word for `grep`, and the rest.
//!
//! The words are `step`, `refused`, `write`, `failed`, `warning`, `container`, `fault`, `heal`, `unsettled` and `log`.
//! Nothing here may draw a random number or create a hash map, which would change the run.

use std::fmt::{self, Display};
use std::io::Write as _;

use isopod_api::Value;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use super::diff::diff;
use crate::isolation::{START, since};
use crate::script::flow::{flow, to_value};
use crate::world::{ContainerChange, Occurrence, Request, RunningContainer, Write, describe};

/// Prints a line. A reader that has exited, such as `head`, is no error.
pub fn print(text: impl Display) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn prefix(word: &str) -> String {
    format!("{:9.3} {word:9}", since(START).as_secs_f64())
}

pub(super) fn line(word: &str, text: impl Display) {
    print(format!("{} {text}", prefix(word)).replace('\n', " ").trim_end());
}

/// Prints the components' logs between the other lines.
pub(super) fn print_logs(filter: &str) -> anyhow::Result<()> {
    let timer: fn(&mut Writer<'_>) -> fmt::Result = |out| out.write_str(&prefix("log"));
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_timer(timer);
    Ok(tracing_subscriber::registry().with(filter.parse::<Targets>()?).with(lines).try_init()?)
}

pub(crate) fn occurrence(occurrence: &Occurrence) {
    match occurrence {
        Occurrence::Write(write) if write.kind == "Event" => event(write),
        Occurrence::Write(write) if write.kind == "Lease" && is_renewal(write) => {}
        Occurrence::Write(write) => change(write),
        Occurrence::Response { request, status: status @ 400.. } => {
            let Request { sender, resource, namespace, name, .. } = &**request;
            let object = format!("{namespace}/{name}");
            let (verb, object) = (verb(request), object.trim_matches('/'));
            line("failed", format_args!("{sender} {verb} {resource} {object}: {status}"));
        }
        Occurrence::Response { .. } => {}
        Occurrence::Container(ContainerChange { container, exit_code }) => {
            let RunningContainer { node, namespace, pod, name, .. } = container;
            let change = exit_code.map_or("started".to_owned(), |code| format!("exited with {code}"));
            line("container", format_args!("n{node} Pod {namespace}/{pod} {name} {change}"));
        }
        Occurrence::FaultBegan(fault) => line("fault", format_args!("began {}", flow(&to_value(fault)))),
        Occurrence::FaultEnded(fault) => line("fault", format_args!("ended {}", flow(&to_value(fault)))),
        Occurrence::Restored(objects) => line("fault", format_args!("restored {} objects", objects.len())),
    }
}

/// Whether a Lease keeps its holder. A change of leader is worth a line.
fn is_renewal(write: &Write) -> bool {
    let states = write.old.as_ref().zip(write.new.as_ref());
    states.is_some_and(|(old, new)| old["spec"]["holderIdentity"] == new["spec"]["holderIdentity"])
}

/// The verb with the subresource, such as `patch/status`.
fn verb(request: &Request) -> String {
    format!("{:?}/{}", request.verb, request.subresource).trim_end_matches('/').to_lowercase()
}

fn change(write: &Write) {
    let cause = write.request.as_ref().map(|request| format!("{} {}", request.sender, verb(request)));
    let cause = cause.as_deref().unwrap_or("apiserver loop");
    let fields = match (&write.old, &write.new) {
        (_, None) => "removed".to_owned(),
        (None, Some(new)) => format!("created {}", diff(&Value::Null, new)),
        (Some(old), Some(new)) => diff(old, new),
    };
    line("write", format_args!("{cause} {} @{} {fields}", describe(write.object()), write.revision));
}

fn event(write: &Write) {
    let Some(event) = write.new.as_ref().filter(|event| event["type"].as_str() == Some("Warning")) else {
        return;
    };
    let object = &event["involvedObject"];
    let [kind, namespace, name, reason, message] =
        [&object["kind"], &object["namespace"], &object["name"], &event["reason"], &event["message"]]
            .map(|field| field.as_str().unwrap_or_default());
    let slash = if namespace.is_empty() { "" } else { "/" };
    line("warning", format_args!("{kind} {namespace}{slash}{name} {reason}: {message}"));
}
