//! Plans the start of one container: the image first, with back-off after failures.

use isopod_api::view::core::{Container as Spec, PullPolicy};
use jiff::{SignedDuration, Timestamp};

use super::{Action, Planner, usable_sandbox};
use crate::faults::{ImageFailure, ImageFault};
use crate::observed::Container;
use crate::pod_state::{Image, ImageFacts, Op};
use crate::{hash, resources, spec};

/// How long a failed pull is shown as `ErrImagePull` before it is shown as `ImagePullBackOff`.
const SHOW_PULL_ERROR: SignedDuration = SignedDuration::from_secs(3);
/// The waiting reason from the start of a restart back-off until the restart has a result.
const CRASH_LOOP: &str = "CrashLoopBackOff";

impl Planner<'_, '_> {
    /// Starts a container, or records why it waits.
    pub(super) fn start(&mut self, c: &Spec) {
        let name = c.name();
        if self.keep_reason_during_launch(name) || self.crash_back_off(c) {
            return;
        }
        if let Some(e) = self.memory.containers.get(name).and_then(|m| m.error.clone())
            && e.retry_at > self.input.now
        {
            self.wait(name, e.fault.reason(), e.message);
            self.wake(e.retry_at);
            return;
        }
        self.keep_reason(name);
        let wanted = c.image();
        let m = self.memory.container(name);
        if m.image_name != wanted {
            wanted.clone_into(&mut m.image_name);
            m.image = Image::Unknown;
            m.pull.reset();
        }
        match m.image.clone() {
            Image::Unknown => self.pull(name),
            Image::Failed(failure) => self.wait_for_image(c, failure),
            Image::Present(_) if self.waits_for_earlier(c) => {}
            Image::Present(image) => self.launch(name, image),
        }
    }

    /// Whether a main container waits for the start of one that precedes it. Upstream starts them in order, and pods rely
    /// on that: a proxy's postStart hook holds the application back, and a file is written before it is read.
    fn waits_for_earlier(&self, c: &Spec) -> bool {
        let all = spec::main(self.input.pod);
        let index = all.iter().position(|other| other.name() == c.name()).unwrap_or(0);
        // One whose pull has failed holds nothing back.
        all[..index].iter().map(|earlier| earlier.name().to_owned()).any(|name| {
            let is_first_pull =
                matches!(self.memory.containers.get(&name).map(|m| &m.image), Some(Image::Unknown));
            self.memory.busy(&Op::Launch(name.clone()))
                || (is_first_pull && self.memory.busy(&Op::Pull(name)))
        })
    }

    fn pull(&mut self, name: &str) {
        self.act_once(Op::Pull(name.to_owned()), Action::Pull { container: name.to_owned() });
    }

    fn launch(&mut self, name: &str, image: ImageFacts) {
        let observed = self.input.observed;
        let Some(sandbox) = usable_sandbox(self.input.pod, observed) else { return };
        if !self.memory.is_prepared() {
            return;
        }
        let ended_at = self.ended_at(name);
        let now = self.input.now;
        let m = self.memory.container(name);
        let attempt = observed.latest(name).map_or(0, |o| o.attempt + 1).max(m.started);
        if let Some(at) = ended_at {
            m.crash.next(at, now);
        }
        m.ended_at = None;
        m.image = Image::Unknown;
        let action =
            Action::Launch { container: name.to_owned(), attempt, sandbox: sandbox.id.clone(), image };
        self.act(Op::Launch(name.to_owned()), 0, action);
    }

    /// As upstream, shows why the last attempt failed until the next one has a result.
    fn keep_reason(&mut self, name: &str) {
        let Some(m) = self.memory.containers.get(name) else { return };
        if let Some(message) = m.crash_message.clone() {
            self.wait(name, CRASH_LOOP, message);
        } else if let Some(e) = m.error.clone() {
            self.wait(name, e.fault.reason(), e.message);
        }
    }

    /// Keeps the waiting reason of a container that is being launched, which includes its postStart hook. True if it is.
    pub(super) fn keep_reason_during_launch(&mut self, name: &str) -> bool {
        let is_launching = self.memory.busy(&Op::Launch(name.to_owned()));
        if is_launching {
            self.keep_reason(name);
        }
        is_launching
    }

    /// When the previous instance exited.
    fn ended_at(&self, name: &str) -> Option<Timestamp> {
        match self.input.observed.latest(name) {
            Some(o) => o.exited().then(|| o.finished_at.unwrap_or(o.created_at)),
            None => self.memory.containers.get(name)?.ended_at,
        }
    }

    /// True while the container waits for its restart back-off.
    fn crash_back_off(&mut self, c: &Spec) -> bool {
        // A restart for a resize is no crash, and new resources may be what ends a crash loop.
        let all = resources::inherited(self.input.pod.spec().resources(), c.resources());
        let amounts = [all.requests(), all.limits()].map(resources::amounts);
        let longest = self.memory.crash_delay_max;
        let m = self.memory.container(c.name());
        if m.crash_resources != amounts {
            m.crash_resources = amounts;
            m.crash.reset();
        }
        m.crash.cap(longest);
        let Some(failed_at) = self.ended_at(c.name()) else { return false };
        let changed = |o: &Container| hash::is_outdated(o.hash, c);
        if self.input.observed.latest(c.name()).is_some_and(changed) {
            // The spec has changed since the crash, so the back-off does not apply.
            self.memory.container(c.name()).crash.reset();
            return false;
        }
        let m = self.memory.container(c.name());
        let Some(until) = m.crash.until(failed_at, self.input.now) else { return false };
        let delay = isopod_api::duration::format(m.crash.delay().unsigned_abs());
        let is_reported = m.reported_until.replace(until) == Some(until);
        let (name, pod) = (c.name(), spec::describe(self.input.pod));
        if !is_reported {
            let text = format!("Back-off restarting failed container {name} in pod {pod}");
            self.notice(true, "BackOff", text, Some(name));
        }
        let message = format!("back-off {delay} restarting failed container={name} pod={pod}");
        self.memory.container(name).crash_message = Some(message.clone());
        self.wait(name, CRASH_LOOP, message);
        self.wake(until);
        true
    }

    /// Retries an image after its delay. Until then the failure is shown, and a failed pull later as
    /// `ImagePullBackOff`.
    fn wait_for_image(&mut self, c: &Spec, failure: ImageFailure) {
        let ImageFailure { fault, message, at, look_at, retry_at } = failure;
        let (now, name) = (self.input.now, c.name());
        if retry_at <= now {
            // The failure stays shown until there is a result.
            self.wait(name, fault.reason(), message);
            self.pull(name);
            return;
        }
        self.wake(retry_at);
        if fault != ImageFault::Pull {
            self.wait(name, fault.reason(), message);
            return;
        }
        if c.image_pull_policy() != PullPolicy::Always {
            self.look_for_image(name, look_at);
        }
        let shown_until = at.checked_add(SHOW_PULL_ERROR).unwrap_or(retry_at);
        if now < shown_until {
            self.wake(shown_until);
            self.wait(name, fault.reason(), message);
            return;
        }
        let of_volume = self.memory.container(name).failed_volume_image.clone();
        let image = of_volume.as_deref().unwrap_or(c.image());
        let text = format!("Back-off pulling image \"{image}\"");
        if self.memory.container(name).reported_until.replace(retry_at) != Some(retry_at) {
            self.notice(false, "BackOff", text.clone(), Some(name));
            self.notice(true, "Failed", "Error: ImagePullBackOff".into(), Some(name));
        }
        self.wait(name, "ImagePullBackOff", format!("{text}: {}: {message}", fault.reason()));
    }

    fn look_for_image(&mut self, name: &str, look_at: Timestamp) {
        let now = self.input.now;
        if look_at > now {
            self.wake(look_at);
        } else {
            self.act_once(Op::Pull(name.to_owned()), Action::Look { container: name.to_owned() });
            self.memory.container(name).record_image_check(now);
        }
    }
}
