//! Passes each audit event to the log and the webhook, whichever are configured.
//!
//! A backend may limit the size of events. A larger one loses its bodies, and is dropped if that is not enough.

use super::ERRORS;
use super::event::Event;
use super::log::{Format, Writer};
use super::webhook::Queue;

/// The destinations of audit events, each with its limit on the bytes of an event.
pub(super) struct Backends {
    pub(super) log: Option<Writer>,
    pub(super) log_event_bytes_max: Option<usize>,
    pub(super) webhook: Option<Queue>,
    pub(super) webhook_event_bytes_max: Option<usize>,
}

impl Backends {
    /// Queues an event without waiting.
    pub(super) fn emit(&self, event: &Event<'_>) {
        if let Some(log) = &self.log
            && let Some(line) = encode(event, log.format(), self.log_event_bytes_max)
        {
            log.write(line);
        }
        if let Some(webhook) = &self.webhook
            && let Some(line) = encode(event, Format::Json, self.webhook_event_bytes_max)
        {
            webhook.push(line);
        }
    }
}

fn encode(event: &Event<'_>, format: Format, bytes_max: Option<usize>) -> Option<Vec<u8>> {
    let fitting = |event: &Event<'_>| {
        let line = if format == Format::Json { event.json() } else { event.legacy() };
        bytes_max.is_none_or(|max| line.len() <= max).then_some(line)
    };
    fitting(event).or_else(|| {
        let mut annotations = event.annotations.clone();
        annotations.add("audit.k8s.io/truncated".into(), "true".to_owned());
        let line = fitting(&Event {
            request_object: None,
            response_object: None,
            annotations: &annotations,
            ..event.clone()
        });
        if line.is_none() {
            ERRORS.with_label_values(&["truncate"]).inc();
        }
        line
    })
}
