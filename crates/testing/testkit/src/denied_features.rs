//! Simulates hosts that deny nftables, as container hosts do, by denying netfilter sockets. The restriction applies to a
//! thread and everything that it spawns.
#![allow(unsafe_code, reason = "installs a seccomp filter, which has no wrapper")]

use nix::libc;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Offsets in `struct seccomp_data` of what the filter looks at; of arguments the lower half, which little-endian
/// machines have first.
const NUMBER: u32 = 0;
const ARGUMENT: [u32; 3] = [16, 24, 32];

const fn instruction(code: u32, jump_false: u8, value: u32) -> libc::sock_filter {
    libc::sock_filter { code: code as u16, jt: 0, jf: jump_false, k: value }
}

const fn load(offset: u32) -> libc::sock_filter {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, offset)
}

/// Goes on if what was loaded is `value`, and skips `otherwise` instructions if not.
const fn expect(value: u32, otherwise: u8) -> libc::sock_filter {
    instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, otherwise, value)
}

const fn answer(value: u32) -> libc::sock_filter {
    instruction(libc::BPF_RET | libc::BPF_K, 0, value)
}

/// `socket(AF_NETLINK, …, NETLINK_NETFILTER)` fails, everything else goes through.
static NETFILTER: [libc::sock_filter; 8] = [
    load(NUMBER),
    expect(libc::SYS_socket as u32, 5),
    load(ARGUMENT[0]),
    expect(libc::AF_NETLINK as u32, 3),
    load(ARGUMENT[2]),
    expect(libc::NETLINK_NETFILTER as u32, 1),
    answer(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
    answer(libc::SECCOMP_RET_ALLOW),
];

/// Denies netfilter to the calling thread and all threads and processes that it spawns. Needs root, and is
/// irreversible.
pub fn refuse_netfilter() -> io::Result<()> {
    install(&NETFILTER)
}

fn install(filter: &'static [libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
    // SAFETY: the kernel copies the program, and does not write to it.
    let answer = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) };
    if answer == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Refuses netfilter to what `command` starts.
pub(crate) fn refuse_netfilter_to(command: &mut Command) {
    // SAFETY: one system call, which is safe between fork and exec.
    unsafe { command.pre_exec(refuse_netfilter) };
}

/// Runs `work` on a thread to which netfilter is refused.
pub fn without_netfilter<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            refuse_netfilter().expect("a seccomp filter");
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
