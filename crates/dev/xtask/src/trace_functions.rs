//! `cargo xtask trace-functions BINARY OUTPUT COMMAND...`: finds the functions of a binary for x86-64 that a command runs,
//! for `scripts/function-order`.
//!
//! The command gets a copy of the binary in `ISOPOD`, in which each function begins with a breakpoint, and runs under
//! ptrace with all its descendants. A breakpoint is removed when it is hit, and set again after each [`PERIOD`]. Unlike
//! sampling, this misses no function, and unlike instrumentation it needs no build of its own.
//!
//! OUTPUT gets the functions' addresses in decimal: first those that ran in the most periods, and among these, next to each other
//! those that last ran together.
#![allow(unsafe_code, reason = "ptrace")]

use anyhow::{Context, Result, ensure};
use nix::libc;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(2);
const BREAKPOINT: u8 = 0xcc;
/// The offset of the instruction pointer in `struct user`.
const RIP: usize = 16 * 8;
/// The offset of the entry point in an ELF header.
const ENTRY: usize = 0x18;
const OPTIONS: libc::c_int = libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACEVFORK
    | libc::PTRACE_O_TRACECLONE
    | libc::PTRACE_O_TRACEEXEC
    | libc::PTRACE_O_EXITKILL;

#[derive(Default)]
struct Function {
    /// What the breakpoint replaces.
    first_byte: u8,
    /// The number of periods in which it ran.
    periods: u32,
    last_period: Option<u32>,
    /// The number of its last hit among those of all functions.
    last_hit: u64,
}

/// The memory of a traced thread.
struct TraceeMemory {
    file: File,
    /// Where its program is loaded.
    base: u64,
}

#[derive(Default)]
struct Tracer {
    entry: u64,
    /// By address in the binary.
    functions: HashMap<u64, Function>,
    threads: HashMap<libc::pid_t, Rc<TraceeMemory>>,
    /// The breakpoints that were removed in this period.
    removed: Vec<(Rc<TraceeMemory>, u64)>,
    period: u32,
    hits: u64,
}

pub(crate) fn run(mut args: impl Iterator<Item = String>) -> Result<()> {
    const USAGE: &str = "usage: cargo xtask trace-functions BINARY OUTPUT COMMAND...";
    ensure!(cfg!(target_arch = "x86_64"), "functions can be traced only on x86-64");
    let mut next = || args.next().context(USAGE);
    let (binary, output, program) = (next()?, next()?, next()?);
    let copy = std::path::absolute(format!("{output}.isopod"))?;
    let mut bytes = fs::read(&binary).with_context(|| format!("failed to read {binary}"))?;
    let mut tracer = Tracer::set_breakpoints(&binary, &mut bytes)?;
    fs::write(&copy, bytes)?;
    fs::set_permissions(&copy, fs::metadata(&binary)?.permissions())?;
    let traced = tracer.trace(Command::new(program).args(args).env("ISOPOD", &copy));
    fs::remove_file(copy)?;
    traced?;
    let mut ran: Vec<_> = tracer.functions.iter().filter(|(_, function)| function.periods > 0).collect();
    ran.sort_by_key(|(_, function)| Reverse((function.periods, function.last_hit)));
    let lines = ran.iter().map(|(address, _)| format!("{address}\n"));
    Ok(fs::write(output, lines.collect::<String>())?)
}

fn readelf(option: &str, binary: &str) -> Result<String> {
    let output = Command::new("readelf").args(["--wide", option, binary]).output().context("readelf")?;
    ensure!(output.status.success(), "readelf: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn word(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_le_bytes)
}

/// For requests whose data is a number. A thread that was killed fails them, and reports its end later.
fn ptrace(request: libc::c_uint, thread: libc::pid_t, address: usize, data: u64) -> libc::c_long {
    // SAFETY: none of the requests in this file reads or writes the memory of this process.
    unsafe { libc::ptrace(request, thread, address, data) }
}

impl Tracer {
    fn set_breakpoints(binary: &str, bytes: &mut [u8]) -> Result<Self> {
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let sections = readelf("--section-headers", binary)?;
        let text = sections.split_once(" .text ").context("no section .text")?.1.split_whitespace();
        let text: Vec<u64> = text.skip(1).take(3).filter_map(hex).collect();
        let &[start, offset, size] = text.as_slice() else { anyhow::bail!("invalid header of .text") };
        let mut functions = HashMap::new();
        for line in readelf("--syms", binary)?.lines() {
            let mut fields = line.split_whitespace();
            let address = fields.nth(1).and_then(hex).filter(|at| (start..start + size).contains(at));
            if let (Some(address), Some("FUNC")) = (address, fields.nth(1)) {
                let byte = &mut bytes[usize::try_from(address - start + offset)?];
                // Folded functions share an address.
                if *byte != BREAKPOINT {
                    let first_byte = std::mem::replace(byte, BREAKPOINT);
                    functions.insert(address, Function { first_byte, ..Function::default() });
                }
            }
        }
        ensure!(!functions.is_empty(), "{binary} has no symbols");
        Ok(Self { entry: word(&bytes[ENTRY..]).context("no ELF header")?, functions, ..Self::default() })
    }

    /// Runs the command to its end.
    fn trace(&mut self, command: &mut Command) -> Result<()> {
        let trace_me = || match ptrace(libc::PTRACE_TRACEME, 0, 0, 0) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        };
        // SAFETY: the closure only makes a system call.
        let child = unsafe { command.pre_exec(trace_me) }.spawn().context("failed to start the command")?;
        let (first, _) = wait()?;
        ensure!(first.cast_unsigned() == child.id(), "process {first} is not the command");
        ptrace(libc::PTRACE_SETOPTIONS, first, 0, OPTIONS.cast_unsigned().into());
        ptrace(libc::PTRACE_CONT, first, 0, 0);
        let begin = Instant::now();
        loop {
            let (thread, status) = wait()?;
            if begin.elapsed() > PERIOD * (self.period + 1) {
                self.begin_period();
            }
            if !libc::WIFSTOPPED(status) {
                self.threads.remove(&thread);
                if thread == first {
                    ensure!(status == 0, "the command failed");
                    return Ok(());
                }
                continue;
            }
            let signal = match (status >> 16, libc::WSTOPSIG(status)) {
                (libc::PTRACE_EVENT_EXEC, _) => {
                    self.threads.remove(&thread);
                    0
                }
                // Other events, and the stop with which each new thread begins.
                (1.., _) | (_, libc::SIGSTOP) => 0,
                (_, libc::SIGTRAP) if self.pass_breakpoint(thread).is_some() => 0,
                (_, signal) => signal,
            };
            ptrace(libc::PTRACE_CONT, thread, 0, signal.cast_unsigned().into());
        }
    }

    fn begin_period(&mut self) {
        self.period += 1;
        for (memory, address) in self.removed.drain(..) {
            // The process may have ended.
            let _ = memory.file.write_at(&[BREAKPOINT], address);
        }
    }

    /// Counts the function at whose breakpoint a thread has stopped, and lets the thread run it. `None` if there is none.
    fn pass_breakpoint(&mut self, thread: libc::pid_t) -> Option<()> {
        let memory = self.memory_of(thread)?;
        let address = ptrace(libc::PTRACE_PEEKUSER, thread, RIP, 0).cast_unsigned().wrapping_sub(1);
        let function = self.functions.get_mut(&address.wrapping_sub(memory.base))?;
        function.periods += u32::from(function.last_period.replace(self.period) != Some(self.period));
        self.hits += 1;
        function.last_hit = self.hits;
        memory.file.write_at(&[function.first_byte], address).ok()?;
        ptrace(libc::PTRACE_POKEUSER, thread, RIP, address);
        self.removed.push((memory, address));
        Some(())
    }

    fn memory_of(&mut self, thread: libc::pid_t) -> Option<Rc<TraceeMemory>> {
        if !self.threads.contains_key(&thread) {
            let vector = fs::read(format!("/proc/{thread}/auxv")).ok()?;
            let entry = vector.chunks_exact(16).find(|pair| word(pair) == Some(libc::AT_ENTRY))?;
            let base = word(&entry[8..])?.wrapping_sub(self.entry);
            let file = File::options().write(true).open(format!("/proc/{thread}/mem")).ok()?;
            self.threads.insert(thread, Rc::new(TraceeMemory { file, base }));
        }
        self.threads.get(&thread).cloned()
    }
}

/// The next thread that stops or ends, and its status.
fn wait() -> Result<(libc::pid_t, libc::c_int)> {
    let mut status = 0;
    // SAFETY: the pointer is to a local variable.
    let thread = unsafe { libc::waitpid(-1, &raw mut status, libc::__WALL) };
    ensure!(thread > 0, "failed to wait for the command: {}", io::Error::last_os_error());
    Ok((thread, status))
}
