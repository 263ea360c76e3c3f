//! Where a pod is in its life on a node: before or after admission, and how far its termination has come.
//!
//! ```text
//! Queued ──┐           ┌─> Admitted(progress) ─┐ refuse
//!          ├─ decided ─┤                       v
//! Deciding ┘           └─────────────> NotAdmitted(progress)
//! ```

/// How far a pod's termination has come. Each stage includes the earlier ones. Every [plan](crate::plan()) derives it
/// from the runtime's state, so a container that appears late takes a stopped pod back to `Terminating`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// Its containers are to run.
    #[default]
    Active,
    /// It is deleted, terminated by the kubelet or complete: no container starts again.
    Terminating,
    /// None of its containers runs or is being started.
    Stopped,
    /// Its volumes and cgroup are released.
    Released,
    /// It is gone from its source, and nothing is left of it in the runtime.
    Purged,
}

impl Progress {
    /// Whether no container starts again.
    #[must_use]
    pub fn is_over(self) -> bool {
        self >= Self::Terminating
    }

    /// Whether it is over, and none of its containers runs.
    #[must_use]
    pub fn has_stopped(self) -> bool {
        self >= Self::Stopped
    }

    /// Whether its volumes and cgroup are released.
    #[must_use]
    pub fn is_released(self) -> bool {
        self >= Self::Released
    }
}

/// The state of a pod on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifecycle {
    /// It was in the first list from the API server. Younger pods wait for its admission.
    Queued,
    /// Its admission is still to be decided.
    #[default]
    Deciding,
    /// It counts against the node's resources until it has stopped.
    Admitted(Progress),
    /// It was rejected, or had ended or was deleted before it was admitted.
    NotAdmitted(Progress),
}

impl Lifecycle {
    /// How far its termination has come.
    #[must_use]
    pub fn progress(self) -> Progress {
        match self {
            Self::Queued | Self::Deciding => Progress::Active,
            Self::Admitted(progress) | Self::NotAdmitted(progress) => progress,
        }
    }

    /// Whether other pods cannot have its resources.
    #[must_use]
    pub fn holds_resources(self) -> bool {
        matches!(self, Self::Admitted(progress) if !progress.has_stopped())
    }

    /// Counts the pod against the node's resources.
    pub fn admit(&mut self) {
        *self = Self::Admitted(self.progress());
    }

    /// Frees the pod's resources, also if it was admitted.
    pub fn refuse(&mut self) {
        *self = Self::NotAdmitted(self.progress());
    }

    /// Ends admission. A pod that has not been admitted by now is not.
    pub fn end_admission(&mut self) {
        self.advance(self.progress());
    }

    /// Records the progress of a plan, which follows admission.
    pub fn advance(&mut self, progress: Progress) {
        *self = match self {
            Self::Admitted(_) => Self::Admitted(progress),
            _ => Self::NotAdmitted(progress),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::Lifecycle::{self, Admitted, Deciding, NotAdmitted, Queued};
    use super::Progress::{Active, Purged, Released, Stopped, Terminating};

    #[test]
    fn each_transition_leads_to_its_state() {
        let steps: [fn(&mut Lifecycle); 4] =
            [Lifecycle::admit, Lifecycle::refuse, Lifecycle::end_admission, |pod| pod.advance(Stopped)];
        let undecided = [Admitted(Active), NotAdmitted(Active), NotAdmitted(Active), NotAdmitted(Stopped)];
        let (admitted, refused) = (Admitted(Terminating), NotAdmitted(Terminating));
        for (from, expected) in [
            (Queued, undecided),
            (Deciding, undecided),
            (admitted, [admitted, refused, admitted, Admitted(Stopped)]),
            (refused, [admitted, refused, refused, NotAdmitted(Stopped)]),
        ] {
            let reached = steps.map(|step| {
                let mut pod = from;
                step(&mut pod);
                pod
            });
            assert_eq!(reached, expected, "from {from:?}");
        }
    }

    #[test]
    fn pod_holds_resources_from_its_admission_until_it_has_stopped() {
        let decided =
            [Active, Terminating, Stopped, Released, Purged].map(|at| [Admitted(at), NotAdmitted(at)]);
        let all = decided.into_iter().flatten().chain([Queued, Deciding]);
        assert_eq!(
            Vec::from_iter(all.filter(|pod| pod.holds_resources())),
            [Admitted(Active), Admitted(Terminating)]
        );
    }
}
