//! Detects file system calls on the async runtime's workers, in debug builds.
//!
//! The build script has the linker send the C library's file functions through the wrappers here. If a test names a file in
//! [`VARIABLE`], a component appends a line to it for each such call on a worker, and the test's sandbox then fails the
//! test. `isopod_files::blocking` has the remedies. Build with `ISOPOD_KEEP_SYMBOLS=1` to see the callers.
//!
//! System calls that bypass the C library, as those of rustix do, are not seen.
//!
//! A standalone etcd, which lends a worker to a single writer, and the thread of the alerts are exempt.
#![allow(unsafe_code, reason = "wraps functions of the C library")]

use nix::libc::{AT_FDCWD, LOCK_NB, LOCK_UN};
use std::cell::Cell;
use std::ffi::{CStr, OsStr, c_char, c_int};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

const VARIABLE: &str = "ISOPOD_TEST_DISK_WAITS";
/// File systems of the kernel, which have no disk.
const IN_MEMORY: [&str; 3] = ["/proc", "/sys", "/dev"];
/// A backtrace takes milliseconds.
const REPORTS_MAX: usize = 200;

static REPORT: OnceLock<PathBuf> = OnceLock::new();
static REPORTS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The detector uses files too.
    static IS_DETECTING: Cell<bool> = const { Cell::new(false) };
}

/// Starts to detect, if a test has asked for it.
pub(crate) fn detect() {
    if let Some(file) = std::env::var_os(VARIABLE) {
        let _ = REPORT.set(file.into());
    }
}

fn of_descriptor(descriptor: usize) -> PathBuf {
    match descriptor as c_int {
        AT_FDCWD => std::env::current_dir(),
        descriptor => std::fs::read_link(format!("/proc/self/fd/{descriptor}")),
    }
    .unwrap_or_default()
}

/// # Safety
/// `text` is null or the address of a C string.
unsafe fn of_text(text: usize) -> PathBuf {
    if text == 0 {
        return PathBuf::new();
    }
    // SAFETY: the caller's promise.
    OsStr::from_bytes(unsafe { CStr::from_ptr(text as *const c_char) }.to_bytes()).into()
}

/// The descriptor of a socket or pipe has a relative path, and that of a memfd has no directory.
fn is_on_disk(path: &Path) -> bool {
    let is_memfd = path.as_os_str().as_bytes().starts_with(b"/memfd:");
    path.is_absolute() && !is_memfd && !IN_MEMORY.iter().any(|directory| path.starts_with(directory))
}

fn note(function: &str, path: &dyn Fn() -> PathBuf) {
    let Some(report) = REPORT.get() else { return };
    if IS_DETECTING.replace(true) {
        return;
    }
    let is_worker = isopod_files::blocking::is_worker()
        && std::thread::current().name() != Some(isopod_status::alerts::THREAD);
    if let Some(path) = is_worker.then(path).filter(|path| is_on_disk(path))
        && REPORTS.fetch_add(1, Ordering::Relaxed) < REPORTS_MAX
        && let Ok(mut file) = std::fs::File::options().append(true).open(report)
    {
        let trace = std::backtrace::Backtrace::force_capture().to_string();
        let frames = trace.lines().filter_map(|line| Some(line.split_once(": ")?.1));
        let own = frames.filter(|frame| frame.contains("isopod") && !frame.contains("disk_waits"));
        let callers: String = own.take(12).map(|frame| format!(" < {frame:.160}")).collect();
        let _ = file.write_all(format!("{function} {}{callers}\n", path.display()).as_bytes());
    }
    IS_DETECTING.set(false);
}

/// Defines the wrappers of functions whose file is given by the same arguments. All arguments are integers or pointers,
/// which are passed in registers, so one signature serves for all.
macro_rules! wrap {
    (|$a:ident, $b:ident| $path:expr; $($function:ident)*) => {$(
        const _: () = {
            unsafe extern "C" {
                #[link_name = concat!("__real_", stringify!($function))]
                fn real(a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> usize;
            }

            #[unsafe(export_name = concat!("__wrap_", stringify!($function)))]
            unsafe extern "C" fn wrapper($a: usize, $b: usize, c: usize, d: usize, e: usize, f: usize) -> usize {
                #[allow(unused_unsafe, reason = "some have a descriptor")]
                // SAFETY: each group names the argument that its functions take as a path.
                note(stringify!($function), &|| unsafe { $path });
                // SAFETY: these are the caller's arguments.
                unsafe { real($a, $b, c, d, e, f) }
            }
        };
    )*};
}

// `disk_waits.txt` lists the same functions for the linker.
wrap!(|a, b| of_text(a);
    open open64 stat64 lstat64 statvfs opendir realpath readlink mkdir rmdir unlink rename chmod chown umount2);
wrap!(|a, b| of_text(b); mount symlink);
wrap!(|a, b| of_descriptor(a).join(of_text(b)); openat statx mkdirat unlinkat linkat);
wrap!(|a, b| of_descriptor(a); read write pread64 pwrite64 fsync fdatasync ftruncate64);
wrap!(|a, b| if b as c_int & (LOCK_UN | LOCK_NB) == 0 { of_descriptor(a) } else { PathBuf::new() }; flock);
// The parent waits until the child has executed its program.
wrap!(|a, b| Path::new("/").join(of_text(b)); posix_spawnp);
wrap!(|a, b| "/".into(); fork);
