//! The checks behind `/healthz` and the systemd watchdog, with upstream's names.
//!
//! There is no central sync loop here, since each pod has a worker. `syncloop` fails instead when the state that the
//! workers share could not be read for as long as upstream allows its loop. All checks pass while the kubelet starts.

use std::sync::Arc;
use std::time::Duration;

use http::{StatusCode, Uri};
use isopod_metrics::Target;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the pods' state may be unreadable.
const STALL_MAX: Duration = Duration::from_secs(300);

/// Why the kubelet is not healthy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealthError {
    /// The `syncloop` check.
    #[error("the pod workers have been blocked for more than {STALL_MAX:?}")]
    Stalled,
    /// The `device-plugin` check.
    #[error("no device plugin can register: {0}")]
    DeviceRegistration(String),
}

/// The health of one kubelet. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Health(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When the state of all pods was last read.
    pods_read: Option<Instant>,
    /// Why the registration socket of device plugins is not served.
    registration_error: Option<String>,
}

impl Health {
    /// Runs all checks.
    ///
    /// # Errors
    /// That of the first check that fails.
    pub fn check(&self) -> Result<(), HealthError> {
        self.results().into_iter().try_for_each(|(_, result)| result)
    }

    pub(crate) fn record_pods_read(&self) {
        self.0.lock().pods_read = Some(Instant::now());
    }

    pub(crate) fn set_registration_error(&self, error: Option<String>) {
        self.0.lock().registration_error = error;
    }

    fn results(&self) -> [(&'static str, Result<(), HealthError>); 3] {
        let state = self.0.lock();
        let is_stalled = state.pods_read.is_some_and(|at| at.elapsed() > STALL_MAX);
        let registration = state.registration_error.clone().map(HealthError::DeviceRegistration);
        [
            ("ping", Ok(())),
            ("syncloop", if is_stalled { Err(HealthError::Stalled) } else { Ok(()) }),
            ("device-plugin", registration.map_or(Ok(()), Err)),
        ]
    }

    /// The response to `/healthz`, or to `/healthz/NAME`.
    pub(crate) fn respond(&self, uri: &Uri) -> (StatusCode, String) {
        let passes = |(name, result): (&'static str, Result<(), HealthError>)| {
            (
                name,
                result
                    .inspect_err(|error| tracing::warn!(check = name, %error, "health check failed"))
                    .is_ok(),
            )
        };
        isopod_component_server::checks::respond(Target::Kubelet, uri, &self.results().map(passes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_workers_fail_the_sync_loop_check_only_after_the_start() {
        let health = Health::default();
        tokio::time::advance(STALL_MAX * 2).await;
        assert_eq!(health.check(), Ok(()));
        health.record_pods_read();
        tokio::time::advance(STALL_MAX / 2).await;
        assert_eq!(health.check(), Ok(()));
        tokio::time::advance(STALL_MAX).await;
        assert_eq!(health.check(), Err(HealthError::Stalled));
        let respond = |check: &str| health.respond(&format!("/healthz{check}").parse().unwrap());
        let codes = ["", "/syncloop", "/ping", "/other"].map(|check| respond(check).0.as_u16());
        assert_eq!(codes, [500, 500, 200, 404]);
        health.record_pods_read();
        assert_eq!(respond(""), (StatusCode::OK, "ok".to_owned()));
    }
}
