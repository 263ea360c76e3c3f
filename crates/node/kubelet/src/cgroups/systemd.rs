//! Starts, changes and stops slices through systemd's D-Bus API.
//!
//! The kubelet writes cgroup files itself with either driver. systemd must know the values too, because it resets a
//! unit's cgroup to the unit's properties whenever it reloads. Only starting a slice is waited for; other changes are
//! sent in the background, and retried.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_backoff::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bus::{self, Argument, Bus, Property, SYSTEMD, Variant};

/// Where root reaches systemd on a machine without a D-Bus daemon.
const PRIVATE_SOCKET: &str = "/run/systemd/private";
const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
/// How long a start or stop job may take, as in runc.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);
/// Delays after a failed change.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// A change of a unit. A later one replaces an earlier one, except for the properties that it does not name.
#[derive(Debug)]
pub(super) enum UnitChange {
    Set(Vec<Property>),
    Stop,
}

/// A client of systemd.
#[derive(Debug)]
pub(super) struct Systemd {
    system_bus: PathBuf,
    /// Changes that are not sent yet: at most one for each pod and QoS class.
    pending: Mutex<BTreeMap<String, UnitChange>>,
    changed: Notify,
    /// Keeps a static pod's new slice from being hit by the stop of its previous one, which has the same name.
    in_order: tokio::sync::RwLock<()>,
}

impl Systemd {
    pub(super) fn new(system_bus: &Path) -> Self {
        let system_bus = system_bus.to_owned();
        Self {
            system_bus,
            pending: Mutex::default(),
            changed: Notify::new(),
            in_order: tokio::sync::RwLock::default(),
        }
    }

    /// Connects for one operation. An idle connection would collect the signals of all jobs on the machine.
    async fn connect(&self) -> io::Result<Bus> {
        if let Ok(mut bus) = Bus::connect(&self.system_bus).await {
            let rule = format!("type='signal',sender='{}',member='JobRemoved'", SYSTEMD.service);
            bus.listen(&rule).await?;
            return Ok(bus);
        }
        Bus::connect_peer(Path::new(PRIVATE_SOCKET)).await.map_err(|error| {
            let remedy = "start systemd, or configure the container runtime for the cgroupfs driver";
            let text = format!(
                "the cgroup driver is systemd, but systemd is not reachable at {PRIVATE_SOCKET} ({error}); {remedy}"
            );
            io::Error::new(error.kind(), text)
        })
    }

    /// Starts a slice, or sets the properties of an existing one.
    pub(super) async fn start(&self, unit: &str, properties: &[Property]) -> io::Result<()> {
        let _in_order = self.in_order.read().await;
        self.pending.lock().remove(unit);
        let mut bus = self.connect().await?;
        // Otherwise systemd would stop the pods at shutdown before the kubelet has terminated them.
        let new = [properties, &[("DefaultDependencies", Variant::Boolean(false))]].concat();
        let (name, mode) = (Argument::Text(unit), Argument::Text("replace"));
        let arguments = [name, mode, Argument::Properties(&new), Argument::EmptyArray("a(sa(sv))")];
        match run_job(&mut bus, "StartTransientUnit", &arguments).await {
            Err(error) if bus::is_error(&error, UNIT_EXISTS) => {
                set(&mut bus, unit, properties).await?;
                run_job(&mut bus, "StartUnit", &[name, mode]).await
            }
            result => result,
        }
    }

    /// Applies a change now.
    pub(super) async fn apply(&self, unit: &str, change: &UnitChange) -> io::Result<()> {
        let mut bus = self.connect().await?;
        let result = match change {
            UnitChange::Set(properties) => set(&mut bus, unit, properties).await,
            UnitChange::Stop => run_job(&mut bus, "StopUnit", &[unit, "replace"].map(Argument::Text)).await,
        };
        result.or_else(|error| if bus::is_error(&error, NO_SUCH_UNIT) { Ok(()) } else { Err(error) })
    }

    /// Kills the processes of a unit. Stopping it only sends SIGTERM at first, which a container's init may ignore.
    pub(super) async fn kill(&self, unit: &str) -> io::Result<()> {
        let arguments = [Argument::Text(unit), Argument::Text("all"), Argument::Number(nix::libc::SIGKILL)];
        self.connect().await?.call(SYSTEMD, "KillUnit", &arguments).await.map(drop)
    }

    /// Leaves a change to [`Systemd::run`].
    pub(super) fn queue(&self, unit: &str, mut change: UnitChange) {
        let mut pending = self.pending.lock();
        if let (Some(UnitChange::Set(mut earlier)), UnitChange::Set(later)) =
            (pending.remove(unit), &mut change)
        {
            earlier.retain(|(name, _)| later.iter().all(|(other, _)| other != name));
            later.extend(earlier);
        }
        pending.insert(unit.to_owned(), change);
        self.changed.notify_one();
    }

    /// Applies queued changes. Never returns.
    pub(super) async fn run(&self) {
        let mut backoff = RETRY;
        loop {
            if self.apply_pending().await {
                backoff = RETRY;
                self.changed.notified().await;
            } else {
                let _ = tokio::time::timeout(backoff.next_delay(), self.changed.notified()).await;
            }
        }
    }

    /// Tries each queued change once, and returns whether all succeeded.
    async fn apply_pending(&self) -> bool {
        let units: Vec<String> = self.pending.lock().keys().cloned().collect();
        let mut all = true;
        for unit in units {
            let _in_order = self.in_order.write().await;
            let Some(change) = self.pending.lock().remove(&unit) else { continue };
            if let Err(error) = self.apply(&unit, &change).await {
                tracing::warn!(unit, %error, "failed to update systemd unit, retrying");
                self.pending.lock().entry(unit).or_insert(change);
                all = false;
            }
        }
        all
    }
}

/// Sets properties until the next reboot.
async fn set(bus: &mut Bus, unit: &str, properties: &[Property]) -> io::Result<()> {
    let arguments = [Argument::Text(unit), Argument::Boolean(true), Argument::Properties(properties)];
    bus.call(SYSTEMD, "SetUnitProperties", &arguments).await.map(drop)
}

/// Calls a method that returns a job, and waits for the job's result.
async fn run_job(bus: &mut Bus, method: &str, arguments: &[Argument<'_>]) -> io::Result<()> {
    let reply = bus.call(SYSTEMD, method, arguments).await?;
    let job = reply.texts(0).next();
    let ended = async {
        loop {
            // Its arguments are the job's number and path, the unit and the result.
            let signal = bus.signal().await?;
            let mut texts = signal.texts(4);
            if signal.member == "JobRemoved" && texts.next() == job {
                return match (texts.next().unwrap_or_default(), texts.next().unwrap_or_default()) {
                    (_, "done") => Ok(()),
                    (unit, result) => Err(io::Error::other(format!("{method} of {unit}: {result}"))),
                };
            }
        }
    };
    tokio::time::timeout(JOB_TIMEOUT, ended).await?
}
