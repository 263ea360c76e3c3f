//! API server flags for timeouts, connections and shutdown, under upstream's names.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_api::duration;
use isopod_apiserver::{AllowedOrigins, CorsError, limits};
use isopod_cli::flags::Switch;
use std::sync::Arc;
use std::time::Duration;

/// Upstream's limit for `--goaway-chance`.
const GOAWAY_CHANCE_MAX: f64 = 0.02;

/// How long requests and connections last.
#[derive(Args, Debug, Clone)]
pub(crate) struct RequestFlags {
    /// Time limit of a request, other than a watch, exec or similar stream; 0 selects the default
    #[arg(long, default_value = "1m", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "API server")]
    request_timeout: Duration,
    /// Minimum duration of a watch that sets no timeout; the server ends the watch at a random time up to twice this
    /// value; 0 selects the default
    #[arg(long, default_value_t = 1800, value_name = "SECONDS", help_heading = "API server")]
    min_request_timeout: u32,
    /// How long to keep serving after SIGTERM while /readyz fails, so that load balancers can remove this server
    #[arg(long, default_value = "0s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "API server")]
    shutdown_delay_duration: Duration,
    /// After the shutdown delay, keep listening and answer new requests with 429 until the running ones have finished
    #[arg(long, switch = false, help_heading = "API server")]
    shutdown_send_retry_after: bool,
    /// After the shutdown delay, end watches gradually within this time; 0 ends them all at once
    #[arg(long, default_value = "0s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "API server")]
    shutdown_watch_termination_grace_period: Duration,
    /// Regular expressions for the origins whose web pages may call the API (CORS), each anchored at both ends of the
    /// host, e.g. //example\.com(:|$)
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "API server")]
    cors_allowed_origins: Vec<String>,
    /// Probability that an HTTP/2 request makes its client reconnect, which spreads clients over the servers behind a
    /// load balancer; at most 0.02
    #[arg(long, default_value_t = 0.0, value_name = "FRACTION", help_heading = "API server")]
    goaway_chance: f64,
    /// Concurrent exec, attach, port-forward, log and proxy requests of one user on this server; 0 means no limit
    #[arg(long, default_value_t = limits::STREAMS_PER_USER_MAX, value_name = "N", help_heading = "API server")]
    max_streams_per_user: usize,
    /// Directives of the Strict-Transport-Security (HSTS) header, e.g. max-age=31536000,includeSubDomains,preload
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "API server")]
    strict_transport_security_directives: Vec<String>,
}

impl RequestFlags {
    /// Applies the flags.
    pub(super) fn apply(&self, config: &mut isopod_apiserver::Config) -> Result<()> {
        ensure!(
            (0.0..=GOAWAY_CHANCE_MAX).contains(&self.goaway_chance),
            "--goaway-chance must be between 0 and {GOAWAY_CHANCE_MAX}"
        );
        config.request_timeout =
            if self.request_timeout.is_zero() { limits::REQUEST_TIMEOUT } else { self.request_timeout };
        config.watch_timeout_min = match self.min_request_timeout {
            0 => limits::WATCH_TIMEOUT_MIN,
            seconds => Duration::from_secs(seconds.into()),
        };
        config.shutdown_delay = self.shutdown_delay_duration;
        config.shutdown_send_retry_after = self.shutdown_send_retry_after;
        config.shutdown_watch_grace = self.shutdown_watch_termination_grace_period;
        let patterns: Vec<String> =
            self.cors_allowed_origins.iter().filter(|it| is_usable(it)).cloned().collect();
        if !patterns.is_empty() {
            let origins = AllowedOrigins::new(&patterns).context("--cors-allowed-origins")?;
            config.cors = Some(Arc::new(origins));
        }
        config.goaway_chance = self.goaway_chance;
        config.streams_per_user_max = match self.max_streams_per_user {
            0 => usize::MAX,
            max => max,
        };
        let directives = &self.strict_transport_security_directives;
        if directives.iter().any(|directive| !directive.is_empty()) {
            let is_known = |directive: &String| match directive.strip_prefix("max-age=") {
                Some(seconds) => seconds.parse::<u64>().is_ok(),
                None => directive == "includeSubDomains" || directive == "preload",
            };
            ensure!(
                directives.iter().all(is_known),
                "--strict-transport-security-directives must be max-age=SECONDS, includeSubDomains or preload"
            );
            config.strict_transport_security = Some(directives.join("; ").parse()?);
        }
        Ok(())
    }
}

/// A pattern that upstream refuses allows no origin here, and does not keep a server from starting.
fn is_usable(pattern: &str) -> bool {
    let warn =
        |error: &CorsError| tracing::warn!("--cors-allowed-origins: ignoring an invalid pattern: {error}");
    !pattern.is_empty() && AllowedOrigins::new(&[pattern.to_owned()]).inspect_err(warn).is_ok()
}
