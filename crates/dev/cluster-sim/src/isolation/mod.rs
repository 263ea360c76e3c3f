//! Runs async code so that its result depends only on a seed.
//!
//! The code gets one thread, which can start no other, and a tokio runtime without sockets whose clock jumps to the next
//! timer when all tasks wait. `Instant`, `SystemTime` and all entropy [follow](libc) that clock and the seed.
//!
//! Statics outlive a run, so only the first run of a process is reproducible.

mod libc;

use std::time::Duration;

use jiff::Timestamp;

/// The wall clock at the start of every run, 2030-01-01T00:00:00Z.
pub const START: Timestamp = Timestamp::constant(1_893_456_000, 0);

/// The futures of all components are polled on this stack, which a debug build uses heavily.
const STACK_BYTES: usize = 64 << 20;

/// The virtual wall clock. Reading it does not affect the run.
pub fn now() -> Timestamp {
    libc::elapsed().map_or_else(Timestamp::now, |elapsed| START + elapsed)
}

/// The virtual time since `earlier`, or zero.
pub fn since(earlier: Timestamp) -> Duration {
    now().duration_since(earlier).try_into().unwrap_or_default()
}

/// Runs `main` to its end, and drops the tasks that it has left.
///
/// # Panics
/// If `main` does.
pub fn isolate<T: Send>(seed: u64, main: impl AsyncFnOnce() -> T + Send) -> T {
    let simulate = move || {
        libc::enter(seed);
        let start = tokio::time::Instant::now();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            // The paused clock moves only while the thread is parked.
            .on_thread_unpark(move || libc::set_elapsed(start.elapsed()))
            .build();
        runtime.expect("a runtime without I/O can be built").block_on(main())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, simulate);
        let ended = thread.expect("failed to start the simulation's thread").join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Instant;

    use super::*;

    #[test]
    fn all_clocks_follow_the_timers() {
        let day = Duration::from_secs(86_400);
        let (monotonic, wall) = isolate(1, async || {
            let start = Instant::now();
            tokio::time::sleep(day).await;
            (start.elapsed(), [Timestamp::now(), now(), Timestamp::now()])
        });
        assert_eq!(monotonic, day);
        assert_eq!(wall, [START + day, START + day, START + day + Duration::from_nanos(1)]);
    }

    #[test]
    fn random_numbers_and_hash_order_depend_only_on_the_seed() {
        let draw = |seed| {
            isolate(seed, async || {
                let order: Vec<u8> = (0..64).collect::<HashSet<u8>>().into_iter().collect();
                (order, rand::random::<u128>())
            })
        };
        let (first, again, other) = (draw(1), draw(1), draw(2));
        assert_eq!(first, again);
        assert!(first.0 != other.0 && first.1 != other.1);
    }

    #[test]
    fn a_simulation_cannot_start_a_thread() {
        assert!(isolate(1, async || std::thread::Builder::new().spawn(|| ()).is_err()));
    }
}
