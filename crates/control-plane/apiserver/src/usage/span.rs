//! Keeps two samples per node, scraped on demand.
//!
//! Requests in quick succession get the same result. For periodic clients such as autoscalers, the window is the time
//! since the previous request. Only the first request after an idle period waits for a window to pass. Nothing is
//! scraped without requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sample::Sample;
use crate::tunnel::scrape::ScrapeError;

/// How long a sample is reused: a little less than metrics-server's 15 seconds.
const FRESH: Duration = Duration::from_secs(10);
/// The minimum window, long enough for the kernel's 10 ms accounting granularity.
const SPAN_MIN: Duration = Duration::from_secs(1);
/// The maximum window; older samples do not reflect current usage.
const SPAN_MAX: Duration = Duration::from_secs(60);

/// The earlier and the later sample.
pub(super) type Pair = (Arc<Sample>, Arc<Sample>);

#[derive(Default)]
struct Span {
    before: Option<Arc<Sample>>,
    last: Option<(Instant, Arc<Sample>)>,
}

impl Span {
    fn has_recent_sample(&self) -> bool {
        self.last.as_ref().is_some_and(|(taken, _)| taken.elapsed() <= SPAN_MAX)
    }
}

/// The latest samples of each node.
#[derive(Default)]
pub(crate) struct Spans(Mutex<HashMap<String, Arc<tokio::sync::Mutex<Span>>>>);

impl Spans {
    /// Forgets what is too old, so that nodes that are gone take no memory.
    pub(super) fn sweep(&self) {
        self.0.lock().retain(|_, span| {
            span.try_lock().is_ok_and(|span| span.has_recent_sample()) || Arc::strong_count(span) > 1
        });
    }

    /// The samples of a node. Concurrent callers share one scrape.
    pub(super) async fn of(
        &self,
        node: &str,
        take: &(dyn Fn() -> BoxFuture<'static, Result<Sample, ScrapeError>> + Send + Sync),
    ) -> Result<Pair, ScrapeError> {
        let span = Arc::clone(self.0.lock().entry(node.to_owned()).or_default());
        let mut span = span.lock().await;
        if let (Some(before), Some((taken, last))) = (&span.before, &span.last)
            && taken.elapsed() < FRESH
        {
            return Ok((Arc::clone(before), Arc::clone(last)));
        }
        let before = match span.last.take().filter(|(taken, _)| taken.elapsed() <= SPAN_MAX) {
            Some((_, sample)) => sample,
            None => {
                let first = take().await?;
                tokio::time::sleep(SPAN_MIN).await;
                Arc::new(first)
            }
        };
        let last = Arc::new(take().await?);
        *span = Span { before: Some(Arc::clone(&before)), last: Some((Instant::now(), Arc::clone(&last))) };
        Ok((before, last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::sync::atomic::{AtomicI64, Ordering};

    /// Samples whose node time counts how many were taken.
    #[tokio::test(start_paused = true)]
    async fn samples_are_taken_on_demand_shared_and_expired() {
        let (spans, taken) = (Spans::default(), Arc::new(AtomicI64::new(0)));
        let take = {
            let taken = Arc::clone(&taken);
            move || {
                let number = taken.fetch_add(1, Ordering::Relaxed) + 1;
                async move { Ok(Sample::parse("node_cpu_usage_seconds_total 1", number)) }.boxed()
            }
        };
        let numbered = |number| Arc::new(Sample::parse("node_cpu_usage_seconds_total 1", number));
        for (seconds, pair) in [(0, (1, 2)), (5, (1, 2)), (10, (2, 3)), (15, (3, 4)), (100, (5, 6))] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let (one, two) = tokio::join!(spans.of("n", &take), spans.of("n", &take));
            let (one, two) = (one.unwrap(), two.unwrap());
            assert_eq!(one, (numbered(pair.0), numbered(pair.1)), "after {seconds} s");
            assert_eq!(one, two);
        }
        spans.sweep();
        assert_eq!(spans.0.lock().len(), 1);
        tokio::time::advance(SPAN_MAX * 2).await;
        spans.sweep();
        assert!(spans.0.lock().is_empty());
        let fails = || async { Err(ScrapeError::Timeout) }.boxed();
        assert!(matches!(spans.of("n", &fails).await, Err(ScrapeError::Timeout)));
    }
}
