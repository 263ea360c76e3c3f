//! The shim's part of an exec, whose processes `exec.rs` describes.

use std::os::fd::OwnedFd;

use nix::sys::signal::{Signal, kill};

use super::{Job, JobKind, Shim};
use crate::create::{Stdio, in_child};
use crate::error::{Context, Error};
use crate::exec::{Target, plan};
use crate::gvisor::Runsc;
use crate::protocol::Exec;

impl Shim {
    pub(super) fn exec(&mut self, conn: u64, request: Exec, fds: Vec<OwnedFd>) {
        let Some(container) = self.containers.get(&request.id).filter(|c| c.state.exit.is_none()) else {
            return self.fail(conn, format!("container {} is not running", request.id));
        };
        let (start, streams) = (&container.start, |fds| stdio(&request, fds));
        let (child, work) = match (Runsc::of(start, &self.dir), self.targets.get(&request.id)) {
            (Some(runsc), _) => {
                let stdio = streams(fds);
                (
                    in_child(|to| runsc.exec(&request, stdio, to)).what(|| "fork".to_owned()),
                    JobKind::Exec { request },
                )
            }
            (None, Some(target)) => {
                (target.spawn(&request, streams(fds), &self.cgroups), JobKind::Exec { request })
            }
            (None, None) => {
                (in_child(|to| plan(start, to)).what(|| "fork".to_owned()), JobKind::Plan { request, fds })
            }
        };
        match child {
            Ok((reports, pid)) => {
                self.jobs.push(Job { pid, forked: None, reports, conn, terminal: None, work })
            }
            Err(error) => self.fail(conn, error),
        }
    }

    /// Kills the processes whose callers have timed out before `execve` returned. On a volume that does not answer,
    /// each probe would otherwise leave one.
    pub(super) fn kill_abandoned_execs(&self) {
        for job in self.jobs.iter().filter(|job| !self.conns.contains_key(&job.conn)) {
            // Never the intermediate process, which may have a sibling that it has yet to report.
            if let (JobKind::Exec { request }, Some(pid)) = (&job.work, job.forked)
                && request.kill_on_close
            {
                let _ = kill(pid, Signal::SIGKILL);
            }
        }
    }

    /// Keeps the plan that a job has reported, and runs the exec that has waited for it.
    pub(super) fn planned(&mut self, job: Job, plan: Option<OwnedFd>) {
        let JobKind::Plan { request, fds } = job.work else { return };
        if let Some(container) = self.containers.get(&request.id).filter(|c| c.state.exit.is_none()) {
            let target = plan
                .ok_or_else(|| Error::Shim("failed to receive the settings of the process".to_owned()))
                .and_then(|plan| Target::new(plan, &container.start, container.state.pid, &self.cgroups));
            match target {
                Ok(target) => self.targets.insert(request.id.clone(), target),
                Err(error) => return self.fail(job.conn, error),
            };
        }
        self.exec(job.conn, request, fds);
    }
}

fn stdio(request: &Exec, fds: Vec<OwnedFd>) -> Stdio {
    let mut fds = fds.into_iter();
    let mut take = |wanted: bool| if wanted { fds.next() } else { None };
    Stdio { stdin: take(request.stdin), stdout: take(request.stdout), stderr: take(request.stderr) }
}
