//! The counters of each Service. A process is at most one node, so they are global.

use isopod_connections::limits::{Share, Shares};
use isopod_rules::traffic::{Report, Usage};
use isopod_rules::turns::namespace_of;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a connection waits for a pod. It allows for an image pull, and is half of what Linux waits for a SYN-ACK.
pub const HOLD_TIME_MAX: Duration = Duration::from_secs(60);
/// The connections that wait for one Service, so that one that never starts leaves room for the others.
const HELD_MAX: u32 = 1024;
/// The connections that wait for all Services together. A held packet takes about 1 KiB of kernel memory.
pub const ALL_HELD_MAX: u32 = 8192;

static HELD: LazyLock<Shares> = LazyLock::new(|| Shares::new(ALL_HELD_MAX as usize));
static METERS: LazyLock<Mutex<HashMap<String, Arc<Meter>>>> = LazyLock::new(Mutex::default);
/// Signals traffic to a Service that is not in the report.
pub(crate) static NEWS: Notify = Notify::const_new();

/// The traffic of one Service on this node.
#[derive(Debug, Default)]
pub struct Meter {
    namespace: String,
    open: AtomicU32,
    held: AtomicU32,
    /// Open connections that only the kernel sees.
    tracked: AtomicU32,
    /// Since the last [`sample`].
    requests: AtomicU32,
    /// Whether there was traffic since the last [`sample`].
    is_touched: AtomicBool,
    is_reported: AtomicBool,
}

/// An open connection or a request in flight.
#[derive(Debug)]
pub struct Active(Arc<Meter>);

/// A place among the connections that wait for a pod.
#[derive(Debug)]
pub struct HoldPermit {
    meter: Arc<Meter>,
    _share: Share,
}

impl Meter {
    /// The meter of a Service (`namespace/name`).
    pub fn of(service: &str) -> Arc<Self> {
        let mut meters = METERS.lock();
        if let Some(meter) = meters.get(service) {
            return meter.clone();
        }
        if meters.len() == meters.capacity() {
            meters.retain(|_, meter| meter.is_needed());
        }
        let meter = Arc::new(Self { namespace: namespace_of(service).to_owned(), ..Self::default() });
        meters.insert(service.to_owned(), meter.clone());
        meter
    }

    fn is_needed(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || self.is_reported.load(SeqCst)
    }

    /// Records traffic that has no duration.
    pub fn touch(&self) {
        self.is_touched.store(true, SeqCst);
        if !self.is_reported.swap(true, SeqCst) {
            NEWS.notify_one();
        }
    }

    /// Counts a connection.
    pub fn connection(self: &Arc<Self>) -> Active {
        self.open.fetch_add(1, SeqCst);
        self.touch();
        Active(self.clone())
    }

    /// Counts an HTTP request, which is also a connection while it lasts.
    pub fn request(self: &Arc<Self>) -> Active {
        self.requests.fetch_add(1, SeqCst);
        self.connection()
    }

    /// `None` if too many connections wait already, for this Service or in its namespace.
    pub fn hold(self: &Arc<Self>) -> Option<HoldPermit> {
        let held = HoldPermit { _share: HELD.take(&self.namespace)?, meter: self.clone() };
        (self.held.fetch_add(1, SeqCst) < HELD_MAX).then_some(held)
    }

    /// Sets the number of open connections that the kernel forwards.
    pub fn set_tracked(&self, open: u32) {
        self.tracked.store(open, SeqCst);
    }

    fn connections(&self) -> u32 {
        self.open.load(SeqCst).saturating_add(self.tracked.load(SeqCst))
    }

    fn sample(&self, period: Duration) -> Option<Usage> {
        // First, so that traffic which this sample misses is news.
        self.is_reported.store(false, SeqCst);
        let connections = self.connections().max(self.is_touched.swap(false, SeqCst).into());
        if connections == 0 {
            return None;
        }
        self.is_reported.store(true, SeqCst);
        let rate = f64::from(self.requests.swap(0, SeqCst)) / period.as_secs_f64();
        Some(Usage { connections, milli_requests: (rate * 1000.0).ceil() as u32 })
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, SeqCst);
    }
}

impl Drop for HoldPermit {
    fn drop(&mut self) {
        self.meter.held.fetch_sub(1, SeqCst);
    }
}

/// The traffic of the `period` since the last call.
pub(crate) fn sample(period: Duration) -> Report {
    let mut report = Report::default();
    METERS.lock().retain(|service, meter| {
        report.0.extend(meter.sample(period).map(|usage| (service.clone(), usage)));
        meter.is_needed()
    });
    report
}

/// Adds the Services whose traffic began after the last [`sample`].
pub(crate) fn add_news(report: &mut Report) {
    for (service, meter) in METERS.lock().iter().filter(|(_, meter)| meter.is_reported.load(SeqCst)) {
        let usage = Usage { connections: meter.connections().max(1), milli_requests: 0 };
        report.0.entry(service.clone()).or_insert(usage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);

    #[test]
    fn connection_that_ends_between_two_samples_is_in_the_second() {
        let meter = Arc::<Meter>::default();
        assert_eq!(meter.sample(PERIOD), None);
        drop(meter.connection());
        assert_eq!(meter.sample(PERIOD), Some(Usage { connections: 1, milli_requests: 0 }));
        assert_eq!(meter.sample(PERIOD), None);
    }

    #[test]
    fn sample_adds_requests_in_flight_to_the_kernels_connections() {
        let meter = Arc::<Meter>::default();
        meter.set_tracked(3);
        (0..9).for_each(|_| drop(meter.request()));
        let _in_flight = meter.request();
        assert_eq!(meter.sample(PERIOD), Some(Usage { connections: 4, milli_requests: 2000 }));
        assert_eq!(meter.sample(PERIOD), Some(Usage { connections: 4, milli_requests: 0 }));
    }

    #[test]
    fn held_connections_of_a_service_are_limited() {
        let meter = Arc::<Meter>::default();
        let mut held: Vec<HoldPermit> = (0..2 * HELD_MAX).filter_map(|_| meter.hold()).collect();
        assert_eq!(held.len(), HELD_MAX as usize);
        held.pop();
        assert!(meter.hold().is_some());
    }

    #[test]
    fn traffic_is_reported_at_once_and_its_meter_is_dropped_after_an_idle_period() {
        Meter::of("d/web").touch();
        let mut report = Report::default();
        add_news(&mut report);
        assert_eq!(report.to_string(), "d/web=1:0");
        assert_eq!(sample(PERIOD), report);
        assert_eq!(sample(PERIOD), Report::default());
        assert!(METERS.lock().is_empty());
    }

    #[test]
    fn services_of_one_namespace_leave_room_to_hold_for_another() {
        let hold = |service: &str| Meter::of(service).hold();
        let all = (0..ALL_HELD_MAX).filter_map(|number| hold(&format!("crowd/s{}", number % 8)));
        let held: Vec<HoldPermit> = all.collect();
        assert!(held.len() <= ALL_HELD_MAX as usize / 2 && hold("quiet/web").is_some());
    }
}
