//! Sets up the volumes of a pod concurrently, and retries one that has failed while others are still being set up.
//!
//! An attachment may take minutes, which must not delay the event or the next attempt of another volume. Once nothing
//! is in progress, the pod's worker takes over the retries.

use std::time::Duration;

use futures::future::join_all;
use isopod_backoff::Exponential;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The back-off of one volume, as upstream's.
const BACK_OFF: Exponential = Exponential::new(Duration::from_millis(500), Duration::from_secs(122));

/// Runs `attempt` for each index below `count`, and returns the last results. `report` gets each failure that is
/// followed by another attempt. None starts after `ending`.
pub(super) async fn each<T, E, F: Future<Output = Result<T, E>>>(
    count: usize,
    ending: &CancellationToken,
    attempt: impl Fn(usize) -> F,
    report: impl Fn(&E),
) -> Vec<Result<T, E>> {
    let in_progress = watch::Sender::new(count);
    let (in_progress, attempt, report) = (&in_progress, &attempt, &report);
    let one = move |index| async move {
        let mut failures = 0;
        loop {
            let result = attempt(index).await;
            in_progress.send_modify(|count| *count -= 1);
            let Err(error) = result else { return result };
            tokio::select! {
                biased;
                () = ending.cancelled() => return Err(error),
                () = until_idle(in_progress) => return Err(error),
                () = tokio::time::sleep(BACK_OFF.delay(failures)) => {}
            }
            report(&error);
            failures += 1;
            in_progress.send_modify(|count| *count += 1);
        }
    };
    join_all((0..count).map(one)).await
}

async fn until_idle(in_progress: &watch::Sender<usize>) {
    let _ = in_progress.subscribe().wait_for(|count| *count == 0).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The results and the reported failures, if volume 0 fails this often and volume 1 takes this many seconds.
    async fn run(failures: u32, seconds: u64, ending: &CancellationToken) -> (Vec<Result<(), u32>>, u32) {
        let (attempts, reported) = (&Cell::new(0), Cell::new(0));
        let attempt = move |index: usize| async move {
            if index == 1 {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                return Ok(());
            }
            attempts.set(attempts.get() + 1);
            if attempts.get() > failures { Ok(()) } else { Err(attempts.get()) }
        };
        let results = each(2, ending, attempt, |_| reported.set(reported.get() + 1)).await;
        (results, reported.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_volume_is_retried_only_while_another_is_being_set_up() {
        let ending = CancellationToken::new();
        assert_eq!(run(2, 120, &ending).await, (vec![Ok(()), Ok(())], 2));
        assert_eq!(run(2, 0, &ending).await, (vec![Err(1), Ok(())], 0));
        // Again after 0.5, 1.5 and 3.5 seconds.
        assert_eq!(run(9, 4, &ending).await, (vec![Err(4), Ok(())], 3));
        ending.cancel();
        assert_eq!(run(2, 120, &ending).await, (vec![Err(1), Ok(())], 0));
    }
}
