//! A device of the node that the runtime cannot give to a container.

use crate::Step;
use crate::workloads::case::{Case, Member};
use crate::workloads::text::quote;

/// Only a CDI spec gives a container OCI hooks.
const SIGNS: [&str; 4] = ["CDI device", "read device", "hook command", "error running hook"];

pub(in crate::workloads) fn check(case: &Case, member: &Member, message: &str) -> Option<Step> {
    SIGNS.iter().any(|sign| message.contains(sign)).then(|| {
        case.problem(
            "DeviceFailed",
            format!("{member} cannot be started: its node fails to set up a device"),
            "check the device's driver on that node, and its CDI spec in /etc/cdi or /var/run/cdi",
        )
        .with_details([quote(message)])
    })
}
