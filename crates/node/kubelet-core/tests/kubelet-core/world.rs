//! A pod, its runtime and the planner, driven by one-line commands.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodStatus};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::yaml;
use isopod_kubelet_core::faults::{ImageFault, LaunchFault};
use isopod_kubelet_core::observed::{Container, ContainerState, Observed, Sandbox};
use isopod_kubelet_core::pod_state::{Image, ImageFacts, Op};
use isopod_kubelet_core::{Action, Ending, Host, Input, Plan, PodState, hash, plan, spec, status};
use jiff::{SignedDuration, Timestamp};

use crate::show::{show, show_status};

#[derive(Default)]
pub(crate) struct World {
    pod: Pod,
    pub(crate) observed: Observed,
    pub(crate) memory: PodState,
    now: Timestamp,
    pub(crate) status: PodStatus,
    last: Plan,
    /// Attempts that launches were planned with, by container.
    attempts: BTreeMap<String, u32>,
    serial: u32,
}

impl World {
    fn step(&mut self) -> String {
        let mut out = String::new();
        let mut observed = self.observed.clone();
        self.memory.amend(&mut observed);
        let input = Input { pod: &self.pod, observed: &observed, now: self.now };
        self.last = plan(&input, &mut self.memory);
        let host = Host { ips: &["192.0.2.1".to_owned()], runtime: "isopod" };
        self.status = status(&input, &self.memory, &self.last, &host, &self.status);
        for a in &self.last.actions {
            if let Action::Launch { container, attempt, .. } = a {
                self.attempts.insert(container.clone(), *attempt);
            }
            let _ = writeln!(out, "{}", show(a));
        }
        for n in &self.last.notices {
            let kind = if n.warning { "Warning" } else { "Normal" };
            let _ = writeln!(out, "event {kind} {}: {}", n.reason, n.message);
        }
        if let Some(at) = self.last.wake_at {
            let _ = writeln!(out, "wake in {}s", at.duration_since(self.now).as_secs_f64());
        }
        if self.last.progress == isopod_kubelet_core::Progress::Purged {
            let _ = writeln!(out, "purged");
        } else if self.last.progress.is_released() {
            let _ = writeln!(out, "released");
        }
        out
    }

    /// Runs commands that have no body, and discards their output.
    pub(crate) fn run_all(&mut self, lines: &[&str]) {
        for line in lines {
            self.run(line, "");
        }
    }

    pub(crate) fn run(&mut self, line: &str, body: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["pod"] => {
                self.pod = yaml::from_slice(body.as_bytes()).expect("a pod");
                self.pod
                    .metadata_mut()
                    .set_default(ObjectMeta::UID, "u1")
                    .set_default(ObjectMeta::NAME, "p")
                    .set_default(ObjectMeta::NAMESPACE, "ns");
            }
            ["plan"] => {}
            ["tick", seconds] => {
                let d = SignedDuration::from_secs(seconds.parse().expect("seconds"));
                self.now = self.now.checked_add(d).expect("in range");
            }
            ["ok", ref step @ ..] => self.ok(step),
            ["fail", "pull", name, fault] => {
                use ImageFault::{Inspect, InvalidName, NeverPull, Pull};
                let faults = [InvalidName, Inspect, NeverPull, Pull];
                let fault = faults.into_iter().find(|f| f.reason() == fault).expect("a fault");
                self.memory.end(&Op::Pull(name.to_owned()));
                self.memory.container(name).image_failed(fault, "boom".into(), self.now);
            }
            ["fail", "launch", name, fault] => {
                use LaunchFault::{Config, Create, PostStart, Run};
                let faults = [Config, Create, Run, PostStart];
                let fault = faults.into_iter().find(|f| f.reason() == fault).expect("a fault");
                self.memory.end(&Op::Launch(name.to_owned()));
                self.memory.container(name).launch_failed(fault, "boom".into(), self.now);
            }
            ["fail", "stop-sandbox", id] => self.memory.end(&Op::StopSandbox(id.to_owned())),
            ["reboot", ref loss @ ..] => self.reboot(loss),
            ["exit", name, code] => self.exit(name, code.parse().expect("a code")),
            ["probe", name, which, result] => self.probe(name, which, result == "ok"),
            ["delete", grace] => {
                self.pod
                    .metadata_mut()
                    .set(ObjectMeta::DELETION_TIMESTAMP, self.now)
                    .set(ObjectMeta::DELETION_GRACE_PERIOD_SECONDS, grace.parse::<i64>().expect("seconds"));
            }
            ["evict", ref cause @ ..] => {
                let (reason, message) = ("Evicted".into(), "low on memory".to_owned());
                let disruption = cause.is_empty().then(|| message.clone());
                self.memory.terminate(Ending {
                    reason,
                    message,
                    grace_seconds: Some(1),
                    rejected: false,
                    disruption,
                });
            }
            ["back-off-max", seconds] => {
                self.memory.crash_delay_max =
                    Some(SignedDuration::from_secs(seconds.parse().expect("seconds")));
            }
            ["resize-restart", name] => {
                self.memory
                    .resize_restarts
                    .insert(self.observed.latest(name).expect("a container").id.clone());
            }
            ["purge"] => self.memory.note_removed(),
            ["lose-sandbox"] => {
                for s in &mut self.observed.sandboxes {
                    s.ready = false;
                }
            }
            ["status"] => return show_status(&self.status),
            _ => panic!("unknown command {line:?}"),
        }
        self.step()
    }

    /// The runtime reports what containerd does after a reboot, less what it has lost, and the kubelet starts.
    fn reboot(&mut self, loss: &[&str]) {
        match *loss {
            [] => {}
            ["losing", "records"] => self.observed = Observed::default(),
            ["losing", "exits"] => {
                self.observed.containers.iter_mut().for_each(|c| c.state = ContainerState::Running);
            }
            _ => panic!("unknown loss {loss:?}"),
        }
        self.observed.sandboxes.iter_mut().for_each(|s| s.ready = false);
        for c in self.observed.containers.iter_mut().filter(|c| c.running()) {
            (c.state, c.exit_code, c.reason) = (ContainerState::Exited, 255, "Unknown".into());
            c.finished_at = Some(self.now);
        }
        self.pod.set(Pod::STATUS, &self.status);
        self.memory = PodState::default();
        self.memory.recall(&self.status, &self.observed);
    }

    fn probe(&mut self, name: &str, which: &str, ok: bool) {
        let id = self.observed.latest(name).expect("a container").id.clone();
        let p = self.memory.probes.entry(id).or_default();
        match which {
            "startup" => p.startup = Some(ok),
            "liveness" => p.liveness = Some(ok),
            _ => p.readiness = Some(ok),
        }
    }

    fn exit(&mut self, name: &str, code: i32) {
        let now = self.now;
        let id = self.observed.latest(name).expect("a container").id.clone();
        let c = self.observed.containers.iter_mut().find(|c| c.id == id).expect("it");
        c.state = ContainerState::Exited;
        c.exit_code = code;
        c.finished_at = Some(now);
    }

    fn ok(&mut self, step: &[&str]) {
        match *step {
            ["prepare"] => {
                self.memory.end(&Op::Prepare);
                self.memory.note_prepared();
            }
            ["sandbox"] => {
                self.memory.end(&Op::CreateSandbox);
                let attempt = self.observed.latest_sandbox().map_or(0, |s| s.attempt + 1);
                self.observed.sandboxes.push(Sandbox {
                    id: format!("s{attempt}"),
                    attempt,
                    ready: true,
                    created_at: self.now,
                    ips: vec!["10.42.0.5".into()],
                });
            }
            ["look", name] => self.memory.end(&Op::Pull(name.to_owned())),
            ["pull", name] => {
                self.memory.end(&Op::Pull(name.to_owned()));
                self.memory.container(name).image =
                    Image::Present(ImageFacts { reference: "sha256:1".into(), ..ImageFacts::default() });
            }
            ["launch", name] => self.launched(name),
            ["stop", name] => {
                let id = self.observed.latest(name).expect("a container").id.clone();
                self.memory.end(&Op::Stop(id));
                self.exit(name, 143);
            }
            ["stop-sandbox", id] => {
                self.memory.end(&Op::StopSandbox(id.to_owned()));
                self.memory.stopped_sandboxes.insert(id.to_owned());
                self.observed.sandboxes.iter_mut().filter(|s| s.id == id).for_each(|s| s.ready = false);
            }
            ["pre-stop", id] => self.memory.end(&Op::PreStop(id.to_owned())),
            ["remove", id] => {
                self.memory.end(&Op::Remove(id.to_owned()));
                self.observed.containers.retain(|c| c.id != id);
            }
            ["remove-sandbox", id] => {
                self.memory.end(&Op::RemoveSandbox(id.to_owned()));
                self.observed.sandboxes.retain(|s| s.id != id);
            }
            ["release"] => {
                self.memory.end(&Op::Release);
                self.memory.note_released();
            }
            _ => panic!("unknown step {step:?}"),
        }
    }

    fn launched(&mut self, name: &str) {
        self.memory.end(&Op::Launch(name.to_owned()));
        let attempt = self.attempts[name];
        self.serial += 1;
        let (_, c) = spec::find(&self.pod, name).expect("in the spec");
        self.observed.containers.push(Container {
            id: format!("{name}{}", self.serial),
            name: name.into(),
            sandbox_id: self.observed.active_sandbox().expect("a sandbox").id.clone(),
            attempt,
            state: ContainerState::Running,
            created_at: self.now,
            started_at: Some(self.now),
            hash: hash::container(c),
            ..Container::default()
        });
    }
}

/// A world in which the named containers of a pod have been started in this order.
pub(crate) fn running(spec: &str, names: &[&str]) -> World {
    let mut world = World::default();
    world.run("pod", spec);
    world.run_all(&["ok prepare", "ok sandbox"]);
    for name in names {
        world.run(&format!("ok pull {name}"), "");
        world.run(&format!("ok launch {name}"), "");
        if spec::find(&world.pod, name).is_some_and(|(role, _)| role == spec::Role::Sidecar) {
            world.run("tick 1", "");
        }
    }
    world
}
