//! The release and the feature gates of this process.
//!
//! A process selects them once, before it starts its components, and restarts to change them. They are process-wide
//! because the [facts](crate::facts) are: a process parses the lines of one release, however many the tables have.

use super::{Gate, Gates, Release, ReleaseError, SERVED};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// How many releases upstream's components can look back.
const LOOK_BACK_MAX: u8 = 3;

/// The releases of the selection, a byte each, and whether it has extras; 0 until one is applied.
static RELEASES: AtomicU32 = AtomicU32::new(0);
static GATES: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];
static DEFAULT: LazyLock<Selection> = LazyLock::new(|| Selection::of(Release::DEFAULT).with_extra_gates());

/// What a process serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The release whose types, ungated behaviour and version the process has.
    pub binary: Release,
    /// The release whose resources and gates it has: upstream's `--emulated-version`.
    pub emulated: Release,
    /// The oldest release that must be able to use what it stores: upstream's `--min-compatibility-version`.
    pub min_compatibility: Release,
    /// The gates that are on.
    pub gates: Gates,
    /// Whether it has [isopod's extra gates](Selection::with_extra_gates), and warns when it drops a gated field.
    pub has_extras: bool,
}

/// Why versions cannot be combined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    /// The emulated release is not served.
    #[error("--emulated-version: {0}")]
    NotServed(ReleaseError),
    /// The emulated release is newer than that of the binary.
    #[error("--emulated-version: emulation version {0} is not between [{oldest}, {1}]", oldest = Release::OLDEST)]
    Emulated(Release, Release),
    /// The minimum is outside its range.
    #[error("--min-compatibility-version: minCompatibilityVersion version {0} is not between [{1}, {2}]")]
    MinCompatibility(Release, Release, Release),
}

impl Selection {
    /// A release as upstream ships it.
    pub fn of(release: Release) -> Selection {
        let (min_compatibility, gates) = (release.previous(), Gates::of(release));
        Selection { binary: release, emulated: release, min_compatibility, gates, has_extras: false }
    }

    /// A binary of one release under upstream's `--emulated-version` and `--min-compatibility-version`.
    pub fn emulating(
        binary: Release,
        emulated: Release,
        min_compatibility: Option<Release>,
    ) -> Result<Selection, SelectionError> {
        emulated.check_served().map_err(SelectionError::NotServed)?;
        if emulated > binary {
            return Err(SelectionError::Emulated(emulated, binary));
        }
        let floor = Release(binary.0 - LOOK_BACK_MAX);
        let min_compatibility = min_compatibility.unwrap_or(emulated.previous().max(floor));
        if !(floor..=emulated).contains(&min_compatibility) {
            return Err(SelectionError::MinCompatibility(min_compatibility, floor, emulated));
        }
        Ok(Selection { binary, emulated, min_compatibility, gates: Gates::of(emulated), has_extras: false })
    }

    /// Adds the gates that isopod enables unless a release is asked for by name, because it implements their features.
    #[must_use]
    pub fn with_extra_gates(self) -> Selection {
        let extras = Gate::EXTRAS.iter().filter(|gate| gate.can_be_switched_in(self.emulated));
        extras
            .fold(Selection { has_extras: true, ..self }, |selection, gate| selection.with_gate(*gate, true))
    }

    /// A copy with one gate enabled or disabled.
    #[must_use]
    pub fn with_gate(self, gate: Gate, on: bool) -> Selection {
        Selection { gates: self.gates.with(gate, on), ..self }
    }

    /// Makes it that of this process. A test that calls this needs a process of its own.
    pub fn apply(self) {
        let bits = self.gates.bits();
        GATES[0].store(bits as u64, Ordering::Relaxed);
        GATES[1].store((bits >> 64) as u64, Ordering::Relaxed);
        let releases = [self.binary.0, self.emulated.0, self.min_compatibility.0, self.has_extras.into()];
        RELEASES.store(u32::from_le_bytes(releases), Ordering::Release);
    }

    /// That of this process; until one is applied, the default release with isopod's extra gates.
    pub fn current() -> Selection {
        let [releases @ .., extras] = RELEASES.load(Ordering::Acquire).to_le_bytes();
        let [binary, emulated, min_compatibility] = releases.map(Release);
        if binary.0 == 0 {
            return *DEFAULT;
        }
        let [low, high] = [0, 1].map(|half| u128::from(GATES[half].load(Ordering::Relaxed)));
        Selection {
            binary,
            emulated,
            min_compatibility,
            gates: Gates::from_bits(high << 64 | low),
            has_extras: extras != 0,
        }
    }

    /// The release whose storage versions the oldest compatible release can read.
    pub(crate) fn storage(&self) -> Release {
        self.min_compatibility.next().clamp(Release::OLDEST, self.emulated)
    }

    /// The number of values of [`Selection::table_index`].
    pub(crate) const TABLES: usize = SERVED.len().pow(3);

    /// A number that is equal for selections with the same facts.
    pub(crate) fn table_index(&self) -> usize {
        [self.binary, self.emulated, self.storage()]
            .iter()
            .fold(0, |at, release| at * SERVED.len() + release.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emulation_has_upstreams_defaults_and_limits() {
        let (v33, v34, v36, v37) = (Release(33), Release::V1_34, Release::V1_36, Release::V1_37);
        let oldest =
            |binary, emulated, min| Selection::emulating(binary, emulated, min).map(|s| s.min_compatibility);
        assert_eq!(oldest(v36, v34, None), Ok(v33));
        assert_eq!(oldest(v37, v34, None), Ok(v34));
        assert_eq!(oldest(v36, v36, Some(v36)), Ok(v36));
        assert_eq!(oldest(v34, v36, None), Err(SelectionError::Emulated(v36, v34)));
        assert_eq!(oldest(v36, v34, Some(v36)), Err(SelectionError::MinCompatibility(v36, v33, v34)));
        assert_eq!(oldest(v37, v36, Some(v33)), Err(SelectionError::MinCompatibility(v33, v34, v36)));
        assert!(matches!(oldest(v36, v33, None), Err(SelectionError::NotServed(_))));
    }

    #[test]
    fn an_applied_selection_decides_gates_and_facts() {
        isopod_testkit::own_process!();
        assert!(Gate::GenericWorkload.is_on() && Gate::EnvFiles.is_on());
        for release in Release::served() {
            Selection::of(release).apply();
            assert_eq!(Selection::current(), Selection::of(release));
            assert_eq!(Gate::EnvFiles.is_on(), release != Release::V1_34);
            let bundles =
                crate::facts::builtin().resource("certificates.k8s.io", "v1", "clustertrustbundles");
            assert_eq!(bundles.is_some(), release == Release::V1_37);
        }
    }
}
