//! Tells the service manager that the process is ready, and that it is still alive; see sd_notify(3).

use isopod_connections::handover::Notifier;
use tracing::warn;

/// Notifies systemd of readiness (`Type=notify`), if it is waiting.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub fn say_ready() {
    crate::daemon::restart::mark_joined();
    crate::daemon::handover::close_unclaimed_later();
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = Notifier::new(&name).and_then(|notifier| notifier.send("READY=1")) {
        warn!("failed to notify the service manager of readiness: {error}");
    }
}

/// Sends keep-alive notifications to systemd while `check` passes, if the unit has `WatchdogSec`. Never returns in that
/// case.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub async fn feed_watchdog(check: impl Fn() -> anyhow::Result<()>) {
    let (Some(name), Some(timeout)) = (std::env::var_os("NOTIFY_SOCKET"), watchdog_timeout()) else { return };
    feed(&name, timeout / 2, check).await;
}

/// The unit's `WatchdogSec`.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(super) fn watchdog_timeout() -> Option<std::time::Duration> {
    let variable = |name| std::env::var(name).ok();
    own_timeout(variable("WATCHDOG_USEC").as_deref(), variable("WATCHDOG_PID").as_deref())
}

async fn feed(
    socket: &std::ffi::OsStr,
    interval: std::time::Duration,
    check: impl Fn() -> anyhow::Result<()>,
) {
    loop {
        if let Err(error) = check() {
            warn!("health check failed, not notifying the service manager's watchdog: {error}");
        } else if let Err(error) = Notifier::new(socket).and_then(|notifier| notifier.send("WATCHDOG=1")) {
            warn!("failed to notify the service manager's watchdog: {error}");
        }
        tokio::time::sleep(interval).await;
    }
}

/// The watchdog's timeout, unless it is meant for another process.
fn own_timeout(micros: Option<&str>, pid: Option<&str>) -> Option<std::time::Duration> {
    let micros = micros?.parse::<u64>().ok().filter(|micros| *micros > 0)?;
    pid.is_none_or(|pid| pid.parse() == Ok(std::process::id()))
        .then(|| std::time::Duration::from_micros(micros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_counts_only_if_it_is_set_for_this_process() {
        let seconds = |micros, pid| own_timeout(micros, pid).map(|timeout| timeout.as_secs());
        assert_eq!(seconds(Some("30000000"), None), Some(30));
        assert_eq!(
            [seconds(None, None), seconds(Some("0"), None), seconds(Some("30000000"), Some("0"))],
            [None; 3]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_is_fed_only_while_the_check_passes() {
        use std::os::linux::net::SocketAddrExt as _;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        use std::time::Duration;
        let name = format!("isopod-test-watchdog-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        manager.set_nonblocking(true).unwrap();
        for (is_healthy, notifications) in [(true, 3), (false, 0)] {
            let check = || if is_healthy { Ok(()) } else { Err(anyhow::anyhow!("blocked")) };
            let socket = std::ffi::OsString::from(format!("@{name}"));
            let fed = feed(&socket, Duration::from_secs(10), check);
            assert!(tokio::time::timeout(Duration::from_secs(25), fed).await.is_err());
            assert_eq!(std::iter::from_fn(|| manager.recv(&mut [0; 64]).ok()).count(), notifications);
        }
    }
}
