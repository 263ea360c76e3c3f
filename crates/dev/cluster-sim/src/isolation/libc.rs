//! Replaces the clock and the entropy of the C library on a simulation's thread, for every crate in the program.
//!
//! Passing a clock and a generator would not reach the standard library's hash maps, tokio's `select!` or the dependencies
//! that create UIDs. The build script has the linker send these calls here. Other threads get the real functions.
#![allow(unsafe_code, reason = "replaces functions of the C library")]

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::time::Duration;

use nix::libc::{self, clockid_t, pthread_attr_t, pthread_t, size_t, ssize_t, timespec};

use super::START;

/// The monotonic clock at the start. Code may subtract durations from an `Instant`.
const UPTIME_SECONDS: i64 = 1_000_000;

thread_local! {
    /// The virtual time since the start, on a simulation's thread.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    /// How often the wall clock was read at this virtual time.
    static READINGS: Cell<u64> = const { Cell::new(0) };
    /// The state of a SplitMix64 generator.
    static ENTROPY: Cell<u64> = const { Cell::new(0) };
}

type ThreadMain = extern "C" fn(*mut c_void) -> *mut c_void;

// SAFETY: the signatures are glibc's. The linker resolves `__real_NAME` to glibc's `NAME`.
unsafe extern "C" {
    fn __real_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int;
    fn __real_getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t;
    fn __real_dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void;
    fn __real_pthread_create(
        thread: *mut pthread_t,
        attributes: *const pthread_attr_t,
        main: ThreadMain,
        argument: *mut c_void,
    ) -> c_int;
}

/// Makes the calling thread a simulation's.
pub(super) fn enter(seed: u64) {
    ENTROPY.set(seed);
    ELAPSED.set(Some(Duration::ZERO));
}

/// Moves the calling thread's clocks.
pub(super) fn set_elapsed(elapsed: Duration) {
    if ELAPSED.replace(Some(elapsed)) != Some(elapsed) {
        READINGS.set(0);
    }
}

/// The virtual time since the start, on a simulation's thread.
pub(super) fn elapsed() -> Option<Duration> {
    ELAPSED.get()
}

fn next_random() -> u64 {
    let state = ENTROPY.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    ENTROPY.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(mut elapsed) = ELAPSED.get() else {
        // SAFETY: the arguments are the caller's.
        return unsafe { __real_clock_gettime(clock, time) };
    };
    let is_wall_clock = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    if is_wall_clock {
        // Like a real one, it never shows the same nanosecond twice. The names of Events rely on that.
        elapsed += Duration::from_nanos(READINGS.replace(READINGS.get() + 1));
    }
    let start = if is_wall_clock { START.as_second() } else { UPTIME_SECONDS };
    let now =
        timespec { tv_sec: start + elapsed.as_secs().cast_signed(), tv_nsec: elapsed.subsec_nanos().into() };
    // SAFETY: the caller passes a place for the result.
    unsafe { time.write(now) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    if ELAPSED.get().is_none() {
        // SAFETY: the arguments are the caller's.
        return unsafe { __real_getrandom(buffer, length, flags) };
    }
    for offset in 0..length {
        // SAFETY: the caller passes `length` writable bytes.
        unsafe { buffer.cast::<u8>().add(offset).write(next_random().to_le_bytes()[0]) };
    }
    length.cast_signed()
}

/// The `getrandom` crate looks its function up, and reads `/dev/urandom` in a static program, where that fails.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void {
    // SAFETY: the caller passes a C string.
    if unsafe { CStr::from_ptr(name) } == c"getrandom" {
        return __wrap_getrandom as *mut c_void;
    }
    // SAFETY: the arguments are the caller's.
    unsafe { __real_dlsym(library, name) }
}

/// A second thread would make a seed's result depend on the kernel's scheduler.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    main: ThreadMain,
    argument: *mut c_void,
) -> c_int {
    if ELAPSED.get().is_some() {
        return libc::EPERM;
    }
    // SAFETY: the arguments are the caller's.
    unsafe { __real_pthread_create(thread, attributes, main, argument) }
}
