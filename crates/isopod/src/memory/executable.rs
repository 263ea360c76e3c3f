//! Unmaps the executable's clean pages, most of which only startup needs.
//!
//! They stay in the page cache, where the kernel reclaims unmapped pages first, and those that are still in use return
//! with a minor fault. So this lowers the resident set, but frees memory only once the machine needs it.
#![allow(unsafe_code, reason = "madvise has no safe wrapper")]

use std::io;
use std::ops::Range;

use nix::libc;

/// An entry of `/proc/self/smaps`.
struct Mapping<'a> {
    addresses: Range<usize>,
    is_writable: bool,
    /// The device and inode; inode 0 is no file.
    file: (&'a str, &'a str),
    /// Whether some pages differ from the file, as after relocation or with a debugger's breakpoints.
    is_modified: bool,
}

pub(super) fn drop_clean_pages() -> io::Result<()> {
    let smaps = std::fs::read("/proc/self/smaps")?;
    for range in clean_ranges(&String::from_utf8_lossy(&smaps), own_code()) {
        // SAFETY: the range is a read-only mapping of the executable that equals the file, so its content is the same
        // after the next fault.
        let result = unsafe { libc::madvise(range.start as *mut _, range.len(), libc::MADV_DONTNEED) };
        nix::Error::result(result)?;
    }
    Ok(())
}

/// An address in the executable's code.
fn own_code() -> usize {
    (own_code as *const ()).addr()
}

/// The read-only, unmodified mappings of the file that is mapped at `code`.
fn clean_ranges(smaps: &str, code: usize) -> Vec<Range<usize>> {
    let all = mappings(smaps);
    let Some(own) = all.iter().find(|mapping| mapping.addresses.contains(&code) && mapping.file.1 != "0")
    else {
        return Vec::new();
    };
    // Relocated data directly precedes the writable data. It is left out even if a sandbox's procfs calls it unmodified.
    let is_clean = |mapping: &Mapping<'_>, next: &Mapping<'_>| {
        mapping.file == own.file && !mapping.is_writable && !mapping.is_modified && !next.is_writable
    };
    all.windows(2).filter(|pair| is_clean(&pair[0], &pair[1])).map(|pair| pair[0].addresses.clone()).collect()
}

fn mappings(smaps: &str) -> Vec<Mapping<'_>> {
    let mut all: Vec<Mapping<'_>> = Vec::new();
    for line in smaps.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match (&fields[..], all.last_mut()) {
            (["Anonymous:" | "Swap:", kib, ..], Some(last)) => last.is_modified |= *kib != "0",
            _ => all.extend(header(&fields)),
        }
    }
    all
}

fn header<'a>(fields: &[&'a str]) -> Option<Mapping<'a>> {
    let [addresses, permissions, _offset, device, inode, ..] = *fields else { return None };
    let (start, end) = addresses.split_once('-')?;
    Some(Mapping {
        addresses: usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?,
        is_writable: permissions.contains('w'),
        file: (device, inode),
        is_modified: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unmodified_pages_of_the_executable_are_dropped() {
        let smaps = "1000-2000 r--p 0 fe:00 7 /usr/bin/isopod\nAnonymous: 0 kB\nSwap: 0 kB\n\
                     2000-3000 r-xp 1000 fe:00 7 /usr/bin/isopod\nVmFlags: rd ex mr mw me sd\n\
                     3000-4000 r-xp 2000 fe:00 7 /usr/bin/isopod\nAnonymous: 4 kB\nSwap: 0 kB\n\
                     4000-5000 r--p 3000 fe:00 7 /usr/bin/isopod\nAnonymous: 0 kB\nSwap: 4 kB\n\
                     5000-6000 r--p 4000 fe:00 7 /usr/bin/isopod\n\
                     6000-7000 rw-p 5000 fe:00 7 /usr/bin/isopod\n\
                     7000-8000 r--p 0 fe:00 8 /other\n\
                     8000-9000 r-xp 0 00:00 0\n\
                     9000-a000 r--p 0 00:00 0\n";
        assert_eq!(clean_ranges(smaps, 0x2800), [0x1000..0x2000, 0x2000..0x3000]);
        // A compressed executable unpacks itself into anonymous memory.
        assert!(clean_ranges(smaps, 0x8800).is_empty());
    }

    #[test]
    fn the_process_keeps_running_without_its_pages() {
        let has_own_code = || {
            let smaps = std::fs::read_to_string("/proc/self/smaps").expect("procfs");
            clean_ranges(&smaps, own_code()).iter().any(|range| range.contains(&own_code()))
        };
        drop_clean_pages().expect("dropped");
        assert!(has_own_code());
    }
}
