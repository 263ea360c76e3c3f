//! API Priority and Fairness (APF): concurrency limits and fair queuing.
//!
//! Each request belongs to a flow of a FlowSchema, which maps to a priority level with its own seats. The algorithm is
//! in `isopod_apiserver_core::flowcontrol`; this module does the waiting. In-process callers are classified like all
//! others, and a request that finds a free seat costs one short lock. As in upstream, lists and the initial events of
//! watches hold their seats while they are [produced](streaming), and container streams and proxied requests hold none.
//! The built-in configuration applies until [`configure::keep`] has read the stored one.
//!
//! Upstream can turn API Priority and Fairness off, and isopod cannot. Limits on in-flight requests that add up to 0,
//! as test tools pass them, therefore mean that requests are not limited.

pub(crate) mod brake;
pub(crate) mod configure;
mod debug;
mod in_flight;
mod level;
mod long_running;
mod metrics;
pub(crate) mod streaming;
mod unsent;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use isopod_api::Value;
use isopod_apiserver_core::flowcontrol::level::{PriorityLevel, Queuing, Seats, seats};
use isopod_apiserver_core::flowcontrol::queues::Refusal;
use isopod_apiserver_core::flowcontrol::schema::{FlowSchema, Subject, in_order};
use isopod_apiserver_core::flowcontrol::{bootstrap, level as rules};
use parking_lot::RwLock;

use isopod_api::identity::UserInfo;
use isopod_api::status::Status;

use level::{Describe, Level, Pool};
pub(crate) use level::{Kind, RequestDetails, Seat};
use long_running::LongRunning;
pub(crate) use long_running::{StreamPermit, WatchPermit};
use metrics::SchemaMetrics;
use unsent::{UNSENT_BYTES_MAX, Unsent};

use crate::context::Ctx;
use crate::limits::SEAT_WAIT_MAX;
use crate::request_info::RequestInfo;

/// Listed objects per seat, as in upstream.
const OBJECTS_PER_SEAT: usize = 100;
/// The maximum seats of one list, absolute and as a percentage of its level's seats.
const LIST_SEATS_MAX: u32 = 10;
const LIST_SEATS_PERCENT: u32 = 15;

/// Response headers that identify the matching FlowSchema and priority level.
const SCHEMA_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// A FlowSchema with precomputed data for its requests.
pub(crate) struct Schema {
    rule: FlowSchema,
    uid: HeaderValue,
    level: Arc<Level>,
    level_uid: HeaderValue,
    metrics: Arc<SchemaMetrics>,
}

impl std::fmt::Debug for Schema {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Schema({})", self.rule.name)
    }
}

impl Schema {
    /// Sets the response headers that identify the schema and its level.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        headers.insert(SCHEMA_HEADER, self.uid.clone());
        headers.insert(LEVEL_HEADER, self.level_uid.clone());
    }
}

/// The current configuration.
#[derive(Default)]
struct State {
    /// In matching order; the last one matches every request that passes authentication.
    schemas: Vec<Arc<Schema>>,
    levels: HashMap<String, Arc<Level>>,
}

/// API Priority and Fairness for one server.
pub(crate) struct Flow {
    state: RwLock<Arc<State>>,
    pool: Arc<Pool>,
    /// Randomly seeded, so that an attacker cannot pick a name that shares all queues with another flow.
    hasher: RandomState,
    /// Watches and streams of each client.
    pub(crate) long_running: LongRunning,
    /// Response data that clients have not taken.
    pub(crate) unsent: Arc<Unsent>,
    pub(crate) brake: brake::Brake,
}

impl Flow {
    /// Distributes `total` seats according to the built-in configuration.
    pub(crate) fn new(total: u32, streams_per_user_max: usize) -> Flow {
        let flow = Flow {
            state: RwLock::default(),
            pool: Arc::new(Pool::new(total)),
            hasher: RandomState::new(),
            long_running: LongRunning::new(streams_per_user_max),
            unsent: Unsent::new(UNSENT_BYTES_MAX),
            brake: brake::Brake::default(),
        };
        let levels = bootstrap::priority_levels().iter().map(Value::view).map(PriorityLevel::of).collect();
        let schemas = bootstrap::flow_schemas().iter().map(Value::view).map(FlowSchema::of).collect();
        flow.configure(levels, schemas);
        flow
    }

    /// Applies a configuration. Running and queued requests stay at their level. Schemas that refer to a missing level
    /// are skipped.
    pub(crate) fn configure(&self, mut levels: Vec<PriorityLevel>, mut schemas: Vec<FlowSchema>) {
        // Whatever is stored, administrators are exempt and every request has a level.
        for object in bootstrap::priority_levels().iter().map(Value::view).map(PriorityLevel::of) {
            if bootstrap::MANDATORY.contains(&&*object.name) && !levels.iter().any(|l| l.name == object.name)
            {
                levels.push(object);
            }
        }
        for object in bootstrap::flow_schemas().iter().map(Value::view).map(FlowSchema::of) {
            if bootstrap::MANDATORY.contains(&&*object.name) && !schemas.iter().any(|s| s.name == object.name)
            {
                schemas.push(object);
            }
        }
        let before = Arc::clone(&self.state.read());
        let mut now = State::default();
        let shares = seats(&levels, self.pool.total());
        for (level, seats) in levels.iter().zip(shares) {
            let running_level = match before.levels.get(&level.name) {
                Some(kept) if kept.is_exempt() == (level.kind == rules::Kind::Exempt) => Arc::clone(kept),
                _ => Arc::new(Level::new(level.kind == rules::Kind::Exempt, Arc::clone(&self.pool))),
            };
            running_level.set(seats, queuing(&level.kind));
            now.levels.insert(level.name.clone(), running_level);
        }
        for (name, level) in &before.levels {
            if !now.levels.get(name).is_some_and(|kept| Arc::ptr_eq(kept, level)) {
                // A deleted level drains its remaining requests and reserves no seats.
                level.set(Seats { nominal: 1, reserved: 0, upper: 1 }, None);
            }
        }
        let value = |uid: &str| HeaderValue::from_str(uid).unwrap_or_else(|_| HeaderValue::from_static(""));
        for rule in in_order(schemas) {
            let Some(level) = now.levels.get(&rule.level) else { continue };
            let level_uid = levels.iter().find(|l| l.name == rule.level).map_or("", |l| &*l.uid);
            let same =
                before.schemas.iter().find(|old| old.rule.name == rule.name && old.rule.level == rule.level);
            now.schemas.push(Arc::new(Schema {
                uid: value(&rule.uid),
                level: Arc::clone(level),
                level_uid: value(level_uid),
                metrics: same.map(|same| Arc::clone(&same.metrics)).unwrap_or_default(),
                rule,
            }));
        }
        *self.state.write() = Arc::new(now);
    }

    /// The schema a request belongs to. `None` for what is neither authenticated nor anonymous.
    pub(crate) fn classify(&self, ctx: &Ctx) -> Option<(Arc<Schema>, u64)> {
        let subject = subject(&ctx.user, &ctx.info);
        let state = Arc::clone(&self.state.read());
        let schema = state.schemas.iter().find(|schema| schema.rule.fits(&subject))?;
        let flow = if schema.level.is_exempt() {
            0
        } else {
            self.hasher.hash_one((&schema.rule.name, schema.rule.flow(&subject)))
        };
        Some((Arc::clone(schema), flow))
    }

    /// Acquires seats for a request, waiting for a quarter of its `timeout`. `width` computes their number from the
    /// level's nominal seats.
    pub(crate) async fn seat(
        &self,
        schema: &Arc<Schema>,
        flow: u64,
        kind: Kind,
        timeout: Duration,
        describe: Describe<'_>,
        width: impl FnOnce(u32) -> u32,
    ) -> Result<Seat, Status> {
        let width = if schema.level.is_exempt() { 1 } else { width(schema.level.nominal()) };
        match Level::enter(schema, flow, width, kind, (timeout / 4).min(SEAT_WAIT_MAX), describe).await {
            Ok(seat) => Ok(seat),
            Err(refused) => {
                schema.metrics.rejected(refused.name());
                Err(Status::too_many_requests("Too many requests, please try again later.", 1))
            }
        }
    }

    /// Writes the metrics of the current FlowSchemas and priority levels.
    pub(crate) fn write_metrics(&self, out: &mut isopod_metrics::Exposition) {
        let state = Arc::clone(&self.state.read());
        let schemas = state.schemas.iter();
        metrics::write_schemas(out, schemas.map(|one| (&*one.rule.name, &*one.rule.level, &*one.metrics)));
        let levels = state.levels.iter().map(|(name, level)| (name.as_str(), level.seats()));
        metrics::write_levels(out, &levels.collect());
    }

    /// The recent peaks of running read-only and mutating requests.
    pub(crate) fn peaks(&self) -> (u32, u32) {
        self.pool.peaks(std::time::Instant::now())
    }
}

fn subject<'a>(user: &'a UserInfo, info: &'a RequestInfo) -> Subject<'a> {
    Subject {
        user,
        verb: info.verb.as_str(),
        is_resource: info.is_resource,
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        path: &info.path,
    }
}

fn queuing(kind: &rules::Kind) -> Option<Queuing> {
    match kind {
        rules::Kind::Limited { queuing, .. } => *queuing,
        rules::Kind::Exempt => None,
    }
}

/// Seats of a list of `objects`, where the level has `nominal`: one for each hundred.
pub(crate) fn list_width(objects: usize, nominal: u32) -> u32 {
    let most = (nominal * LIST_SEATS_PERCENT / 100).clamp(1, LIST_SEATS_MAX);
    u32::try_from(objects.div_ceil(OBJECTS_PER_SEAT)).unwrap_or(u32::MAX).clamp(1, most)
}

/// Why a request got no seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rejection {
    Level(Refusal),
    TimeOut,
}

impl Rejection {
    /// The reason label in upstream's metrics.
    fn name(self) -> &'static str {
        match self {
            Rejection::Level(Refusal::Concurrency) => "concurrency-limit",
            Rejection::Level(Refusal::QueueFull) => "queue-full",
            Rejection::TimeOut => metrics::TIME_OUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::REQUEST_TIMEOUT;
    use isopod_api::identity::GROUP_MASTERS;
    use isopod_api::json;

    const READ: Kind = Kind { read_only: true, watch: false };

    fn ctx(user: &UserInfo, method: &str, uri: &str) -> Ctx {
        let (parts, ()) = http::Request::builder().method(method).uri(uri).body(()).unwrap().into_parts();
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
        Ctx::new(user.clone(), info, parts, jiff::Timestamp::UNIX_EPOCH)
    }

    async fn enter(flow: &Flow, user: &str, width: u32) -> Result<Seat, Status> {
        let ctx = ctx(&UserInfo::authenticated(user, &[]), "GET", "/api/v1/pods");
        let (schema, hash) = flow.classify(&ctx).unwrap();
        let describe = || RequestDetails { user: ctx.user.clone(), info: ctx.info.clone(), arrived: ctx.now };
        flow.seat(&schema, hash, READ, REQUEST_TIMEOUT, &describe, |_| width).await
    }

    fn level(name: &str, shares: u32, lendable: u32, borrow: Option<u32>, queue: bool) -> PriorityLevel {
        let mut spec = json!({"type": "Limited", "limited": {"nominalConcurrencyShares": shares,
            "lendablePercent": lendable, "borrowingLimitPercent": borrow,
            "limitResponse": {"type": "Reject"}}});
        if queue {
            spec["limited"]["limitResponse"] = json!({"type": "Queue",
                "queuing": {"queues": 8, "handSize": 2, "queueLengthLimit": 3}});
        }
        PriorityLevel::of(json!({"metadata": {"name": name}, "spec": spec}).view())
    }

    /// Read-only and mutating requests, without past peaks.
    fn running(flow: &Flow) -> (u32, u32) {
        flow.pool.peaks(std::time::Instant::now() + Duration::from_secs(2))
    }

    /// Ten seats, of which `global-default` has five.
    fn small(borrow: Option<u32>) -> Flow {
        let flow = Flow::new(10, 1);
        let mut catch_all = level("catch-all", 0, 0, None, false);
        catch_all.uid = "c".into();
        let levels = vec![
            level("global-default", 5, 50, borrow, true),
            level("workload-low", 5, 60, None, true),
            catch_all,
        ];
        flow.configure(
            levels,
            bootstrap::flow_schemas().iter().map(Value::view).map(FlowSchema::of).collect(),
        );
        flow
    }

    #[tokio::test(start_paused = true)]
    async fn requests_over_the_seat_limit_queue_and_are_then_refused() {
        let flow = small(Some(0));
        let mut seats = Vec::new();
        for _ in 0..5 {
            seats.push(enter(&flow, "u", 1).await.unwrap());
        }
        assert_eq!(running(&flow), (5, 0));
        let refused = enter(&flow, "u", 1).await.unwrap_err();
        assert_eq!((refused.code, refused.retry_after_seconds), (429, 1));
        // Administrators are not limited.
        let admin = ctx(&UserInfo::authenticated("a", &[GROUP_MASTERS]), "GET", "/api/v1/pods");
        let (schema, hash) = flow.classify(&admin).unwrap();
        assert_eq!(schema.rule.name, "exempt");
        drop(flow.seat(&schema, hash, READ, REQUEST_TIMEOUT, &RequestDetails::default, |_| 1).await.unwrap());
        // A queued request gets the next free seat.
        let waiting = enter(&flow, "u", 1);
        let free = async {
            tokio::task::yield_now().await;
            seats.pop();
        };
        let (got, ()) = tokio::join!(waiting, free);
        seats.push(got.unwrap());
        assert_eq!(running(&flow).0, 5);
        // Two queues of three: a seventh of the same flow is refused at once.
        let mut waiting: Vec<_> = (0..6).map(|_| Box::pin(enter(&flow, "u", 1))).collect();
        for one in &mut waiting {
            assert!(futures::poll!(one).is_pending());
        }
        let started = tokio::time::Instant::now();
        assert!(enter(&flow, "u", 1).await.is_err());
        assert_eq!(started.elapsed(), Duration::ZERO);
        // Cancelled requests leave the queue, and no seat leaks.
        drop(waiting);
        drop(seats);
        assert_eq!(running(&flow), (0, 0));
        let mut all = Vec::new();
        for _ in 0..5 {
            all.push(enter(&flow, "u", 1).await.unwrap());
        }
        assert!(futures::poll!(Box::pin(enter(&flow, "u", 1))).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_queues_for_a_quarter_of_its_timeout() {
        let flow = small(Some(0));
        let _all = enter(&flow, "u", 5).await.unwrap();
        let (schema, hash) =
            flow.classify(&ctx(&UserInfo::authenticated("u", &[]), "GET", "/api/v1/pods")).unwrap();
        for (timeout, waited) in [(8, 2), (120, 30), (600, 60)] {
            let started = tokio::time::Instant::now();
            assert!(
                flow.seat(&schema, hash, READ, Duration::from_secs(timeout), &RequestDetails::default, |_| 1)
                    .await
                    .is_err()
            );
            assert_eq!(started.elapsed().as_secs(), waited);
        }
    }

    /// A seat granted to a cancelled request passes to the next one.
    #[tokio::test(start_paused = true)]
    async fn seat_of_a_cancelled_request_passes_to_the_next() {
        let flow = small(Some(0));
        let wide = enter(&flow, "u", 5).await.unwrap();
        let mut gone = Box::pin(enter(&flow, "u", 5));
        let mut next = Box::pin(enter(&flow, "v", 5));
        assert!(futures::poll!(&mut gone).is_pending() && futures::poll!(&mut next).is_pending());
        drop(wide);
        drop(gone);
        let seat = next.await.unwrap();
        assert_eq!(running(&flow).0, 1);
        drop(seat);
        assert_eq!(running(&flow).0, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_seats_are_lent_and_reclaimed() {
        let flow = small(None);
        let mut seats = Vec::new();
        // Its own five and the three that workload-low lends.
        for _ in 0..8 {
            seats.push(enter(&flow, "u", 1).await.unwrap());
        }
        assert!(futures::poll!(Box::pin(enter(&flow, "u", 1))).is_pending());
        // The lender still gets its own seats immediately.
        let account = UserInfo::service_account("ns", "a", "");
        let (schema, hash) = flow.classify(&ctx(&account, "GET", "/api/v1/pods")).unwrap();
        assert_eq!(schema.rule.level, "workload-low");
        for _ in 0..5 {
            let seat =
                Box::pin(flow.seat(&schema, hash, READ, REQUEST_TIMEOUT, &RequestDetails::default, |_| 1));
            let std::task::Poll::Ready(Ok(seat)) = futures::poll!(seat) else { panic!("its own seat") };
            seats.push(seat);
        }
        // Now nothing is to be borrowed, even if one of the borrowers has ended.
        seats.remove(0);
        assert!(futures::poll!(Box::pin(enter(&flow, "u", 1))).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn deleting_a_priority_level_in_use_falls_back_to_catch_all() {
        let flow = small(Some(0));
        let seat = enter(&flow, "u", 1).await.unwrap();
        // Deleting the level disables its schema: new requests go to catch-all, and the running one finishes.
        let levels = vec![level("workload-low", 5, 60, None, true)];
        let schemas: Vec<_> = bootstrap::flow_schemas().iter().map(Value::view).map(FlowSchema::of).collect();
        flow.configure(levels, schemas.clone());
        let caught =
            flow.classify(&ctx(&UserInfo::authenticated("u", &[]), "GET", "/api/v1/pods")).unwrap().0;
        assert_eq!(caught.rule.name, "catch-all");
        drop(seat);
        assert_eq!(running(&flow), (0, 0));
        let mut headers = HeaderMap::new();
        caught.mark(&mut headers);
        assert_eq!(headers.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn debug_dumps_show_levels_queues_and_waiting_requests() {
        let flow = small(Some(0));
        let _all = enter(&flow, "u", 5).await.unwrap();
        assert!(enter(&flow, "late", 1).await.is_err());
        assert!(futures::poll!(Box::pin(enter(&flow, "gone", 1))).is_pending());
        let mut waiting = Box::pin(enter(&flow, "a\nb", 2));
        assert!(futures::poll!(&mut waiting).is_pending());
        expect_test::expect![[r#"
            PriorityLevelName, ActiveQueues, IsIdle, IsQuiescing, WaitingRequests, ExecutingRequests, DispatchedRequests, RejectedRequests, TimedoutRequests, CancelledRequests
            catch-all,         0,            true,   false,       0,               0,                 0,                  0,                0,                0
            exempt,            0,            true,   false,       0,               0,                 0,                  0,                0,                0
            global-default,    1,            false,  false,       1,               1,                 1,                  2,                1,                1
            workload-low,      0,            true,   false,       0,               0,                 0,                  0,                0,                0
        "#]]
        .assert_eq(&flow.dump("dump_priority_levels", false).unwrap());
        let rows = |name| -> Vec<Vec<String>> {
            let cells = |line: &str| line.split(',').map(|cell| cell.trim().to_owned()).collect();
            flow.dump(name, true).unwrap().lines().skip(1).map(cells).collect()
        };
        let queues = rows("dump_queues");
        let sum = |column: usize| queues.iter().map(|row| row[column].parse::<u32>().unwrap()).sum::<u32>();
        // Two levels with eight queues each. Pending, executing, seats in use, and seats of the pending.
        assert_eq!((queues.len(), [2, 3, 4, 6].map(sum)), (16, [1, 1, 5, 2]));
        let [request] = &rows("dump_requests")[..] else { panic!("one request waits") };
        let wanted =
            "0|a?b|1970-01-01T00:00:00Z|2|0|0s|0001-01-01T00:00:00Z|a?b|list|/api/v1/pods|||v1|pods|";
        assert_eq!((request[0].as_str(), request[3..].join("|").as_str()), ("global-default", wanted));
        assert_eq!(flow.dump("other", false), None);
    }

    #[test]
    fn list_width_grows_with_object_count_up_to_a_cap() {
        for (objects, nominal, width) in
            [(0, 49, 1), (100, 49, 1), (101, 49, 2), (5000, 49, 7), (5000, 245, 10)]
        {
            assert_eq!(list_width(objects, nominal), width, "{objects} of {nominal}");
        }
    }
}
