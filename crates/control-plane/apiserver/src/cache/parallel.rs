//! Decodes a page of stored objects on several cores, since a restarted server serves no list before its cache is full.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::thread;

/// The least work for a thread: some milliseconds of decoding, far more than it takes to start one.
const ITEMS_PER_THREAD_MIN: usize = 250;
/// Many caches are filled at the same time, and requests need cores too.
const THREADS_MAX: usize = 4;

static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZeroUsize::get).min(THREADS_MAX));

/// Applies `work` to all items, and keeps their order. Blocks the calling task, which takes a share.
pub(super) fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    isopod_files::blocking::pass(items.len(), || map_on(*THREADS, items, work))
}

fn map_on<T: Sync, R: Send>(threads_max: usize, items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let run = &|share: &[T]| share.iter().map(&work).collect::<Vec<R>>();
    let threads = threads_max.min(items.len() / ITEMS_PER_THREAD_MIN);
    if threads <= 1 {
        return run(items);
    }
    let (own, rest) = items.split_at(items.len().div_ceil(threads));
    thread::scope(|scope| {
        let start =
            |share| thread::Builder::new().name("cache-fill".into()).spawn_scoped(scope, move || run(share));
        let helpers: Vec<_> = rest.chunks(own.len()).map(|share| (share, start(share))).collect();
        let mut results = run(own);
        for (share, helper) in helpers {
            results.extend(match helper {
                Ok(helper) => helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                // The process may be at its limit of threads.
                Err(_) => run(share),
            });
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_small_pages_are_decoded_on_a_worker() {
        let on_worker =
            |count| map(&vec![(); count], |()| isopod_files::blocking::is_worker()).contains(&true);
        let found =
            tokio::spawn(async move { [ITEMS_PER_THREAD_MIN, 2 * ITEMS_PER_THREAD_MIN].map(on_worker) });
        assert_eq!(found.await.unwrap(), [true, false]);
    }

    #[test]
    fn large_pages_are_shared_among_threads_and_stay_in_order() {
        for (count, threads) in [(0, 0), (499, 1), (500, 2), (751, 3), (2001, 4)] {
            let items: Vec<usize> = (0..count).collect();
            let results = map_on(4, &items, |item| (*item, thread::current().id()));
            let (order, used): (Vec<_>, HashSet<_>) = results.into_iter().unzip();
            assert_eq!((order, used.len()), (items, threads));
        }
    }
}
