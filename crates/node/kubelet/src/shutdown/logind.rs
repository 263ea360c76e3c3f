//! Client of systemd-logind, which delays a shutdown while an inhibitor lock (a file descriptor) is held.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use crate::bus::{Argument, Bus, Message, SYSTEMD, Target};

const MANAGER: &str = "org.freedesktop.login1.Manager";
const LOGIND: Target<'_> =
    Target { service: "org.freedesktop.login1", object: "/org/freedesktop/login1", interface: MANAGER };
/// The drop-in file that raises logind's inhibit delay, named as upstream's.
const CONFIG: &str = "99-kubelet.conf";
/// Number and interval of the checks whether logind has reloaded that file.
const RELOAD_CHECKS: (u32, Duration) = (50, Duration::from_millis(100));

/// A connection to logind over the system bus.
pub(super) struct Logind(Bus);

impl Logind {
    /// Connects, and ensures that logind's inhibit delay is at least `needed`, if necessary with a file in
    /// `config_dir`.
    pub(super) async fn connect(bus: &Path, config_dir: &Path, needed: Duration) -> io::Result<Self> {
        let mut logind = Self(Bus::connect(bus).await?);
        if logind.delay().await? >= needed {
            return Ok(logind);
        }
        std::fs::create_dir_all(config_dir)?;
        let text = format!("# Kubelet logind override\n[Login]\nInhibitDelayMaxSec={}\n", needed.as_secs());
        std::fs::write(config_dir.join(CONFIG), text)?;
        // SIGHUP makes logind reload its configuration.
        let unit = [Argument::Text("systemd-logind.service"), Argument::Text("all"), Argument::Number(1)];
        logind.0.call(SYSTEMD, "KillUnit", &unit).await?;
        for _ in 0..RELOAD_CHECKS.0 {
            if logind.delay().await? >= needed {
                return Ok(logind);
            }
            tokio::time::sleep(RELOAD_CHECKS.1).await;
        }
        let have = logind.delay().await?;
        Err(io::Error::other(format!(
            "logind waits for {have:?} (InhibitDelayMaxSec), less than the {needed:?} of shutdownGracePeriod"
        )))
    }

    /// logind's maximum inhibit delay.
    async fn delay(&mut self) -> io::Result<Duration> {
        let to = Target { interface: "org.freedesktop.DBus.Properties", ..LOGIND };
        let property = [Argument::Text(MANAGER), Argument::Text("InhibitDelayMaxUSec")];
        Ok(Duration::from_micros(self.0.call(to, "Get", &property).await?.long()?))
    }

    /// Takes an inhibitor lock, which is held until the descriptor is dropped.
    pub(super) async fn inhibit(&mut self) -> io::Result<OwnedFd> {
        let words = ["shutdown", "kubelet", "Kubelet needs time to handle node shutdown", "delay"];
        let mut answer = self.0.call(LOGIND, "Inhibit", &words.map(Argument::Text)).await?;
        answer.fds.pop().ok_or_else(|| io::Error::other("logind returned no file descriptor"))
    }

    /// Subscribes to `PrepareForShutdown`.
    pub(super) async fn listen(&mut self) -> io::Result<()> {
        let rule = format!(
            "type='signal',interface='{MANAGER}',member='PrepareForShutdown',path='{}'",
            LOGIND.object
        );
        self.0.listen(&rule).await
    }

    /// Waits for `PrepareForShutdown`: true if a shutdown begins, false if it was cancelled.
    pub(super) async fn stops(&mut self) -> io::Result<bool> {
        loop {
            let signal: Message = self.0.signal().await?;
            if signal.member == "PrepareForShutdown" {
                return Ok(signal.number(0)? != 0);
            }
        }
    }
}
