//! The shim's event loop: one thread, one `poll`, no blocking calls.

mod execs;

use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::conn::Conn;
use super::container::{Container, make_streams, nanos};
use super::create::{Report, Stdio, create, in_child};
use super::exec::Target;
use super::external;
use super::gvisor::Runsc;
use super::logs::{Log, Stream};
use super::protocol::{Call, Exec, Exit, LISTEN_SIGNAL, Reply, Request, Start, Streams, VERSION, receive};
use crate::cgroup::{Cgroups, pause};
use crate::error::{Context, Error};

/// Limit on unclaimed exit statuses; an exit may be seen before the report that names the process.
const UNCLAIMED_MAX: usize = 1024;

/// How long to wait for killed children to exit; the server waits longer for the reply.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long containers get to exit at host shutdown: the default termination grace period.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The state of a running shim.
pub(crate) struct Shim {
    dir: PathBuf,
    listener: UnixListener,
    signals: SignalFd,
    cgroups: Cgroups,
    pause: Option<Pid>,
    conns: BTreeMap<u64, Conn>,
    next_conn: u64,
    containers: BTreeMap<String, Container>,
    /// The running containers that have had an exec, by ID.
    targets: BTreeMap<String, Target>,
    jobs: Vec<Job>,
    /// Connections that wait for an exec process to exit, by PID.
    execs: BTreeMap<i32, u64>,
    unclaimed: Vec<(i32, Exit)>,
    /// During host shutdown, the deadline for containers to exit.
    down_by: Option<Instant>,
    finished: bool,
}

/// A child of the shim that starts a process.
struct Job {
    pid: Pid,
    /// The process of an exec, which continues the job of the child.
    forked: Option<Pid>,
    reports: OwnedFd,
    conn: u64,
    terminal: Option<OwnedFd>,
    work: JobKind,
}

enum JobKind {
    Start { start: Start, ours: Stdio, log: Log },
    Plan { request: Exec, fds: Vec<OwnedFd> },
    Exec { request: Exec },
}

/// What a descriptor in the poll set is.
#[derive(Clone)]
enum Token {
    Listener,
    Signals,
    Conn(u64),
    Job(usize),
    Output(String, Stream),
    Sinks(String),
}

impl Shim {
    pub(crate) fn new(
        dir: &Path,
        listener: UnixListener,
        cgroups: Cgroups,
        pause: Option<Pid>,
    ) -> Result<Self, Error> {
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        mask.add(Signal::SIGTERM);
        mask.add(LISTEN_SIGNAL);
        mask.thread_block().what(|| "block signals".to_owned())?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)
            .what(|| "receive signals".to_owned())?;
        Ok(Self {
            dir: dir.to_owned(),
            listener,
            signals,
            cgroups,
            pause,
            conns: BTreeMap::new(),
            next_conn: 0,
            containers: BTreeMap::new(),
            targets: BTreeMap::new(),
            jobs: Vec::new(),
            execs: BTreeMap::new(),
            unclaimed: Vec::new(),
            down_by: None,
            finished: false,
        })
    }

    /// Serves until shutdown.
    pub(crate) fn run(mut self) {
        while !self.finished {
            for token in self.wait() {
                self.handle(token);
            }
            self.drop_closed();
            if let Some(latest) = self.down_by {
                let runs = self.containers.values().any(|container| container.state.exit.is_none());
                if !runs || Instant::now() >= latest {
                    self.end_children();
                    self.finished = true;
                }
            }
        }
        // Flush the last replies.
        for conn in self.conns.values_mut() {
            let _ = conn.socket.set_nonblocking(false);
            conn.write();
        }
    }

    fn wait(&self) -> Vec<Token> {
        let mut tokens = vec![Token::Listener, Token::Signals];
        let mut fds = vec![
            PollFd::new(self.listener.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
        ];
        let mut add = |token, fd, flags| {
            tokens.push(token);
            fds.push(PollFd::new(fd, flags));
        };
        for (id, conn) in &self.conns {
            let mut flags = PollFlags::POLLIN;
            flags.set(PollFlags::POLLOUT, conn.wants_write());
            add(Token::Conn(*id), conn.socket.as_fd(), flags);
        }
        for (i, job) in self.jobs.iter().enumerate() {
            add(Token::Job(i), job.reports.as_fd(), PollFlags::POLLIN);
        }
        for (id, container) in &self.containers {
            for (stream, fd) in [(Stream::Stdout, &container.stdout), (Stream::Stderr, &container.stderr)] {
                // The container waits for an attached client that is behind, as under containerd.
                if let Some(fd) = fd.as_ref().filter(|_| container.waiting_sinks().next().is_none()) {
                    add(Token::Output(id.clone(), stream), fd.as_fd(), PollFlags::POLLIN);
                }
            }
            for fd in container.waiting_sinks() {
                add(Token::Sinks(id.clone()), fd, PollFlags::POLLOUT);
            }
        }
        let left = self.down_by.map(|latest| latest.saturating_duration_since(Instant::now()));
        // Rounded up, so that the poll does not return before the deadline.
        let left = left.map(|left| PollTimeout::try_from(left + Duration::from_millis(1)));
        match poll(&mut fds, left.and_then(Result::ok).unwrap_or(PollTimeout::NONE)) {
            Ok(_) => {}
            Err(nix::Error::EINTR) => return Vec::new(),
            Err(e) => {
                log!("failed to poll: {e}");
                return Vec::new();
            }
        }
        let ready = fds.iter().zip(&tokens).filter(|(fd, _)| fd.any().unwrap_or(true));
        let mut ready: Vec<Token> = ready.map(|(_, token)| token.clone()).collect();
        // Handling a job removes it from the list; going in reverse order keeps the indexes valid.
        ready.sort_by_key(|token| match token {
            Token::Job(i) => std::cmp::Reverse(*i + 1),
            _ => std::cmp::Reverse(0),
        });
        ready
    }

    fn handle(&mut self, token: Token) {
        match token {
            Token::Listener => {
                while let Ok((socket, _)) = self.listener.accept() {
                    if let Ok(conn) = Conn::new(socket) {
                        self.conns.insert(self.next_conn, conn);
                        self.next_conn += 1;
                    }
                }
            }
            Token::Signals => self.signals(),
            Token::Conn(id) => {
                let Some(conn) = self.conns.get_mut(&id) else { return };
                conn.write();
                if let Some((request, fds)) = conn.read() {
                    self.request(id, request, fds);
                }
            }
            Token::Job(i) => self.job(i),
            Token::Output(id, stream) => {
                if let Some(container) = self.containers.get_mut(&id) {
                    container.pump(stream);
                }
            }
            Token::Sinks(id) => {
                if let Some(container) = self.containers.get_mut(&id) {
                    container.flush_sinks();
                }
            }
        }
    }

    fn drop_closed(&mut self) {
        let closed: Vec<u64> = self.conns.iter().filter(|(_, c)| c.is_closed()).map(|(id, _)| *id).collect();
        for id in closed {
            let Some(conn) = self.conns.remove(&id) else { continue };
            self.kill_abandoned_execs();
            if let Some(pid) = conn.kill_on_close
                && self.execs.contains_key(&pid)
            {
                self.gvisor_containers().for_each(|runsc| runsc.kill_exec(pid));
                // It leads a process group of its own.
                let _ = kill(Pid::from_raw(-pid), Signal::SIGKILL);
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }

    fn gvisor_containers(&self) -> impl Iterator<Item = Runsc<'_>> {
        self.containers.values().filter_map(|container| Runsc::of(&container.start, &self.dir))
    }

    fn reply(&mut self, conn: u64, reply: &Reply, fds: Vec<OwnedFd>) {
        if let Some(conn) = self.conns.get_mut(&conn) {
            conn.reply(reply, fds);
        }
    }

    fn fail(&mut self, conn: u64, message: impl std::fmt::Display) {
        self.reply(conn, &Reply::Failed { message: message.to_string() }, Vec::new());
    }

    fn request(&mut self, conn: u64, request: Request, fds: Vec<OwnedFd>) {
        if request.version != VERSION {
            return self.fail(
                conn,
                format!("protocol version mismatch: shim {VERSION}, server {}", request.version),
            );
        }
        match request.call {
            Call::Watch => self.watch(conn),
            Call::Start(start) => self.start(conn, start),
            Call::Exec(request) => self.exec(conn, request, fds),
            Call::Attach(streams) => self.attach(conn, &streams, fds),
            Call::Signal { id, signal, all } => match self.signal(&id, signal, all) {
                Ok(()) => self.reply(conn, &Reply::Done, Vec::new()),
                Err(error) => self.fail(conn, error),
            },
            Call::ReopenLog { id } => match self.containers.get_mut(&id).map(|c| c.log.reopen()) {
                Some(Ok(())) => self.reply(conn, &Reply::Done, Vec::new()),
                Some(Err(e)) => self.fail(conn, format!("failed to open the log: {e}")),
                None => self.fail(conn, format!("no container {id}")),
            },
            Call::Remove { id } => {
                if self.containers.get(&id).is_some_and(|c| c.state.exit.is_none()) {
                    return self.fail(conn, format!("container {id} is running"));
                }
                self.containers.remove(&id);
                external::remove_state(&self.dir, &id);
                self.reply(conn, &Reply::Done, Vec::new());
            }
            Call::Shutdown => {
                self.end_children();
                self.reply(conn, &Reply::Done, Vec::new());
                self.finished = true;
            }
        }
    }

    /// Kills all containers, including those being created, and waits for all children to exit, since the caller then
    /// removes their directories.
    fn end_children(&self) {
        let until = Instant::now() + EXIT_TIMEOUT;
        // Only once, since a reaped PID may be reused.
        for job in &self.jobs {
            let _ = kill(job.forked.unwrap_or(job.pid), Signal::SIGKILL);
        }
        loop {
            for container in self.containers.values().filter(|c| c.state.exit.is_none()) {
                self.cgroups.kill(&container.start.cgroup);
                let _ = kill(Pid::from_raw(container.state.pid), Signal::SIGKILL);
            }
            for job in &self.jobs {
                if let JobKind::Start { start, .. } = &job.work {
                    self.cgroups.kill(&start.cgroup);
                }
            }
            if let Some(pause) = self.pause {
                let _ = kill(pause, Signal::SIGKILL);
            }
            self.cgroups.kill_untracked(Pid::this().as_raw());
            loop {
                match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)) {
                    Ok(WaitStatus::StillAlive) if Instant::now() < until => break,
                    Ok(WaitStatus::StillAlive) | Err(_) => return,
                    Ok(_) => {}
                }
            }
            pause(Duration::from_millis(2));
        }
    }

    fn watch(&mut self, id: u64) {
        let states: Vec<_> = self.containers.values().map(|c| c.state.clone()).collect();
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.watcher = true;
        for state in states {
            conn.reply(&Reply::State(state), Vec::new());
        }
        conn.reply(&Reply::Synced, Vec::new());
    }

    fn start(&mut self, conn: u64, start: Start) {
        let starting =
            |job: &Job| matches!(&job.work, JobKind::Start { start: other, .. } if other.id == start.id);
        if self.containers.contains_key(&start.id) || self.jobs.iter().any(starting) {
            return self.fail(conn, format!("container {} was already started", start.id));
        }
        let log = match Log::open(&start.log_path) {
            Ok(log) => log,
            Err(e) => return self.fail(conn, format!("failed to open the log {}: {e}", start.log_path)),
        };
        let (ours, theirs) = match make_streams(&start) {
            Ok(streams) => streams,
            Err(e) => return self.fail(conn, format!("failed to create the streams: {e}")),
        };
        for pipe in [&theirs.stdout, &theirs.stderr].into_iter().flatten() {
            // So that a program may open /dev/stdout by name.
            let _ = nix::unistd::fchown(pipe, Some(nix::unistd::Uid::from_raw(start.uid)), None);
        }
        let dir = self.dir.clone();
        let child = in_child(|to| {
            self.cgroups.create_namespace(&start.cgroup)?;
            match &start.oci_runtime {
                Some(runtime) => external::create(runtime, &start, theirs, to, &dir),
                None => create(&start, theirs, to, &dir, &self.cgroups),
            }
        });
        match child {
            Ok((reports, pid)) => {
                let work = JobKind::Start { start, ours, log };
                self.jobs.push(Job { pid, forked: None, reports, conn, terminal: None, work });
            }
            Err(e) => self.fail(conn, format!("failed to fork: {e}")),
        }
    }

    fn attach(&mut self, conn: u64, streams: &Streams, fds: Vec<OwnedFd>) {
        let Some(container) = self.containers.get_mut(&streams.id).filter(|c| c.state.exit.is_none()) else {
            return self.fail(conn, format!("container {} is not running", streams.id));
        };
        match container.attach(streams, fds) {
            Ok(input) => {
                container.attached.push(conn);
                self.reply(conn, &Reply::Attached, input);
            }
            Err(e) => self.fail(conn, format!("failed to attach: {e}")),
        }
    }

    fn signal(&self, id: &str, signal: i32, all: bool) -> Result<(), Error> {
        let container = self.containers.get(id).ok_or_else(|| Error::Shim(format!("no container {id}")))?;
        if container.state.exit.is_some() {
            return Ok(());
        }
        if all {
            if signal == Signal::SIGKILL as i32 {
                self.cgroups.kill(&container.start.cgroup);
            } else {
                for pid in self.cgroups.pids(&container.start.cgroup) {
                    let _ = super::sandbox::send_signal(pid, signal);
                }
            }
        }
        match super::sandbox::send_signal(container.state.pid, signal) {
            Ok(()) | Err(nix::Error::ESRCH) => Ok(()),
            Err(e) => Err(e).what(|| format!("signal container {id}")),
        }
    }

    /// Handles a report from a child.
    fn job(&mut self, i: usize) {
        let Some(job) = self.jobs.get_mut(i) else { return };
        let (mut bytes, mut fds) = (Vec::new(), Vec::new());
        let report = match receive(job.reports.as_raw_fd(), &mut bytes, &mut fds) {
            Err(nix::Error::EAGAIN | nix::Error::EINTR) => return,
            Ok(0) | Err(_) => match job.forked {
                Some(pid) => Report::Running { pid: pid.as_raw() },
                None => Report::Failed { message: "the process exited before executing the command".into() },
            },
            Ok(_) => serde_json::from_slice(&bytes).unwrap_or_else(|e| Report::Failed {
                message: format!("invalid report from the child process: {e}"),
            }),
        };
        let child = job.pid.as_raw();
        match report {
            Report::Terminal => return job.terminal = fds.pop(),
            Report::Forked { pid } => {
                job.forked = Some(Pid::from_raw(pid));
                // Its connection may have closed already.
                return self.kill_abandoned_execs();
            }
            Report::Plan => {
                let job = self.jobs.swap_remove(i);
                self.planned(job, fds.pop());
            }
            Report::Failed { mut message } => {
                let job = self.jobs.swap_remove(i);
                if let JobKind::Start { start, ours, .. } = &job.work {
                    self.cgroups.kill(&start.cgroup);
                    if start.oci_runtime.is_some() {
                        external::remove_state(&self.dir, &start.id);
                        message = external::explain(message, ours.stderr.as_ref());
                    }
                }
                self.fail(job.conn, message);
            }
            Report::Running { pid } => {
                let job = self.jobs.swap_remove(i);
                self.running(job, pid);
            }
        }
        // The child of an exec exits before its job ends, and its PID will be reused.
        self.unclaimed.retain(|(pid, _)| *pid != child && !self.jobs.is_empty());
    }

    fn running(&mut self, job: Job, pid: i32) {
        let mut started = Reply::Started { pid, at_nanos: nanos(Timestamp::now()) };
        match job.work {
            JobKind::Start { start, ours, log } => {
                let id = start.id.clone();
                let container = Container::new(start, pid, ours, job.terminal, log);
                if let Reply::Started { at_nanos, .. } = &mut started {
                    *at_nanos = container.state.started_at_nanos;
                }
                self.containers.insert(id.clone(), container);
                self.reply(job.conn, &started, Vec::new());
                self.publish(&id);
            }
            JobKind::Plan { .. } => {}
            JobKind::Exec { request } => {
                self.execs.insert(pid, job.conn);
                match self.conns.get_mut(&job.conn) {
                    Some(conn) => {
                        conn.kill_on_close = request.kill_on_close.then_some(pid);
                        if !request.only_exit {
                            conn.reply(&started, job.terminal.into_iter().collect());
                        }
                    }
                    None if request.kill_on_close => {
                        let _ = kill(Pid::from_raw(-pid), Signal::SIGKILL);
                    }
                    None => {}
                }
            }
        }
        if let Some(i) = self.unclaimed.iter().position(|(other, _)| *other == pid) {
            let (_, exit) = self.unclaimed.swap_remove(i);
            self.ended(pid, exit);
        }
    }

    fn signals(&mut self) {
        while let Ok(Some(info)) = self.signals.read_signal() {
            if info.ssi_signo == Signal::SIGCHLD as u32 {
                self.reap();
            } else if info.ssi_signo == LISTEN_SIGNAL as u32 {
                // Several calls may ask at once.
                if let Ok(listener) = super::listen() {
                    self.listener = listener;
                }
            } else if info.ssi_pid == 1 && self.down_by.is_none() {
                self.begin_host_shutdown();
            }
            // A stray SIGTERM must not take a pod down.
        }
    }

    /// Handles host shutdown, in which PID 1 finally sends SIGTERM to all processes, including containers. Those with a
    /// handler get a grace period; a container's init process without one never receives the signal.
    fn begin_host_shutdown(&mut self) {
        self.down_by = Some(Instant::now() + SHUTDOWN_GRACE_PERIOD);
        for container in self.containers.values().filter(|container| container.state.exit.is_none()) {
            let status = std::fs::read_to_string(format!("/proc/{}/status", container.state.pid));
            if !status.is_ok_and(|status| handles(&status, Signal::SIGTERM)) {
                self.cgroups.kill(&container.start.cgroup);
                let _ = kill(Pid::from_raw(container.state.pid), Signal::SIGKILL);
            }
        }
    }

    fn reap(&mut self) {
        loop {
            let (pid, code) = match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, code),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
                Ok(WaitStatus::StillAlive) | Err(_) => return,
                Ok(_) => continue,
            };
            self.ended(pid.as_raw(), Exit { code, at_nanos: nanos(Timestamp::now()), oom_killed: false });
        }
    }

    fn ended(&mut self, pid: i32, mut exit: Exit) {
        if let Some(conn) = self.execs.remove(&pid) {
            self.gvisor_containers().for_each(|runsc| runsc.forget_exec(pid));
            if let Some(conn) = self.conns.get_mut(&conn) {
                conn.reply(&Reply::Exited(exit), Vec::new());
                conn.answered = true;
            }
            return;
        }
        let found = self.containers.iter().find(|(_, c)| c.state.pid == pid && c.state.exit.is_none());
        let Some(id) = found.map(|(id, _)| id.clone()) else {
            if !self.jobs.is_empty() && self.unclaimed.len() < UNCLAIMED_MAX {
                self.unclaimed.push((pid, exit));
            } else if self.jobs.is_empty() {
                self.unclaimed.clear();
            }
            return;
        };
        let Some(container) = self.containers.get_mut(&id) else { return };
        self.targets.remove(&id);
        exit.oom_killed = self.cgroups.oom_kills(&container.start.cgroup) > 0;
        if container.start.shared_pids {
            self.cgroups.kill(&container.start.cgroup);
        }
        container.finish(exit.clone());
        for conn in std::mem::take(&mut container.attached) {
            self.reply(conn, &Reply::Exited(exit.clone()), Vec::new());
        }
        self.publish(&id);
    }

    /// Sends a container's state to watchers.
    fn publish(&mut self, id: &str) {
        let Some(state) = self.containers.get(id).map(|c| c.state.clone()) else { return };
        for conn in self.conns.values_mut().filter(|conn| conn.watcher) {
            conn.reply(&Reply::State(state.clone()), Vec::new());
        }
    }
}

/// Whether a process has a handler for a signal, by its `/proc/PID/status`.
fn handles(status: &str, signal: Signal) -> bool {
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    caught & (1 << (signal as u32 - 1)) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_handlers_are_read_from_the_sigcgt_mask() {
        let status = "Name:\tsh\nSigIgn:\t0000000000004000\nSigCgt:\t0000000000004002\n";
        let handled = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].map(|signal| handles(status, signal));
        assert_eq!((handled, handles("", Signal::SIGTERM)), ([true, true, false], false));
    }
}
