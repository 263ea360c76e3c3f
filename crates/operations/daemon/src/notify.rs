//! Tells the service manager that the process is ready, and that it is still alive; see sd_notify(3).

use isopod_handover::Notifier;
use tracing::warn;

/// Notifies systemd of readiness (`Type=notify`), if it is waiting.
pub fn say_ready() {
    crate::restart::mark_joined();
    crate::handover::close_unclaimed_later();
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = Notifier::new(&name).and_then(|notifier| notifier.send("READY=1")) {
        warn!("failed to notify the service manager of readiness: {error}");
    }
}

/// Sends keep-alive notifications to systemd if the unit has `WatchdogSec`. Never returns in that case.
pub async fn feed_watchdog() {
    let variable = |name| std::env::var(name).ok();
    let interval =
        watchdog_interval(variable("WATCHDOG_USEC").as_deref(), variable("WATCHDOG_PID").as_deref());
    let (Some(name), Some(interval)) = (std::env::var_os("NOTIFY_SOCKET"), interval) else { return };
    loop {
        if let Err(error) = Notifier::new(&name).and_then(|notifier| notifier.send("WATCHDOG=1")) {
            warn!("failed to notify the service manager's watchdog: {error}");
        }
        tokio::time::sleep(interval).await;
    }
}

/// Half the watchdog's timeout, unless it is meant for another process.
fn watchdog_interval(micros: Option<&str>, pid: Option<&str>) -> Option<std::time::Duration> {
    let micros = micros?.parse::<u64>().ok().filter(|micros| *micros > 0)?;
    pid.is_none_or(|pid| pid.parse() == Ok(std::process::id()))
        .then(|| std::time::Duration::from_micros(micros / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_is_fed_twice_per_timeout() {
        let seconds = |micros, pid| watchdog_interval(micros, pid).map(|interval| interval.as_secs());
        assert_eq!(seconds(Some("30000000"), None), Some(15));
        assert_eq!(
            [seconds(None, None), seconds(Some("0"), None), seconds(Some("30000000"), Some("0"))],
            [None; 3]
        );
    }
}
