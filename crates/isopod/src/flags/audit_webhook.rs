//! The flags of the audit webhook, under upstream's names.

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_api::duration;
use isopod_apiserver::audit::webhook::Config;
use isopod_cli::flags::Switch;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

/// The audit webhook backend.
#[derive(Args, Debug, Clone)]
pub(crate) struct AuditWebhookFlags {
    /// Kubeconfig of a webhook that receives audit events [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Audit logging")]
    audit_webhook_config_file: Option<PathBuf>,
    /// How audit events are sent: batch, or blocking to send each event immediately; API requests never wait for the
    /// webhook
    #[arg(long, default_value = "batch", value_name = "MODE", help_heading = "Audit logging")]
    audit_webhook_mode: String,
    /// Number of events that may wait for the webhook before new ones are dropped
    #[arg(long, default_value_t = Config::BUFFER_SIZE.get(), value_name = "N", help_heading = "Audit logging")]
    audit_webhook_batch_buffer_size: usize,
    /// Maximum number of events in one request to the webhook
    #[arg(long, default_value_t = Config::BATCH_SIZE_MAX.get(), value_name = "N", help_heading = "Audit logging")]
    audit_webhook_batch_max_size: usize,
    /// How long to wait before sending a batch that is not full
    #[arg(long, default_value = "30s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Audit logging")]
    audit_webhook_batch_max_wait: Duration,
    /// How long to wait before the first retry of a failed request to the webhook
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Audit logging")]
    audit_webhook_initial_backoff: Duration,
    /// Limit the size of the events and batches that are sent to the webhook
    #[arg(long, switch = false, help_heading = "Audit logging")]
    audit_webhook_truncate_enabled: bool,
    /// Maximum event size if truncation is enabled; a larger event is sent without its request and response bodies, or
    /// dropped if it is still too large
    #[arg(long, default_value_t = 100 << 10, value_name = "BYTES", help_heading = "Audit logging")]
    audit_webhook_truncate_max_event_size: usize,
    /// With truncation, the maximum size of the events in one request to the webhook
    #[arg(long, default_value_t = 10 << 20, value_name = "BYTES", help_heading = "Audit logging")]
    audit_webhook_truncate_max_batch_size: usize,
}

impl AuditWebhookFlags {
    /// The webhook, if there is one.
    pub(super) fn config(&self) -> Result<Option<Config>> {
        let Some(path) = &self.audit_webhook_config_file else { return Ok(None) };
        let batch_wait_max = match self.audit_webhook_mode.as_str() {
            "batch" => self.audit_webhook_batch_max_wait,
            "blocking" => {
                tracing::warn!(
                    "--audit-webhook-mode=blocking: events are sent at once, but requests do not wait"
                );
                Duration::ZERO
            }
            other => bail!("--audit-webhook-mode: {other:?} must be batch or blocking"),
        };
        let mut config = Config::new(path).context("--audit-webhook-config-file")?;
        config.buffer_size = NonZeroUsize::new(self.audit_webhook_batch_buffer_size)
            .context("--audit-webhook-batch-buffer-size must be positive")?;
        config.batch_size_max = NonZeroUsize::new(self.audit_webhook_batch_max_size)
            .context("--audit-webhook-batch-max-size must be positive")?;
        config.batch_wait_max = batch_wait_max;
        config.initial_backoff = self.audit_webhook_initial_backoff;
        if self.audit_webhook_truncate_enabled {
            let (event, batch) =
                (self.audit_webhook_truncate_max_event_size, self.audit_webhook_truncate_max_batch_size);
            ensure!(
                (1..=batch).contains(&event),
                "--audit-webhook-truncate-max-event-size must be positive and at most the batch size"
            );
            config.truncate(event, batch);
        }
        Ok(Some(config))
    }
}
