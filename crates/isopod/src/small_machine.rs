//! Trades speed for memory where the executable alone would take half of it.
//!
//! For each page of the executable that it needs, the kernel reads up to megabytes around it. With little memory, those push
//! out other pages that are needed. Since Linux 6.16 that can be turned off only for data, so `link/ordered` also keeps the
//! functions that run close together.
#![allow(unsafe_code, reason = "madvise, the linker's symbols, and mimalloc's options")]

use std::ffi::{c_int, c_long};
use std::num::NonZeroUsize;

use nix::libc;

/// With more, all that a server ever reads of its executable fits, and a start from a slow disk gains from large reads.
const SMALL_BYTES_MAX: u64 = 128 << 20;
/// Each worker has a heap and a stack, and so has its counterpart in the pool for blocking tasks. A small container may see
/// all the CPUs of a large host.
const WORKERS_MAX: usize = 2;
/// `mi_option_purge_delay`: the milliseconds for which mimalloc keeps free pages.
const PURGE_DELAY: c_int = 15;

// SAFETY: the linker defines both symbols, of which only the addresses are used. The function's signature is that of
// mimalloc.h, and it ignores an unknown option.
unsafe extern "C" {
    static __ehdr_start: u8;
    static _edata: u8;
    /// Other threads must not allocate meanwhile.
    fn mi_option_set(option: c_int, value: c_long);
}

/// Adapts the process to the memory that it may use, before it starts threads. Returns the number of workers if that is limited.
pub(crate) fn adapt(memory_bytes: Option<u64>) -> Option<usize> {
    memory_bytes.filter(|bytes| *bytes <= SMALL_BYTES_MAX)?;
    isopod_runtime::images::unpack_with_little_memory();
    let (start, end) = (&raw const __ehdr_start, &raw const _edata);
    // SAFETY: the advice changes no content. A gap between the segments is an error, but the advice still applies to them.
    unsafe { libc::madvise(start.cast_mut().cast(), end.addr() - start.addr(), libc::MADV_RANDOM) };
    // SAFETY: the process has one thread.
    unsafe { mi_option_set(PURGE_DELAY, 0) };
    Some(std::thread::available_parallelism().map_or(1, NonZeroUsize::get).min(WORKERS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    // SAFETY: the signature is that of mimalloc.h.
    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// Whether the kernel reads single pages of the mapping with this address.
    fn is_read_by_page(address: usize) -> bool {
        let has_address = |line: &&str| {
            let range = line.split(' ').next().and_then(|range| range.split_once('-'));
            let hex = |text| usize::from_str_radix(text, 16).unwrap();
            range.is_some_and(|(start, end)| (hex(start)..hex(end)).contains(&address))
        };
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = mappings.lines().skip_while(|line| !has_address(line));
        lines.find(|line| line.starts_with("VmFlags:")).unwrap().contains(" rr")
    }

    #[test]
    fn only_a_small_machine_reads_single_pages_and_purges_at_once() {
        isopod_testkit::own_process!();
        let (code, constant) = ((adapt as *const ()).addr(), "constant".as_ptr().addr());
        let state = || (is_read_by_page(code), is_read_by_page(constant), mi_option_get(PURGE_DELAY));
        assert_eq!([adapt(None), adapt(Some(SMALL_BYTES_MAX + 1))], [None, None]);
        // mimalloc's default also shows that the option has not moved.
        assert_eq!(state(), (false, false, 1000));
        assert!(matches!(adapt(Some(SMALL_BYTES_MAX)), Some(1..=WORKERS_MAX)));
        assert_eq!(state(), (true, true, 0));
    }
}
