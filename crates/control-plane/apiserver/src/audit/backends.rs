//! Passes each audit event to the log and the webhook, whichever are configured.

use super::event::Event;
use super::log::{Format, Writer};
use super::webhook::Queue;

/// The destinations of audit events.
pub(super) struct Backends {
    pub(super) log: Option<Writer>,
    pub(super) webhook: Option<Queue>,
}

impl Backends {
    /// Queues an event without waiting.
    pub(super) fn emit(&self, event: &Event<'_>) {
        if let Some(log) = &self.log {
            log.write(match log.format() {
                Format::Json => event.json(),
                Format::Legacy => event.legacy(),
            });
        }
        if let Some(webhook) = &self.webhook {
            webhook.push(event.json());
        }
    }
}
