//! What the probes have shown about one neighbour, when to send the next, and the route that follows. Pure.
//!
//! A direct route that is installed is left only for a tunnel that has been seen to work. Silence alone proves nothing:
//! the neighbour may be down, or run a release that has no tunnel to nodes on its link.

use super::segment::Path;
use std::time::Duration;
use tokio::time::Instant;

/// Milliseconds to wait for a reply after each request of a burst. A path fails if a whole burst is unanswered.
const BURST_MS: [u64; 7] = [10, 20, 40, 80, 150, 300, 400];
/// How often both paths are probed while one of them works.
pub(super) const PERIOD: Duration = Duration::from_secs(30);
/// The same while neither works.
pub(super) const CUT_PERIOD: Duration = Duration::from_secs(3);
/// A neighbour's requests cause at most one of this node's in this time.
const PROMPT_PAUSE: Duration = Duration::from_millis(20);

/// How the pods of a neighbour are routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Not at all, until the first burst has ended.
    Pending,
    Direct,
    /// Still directly, while the tunnel is set up and probed.
    Leaving,
    Tunnel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Unknown,
    Passes,
    Fails,
}

/// The probing of one path.
#[derive(Debug, Clone, Copy)]
struct Trial {
    verdict: Verdict,
    /// Requests since the last reply.
    unanswered: usize,
    due: Instant,
    prompted: Option<Instant>,
}

impl Trial {
    fn new(now: Instant) -> Self {
        Self { verdict: Verdict::Unknown, unanswered: 0, due: now, prompted: None }
    }

    fn has_failed_a_burst(self) -> bool {
        self.unanswered > BURST_MS.len()
    }
}

/// Aligns the periodic probes of all neighbours, so that they share one wake-up.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    pub(super) epoch: Instant,
    pub(super) now: Instant,
}

impl Clock {
    fn next_multiple(self, period: Duration) -> Instant {
        let periods = self.now.saturating_duration_since(self.epoch).as_secs() / period.as_secs();
        self.epoch + Duration::from_secs((periods + 1) * period.as_secs())
    }
}

/// What is known about the paths to one neighbour.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    /// The path of the route in the kernel.
    pub(super) installed: Option<Path>,
    /// Whether either node has `--force-overlay`.
    pub(super) is_forced: bool,
    direct: Trial,
    /// `None` unless VXLAN is set up for the neighbour.
    tunnel: Option<Trial>,
}

impl Evidence {
    pub(super) fn new(now: Instant) -> Self {
        Self { installed: None, is_forced: false, direct: Trial::new(now), tunnel: None }
    }

    pub(super) fn choice(&self) -> Choice {
        let tunnel = self.tunnel.map_or(Verdict::Unknown, |trial| trial.verdict);
        let is_direct = self.installed == Some(Path::Direct);
        if self.is_forced {
            return if is_direct && tunnel == Verdict::Unknown { Choice::Leaving } else { Choice::Tunnel };
        }
        match (self.direct.verdict, self.installed) {
            (Verdict::Passes, _) | (Verdict::Unknown, Some(Path::Direct)) => Choice::Direct,
            (Verdict::Unknown, None) => Choice::Pending,
            _ if is_direct && !(tunnel == Verdict::Passes && self.direct.has_failed_a_burst()) => {
                Choice::Leaving
            }
            _ => Choice::Tunnel,
        }
    }

    /// Starts or ends the probing of the tunnel.
    pub(super) fn set_tunnel(&mut self, is_set_up: bool, now: Instant) {
        self.tunnel = is_set_up.then(|| self.tunnel.unwrap_or(Trial::new(now)));
    }

    fn trial(&mut self, path: Path) -> Option<&mut Trial> {
        match path {
            Path::Direct => (!self.is_forced).then_some(&mut self.direct),
            Path::Tunnel => self.tunnel.as_mut(),
        }
    }

    /// When the next request is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let direct = (!self.is_forced).then_some(self.direct);
        direct.into_iter().chain(self.tunnel).map(|trial| trial.due).min()
    }

    /// Whether to send a request on this path now. It is then counted as sent.
    pub(super) fn take_turn(&mut self, path: Path, clock: Clock) -> bool {
        let is_cut = self.direct.verdict != Verdict::Passes
            && self.tunnel.is_some_and(|tunnel| tunnel.verdict != Verdict::Passes);
        let Some(trial) = self.trial(path).filter(|trial| trial.due <= clock.now) else { return false };
        trial.due = match BURST_MS.get(trial.unanswered) {
            Some(pause) => clock.now + Duration::from_millis(*pause),
            None => {
                let is_new = std::mem::replace(&mut trial.verdict, Verdict::Fails) != Verdict::Fails;
                clock.next_multiple(if is_cut || is_new { CUT_PERIOD } else { PERIOD })
            }
        };
        trial.unanswered = trial.unanswered.saturating_add(1);
        true
    }

    /// Records a reply.
    pub(super) fn answered(&mut self, path: Path, clock: Clock) {
        let Some(trial) = self.trial(path) else { return };
        let is_new = trial.verdict != Verdict::Passes;
        (trial.verdict, trial.unanswered, trial.due) = (Verdict::Passes, 0, clock.next_multiple(PERIOD));
        // After a partition both paths return together, and the tunnel must not win by being probed first.
        if path == Path::Tunnel && is_new && self.direct.verdict == Verdict::Fails {
            (self.direct.unanswered, self.direct.due) = (0, clock.now);
        }
    }

    /// Records a request of the neighbour. It is about to use that path, so both nodes should switch together.
    pub(super) fn prompted(&mut self, path: Path, now: Instant) {
        let Some(trial) = self.trial(path).filter(|trial| trial.verdict != Verdict::Passes) else { return };
        if trial.prompted.is_none_or(|last| last + PROMPT_PAUSE <= now) {
            (trial.due, trial.prompted) = (now, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Choice::{Direct, Leaving, Pending, Tunnel};

    /// Runs the probes of one neighbour, and installs routes as the route syncer does.
    struct Simulation {
        evidence: Evidence,
        clock: Clock,
        requests: usize,
    }

    impl Simulation {
        fn new(installed: Option<Path>, is_forced: bool) -> Self {
            let now = Instant::now();
            let evidence = Evidence { installed, is_forced, ..Evidence::new(now) };
            Self { evidence, clock: Clock { epoch: now, now }, requests: 0 }
        }

        /// The successive choices during two minutes in which these paths work.
        fn run(&mut self, working: &[Path]) -> Vec<Choice> {
            let (end, mut choices) = (self.clock.now + Duration::from_secs(120), Vec::new());
            while self.clock.now < end {
                let choice = self.evidence.choice();
                choices.push(choice);
                self.evidence.set_tunnel(matches!(choice, Leaving | Tunnel), self.clock.now);
                self.evidence.installed = match choice {
                    Pending => None,
                    Direct | Leaving => Some(Path::Direct),
                    Tunnel => Some(Path::Tunnel),
                };
                self.clock.now = self.evidence.due().unwrap().max(self.clock.now);
                for path in [Path::Tunnel, Path::Direct] {
                    if self.evidence.take_turn(path, self.clock) {
                        self.requests += 1;
                        if working.contains(&path) {
                            self.evidence.answered(path, self.clock);
                        }
                        break;
                    }
                }
            }
            choices.dedup();
            choices
        }
    }

    #[test]
    fn a_direct_route_needs_a_reply_and_is_left_only_for_a_working_tunnel() {
        let (direct, tunnel) = (Some(Path::Direct), Some(Path::Tunnel));
        for (about, installed, working, wanted) in [
            ("a plain link", None, &Path::ALL[..], &[Pending, Direct][..]),
            ("a cloud network", None, &[Path::Tunnel], &[Pending, Tunnel]),
            ("a neighbour that is down", None, &[], &[Pending, Tunnel]),
            ("a restart on a plain link", direct, &Path::ALL, &[Direct]),
            ("a restart in a cloud network", tunnel, &[Path::Tunnel], &[Tunnel]),
            ("an upgrade in a cloud network", direct, &[Path::Tunnel], &[Direct, Leaving, Tunnel]),
            ("a neighbour that ignores probes", direct, &[], &[Direct, Leaving]),
            ("a filter that is removed", tunnel, &Path::ALL, &[Tunnel, Direct]),
        ] {
            assert_eq!(Simulation::new(installed, false).run(working), wanted, "{about}");
        }
    }

    #[test]
    fn a_partition_of_a_plain_link_does_not_cause_a_switch_to_the_tunnel() {
        let mut simulation = Simulation::new(None, false);
        simulation.run(&Path::ALL);
        assert_eq!(simulation.run(&[]), [Direct, Leaving]);
        assert_eq!(simulation.run(&Path::ALL), [Leaving, Direct]);
    }

    #[test]
    fn a_forced_tunnel_replaces_a_direct_route_whether_or_not_it_works() {
        for working in [&Path::ALL[..], &[Path::Direct]] {
            assert_eq!(Simulation::new(Some(Path::Direct), true).run(working), [Leaving, Tunnel]);
            assert_eq!(Simulation::new(None, true).run(working), [Tunnel]);
        }
    }

    #[test]
    fn a_settled_neighbour_gets_one_request_per_path_and_period() {
        for (working, requests) in [(Path::Direct, 4), (Path::Tunnel, 8)] {
            let mut simulation = Simulation::new(None, false);
            simulation.run(&[working]);
            simulation.run(&[working]);
            simulation.requests = 0;
            simulation.run(&[working]);
            assert_eq!(simulation.requests, requests, "{working:?}");
        }
    }

    #[test]
    fn a_neighbours_request_brings_the_next_probe_of_a_failed_path_forward() {
        let mut simulation = Simulation::new(None, false);
        simulation.run(&[Path::Tunnel]);
        let Simulation { mut evidence, clock, .. } = simulation;
        evidence.take_turn(Path::Direct, clock);
        assert!(!evidence.take_turn(Path::Direct, clock));
        for is_sent in [true, false] {
            evidence.prompted(Path::Direct, clock.now);
            assert_eq!(evidence.take_turn(Path::Direct, clock), is_sent);
        }
    }
}
