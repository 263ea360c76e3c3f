//! Upstream's feature gates: their stage and default in each release, and those that isopod's code reads.

use super::{Release, Selection, lines};

const TABLE: &str = include_str!("../../facts/gates.txt");

macro_rules! gates {
    ($($name:ident)*) => {
        /// A feature gate that changes what isopod does, by upstream's name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Gate {
            $(#[doc = concat!("`", stringify!($name), "`.")] $name,)*
        }

        impl Gate {
            /// Every gate, ordered by name.
            pub const ALL: &[(&'static str, Gate)] = &[$((stringify!($name), Gate::$name)),*];
        }
    };
}

gates! {
    CRDObservedGenerationTracking
    CSIServiceAccountTokenSecrets
    ClearingNominatedNodeNameAfterBinding
    ClusterTrustBundle
    ClusterTrustBundleProjection
    ComponentFlagz
    ComponentStatusz
    ConstrainedImpersonation
    ContainerRestartRules
    ContainerStopSignals
    CoordinatedLeaderElection
    CrossNamespaceVolumeDataSource
    DRAConsumableCapacity
    DRADeviceBindingConditions
    DRADeviceTaintRules
    DRADeviceTaints
    DRAExtendedResource
    DRAListTypeAttributes
    DRANodeAllocatableResources
    DRAPartitionableDevices
    DRAResourceClaimGranularStatusAuthorization
    DRAWorkloadResourceClaims
    DeploymentReplicaSetTerminatingReplicas
    EnvFiles
    ExcludeAdmissionWebhookVirtualResources
    ExtendWebSocketsToKubelet
    GangScheduling
    GenericWorkload
    HPAConfigurableTolerance
    HPAGeneration
    HPAScaleToZero
    HostnameOverride
    ImageVolume
    ImageVolumeWithDigest
    InPlacePodLevelResourcesVerticalScaling
    InPlacePodVerticalScalingInitContainers
    KubeletInUserNamespace
    ManifestBasedAdmissionControlConfig
    MaxUnavailableStatefulSet
    MemoryQoS
    MutableCSINodeAllocatableCount
    MutablePodResourcesForSuspendedJobs
    MutableSchedulingDirectivesForSuspendedJobs
    NodeDeclaredFeatures
    NominatedNodeNameForExpectation
    PersistentVolumeClaimUnusedSinceTime
    PodCertificateRequest
    PodLevelResourcesFixDefaulting
    PodTopologyLabelsAdmission
    PodsAPI
    RelaxedServiceNameValidation
    ResourceHealthStatus
    RestartAllContainersOnContainerExits
    SELinuxMount
    ServiceCIDRStatusFieldWiping
    StorageCapacityScoring
    StorageVersionMigrator
    StrictIPCIDRValidation
    TaintTolerationComparisonOperators
    TopologyAwareWorkloadScheduling
    VolumeLimitScaling
    WatchListCompression
    WebhookRoundTripLoadBalancing
    WorkloadAwarePreemption
}

impl Gate {
    /// See [`Selection::with_extra_gates`].
    pub(super) const EXTRAS: [Gate; 4] = [
        Gate::ContainerStopSignals,
        Gate::GenericWorkload,
        Gate::SELinuxMount,
        Gate::TaintTolerationComparisonOperators,
    ];

    /// The gate with this name.
    pub fn named(name: &str) -> Option<Gate> {
        Gate::ALL.binary_search_by(|(known, _)| (*known).cmp(name)).ok().map(|at| Gate::ALL[at].1)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        Gate::ALL[self as usize].0
    }

    /// Whether it is on in this process.
    pub fn is_on(self) -> bool {
        Gates::current().has(self)
    }

    /// Whether isopod has the feature in the form that a release gives it.
    pub fn is_implemented_in(self, release: Release) -> bool {
        match self {
            // The Workload API has other types in each release.
            Gate::DRAWorkloadResourceClaims
            | Gate::GangScheduling
            | Gate::GenericWorkload
            | Gate::TopologyAwareWorkloadScheduling
            | Gate::WorkloadAwarePreemption => release == Release::V1_36,
            // So has its field.
            Gate::DRANodeAllocatableResources => release == Release::V1_36,
            // The controllers use the stable versions of these APIs.
            Gate::ClusterTrustBundle | Gate::DRADeviceTaintRules | Gate::StorageVersionMigrator => {
                release >= Release::V1_37
            }
            _ => true,
        }
    }

    /// Whether a release has the gate without locking it, and isopod its feature.
    pub fn can_be_switched_in(self, release: Release) -> bool {
        self.is_implemented_in(release)
            && GateSpec::find(self.name(), release).is_some_and(|spec| !spec.is_locked)
    }
}

/// Which gates are on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gates(u128);

impl Gates {
    /// No gate is on.
    pub const NONE: Gates = Gates(0);

    /// Those of this process.
    pub fn current() -> Gates {
        Selection::current().gates
    }

    /// The defaults of a release. A gate is off before upstream adds it, and keeps its last default once it is removed.
    pub fn of(release: Release) -> Gates {
        let specs = Release::served().filter(|earlier| *earlier <= release).flat_map(GateSpec::all);
        specs.fold(Gates::NONE, |gates, spec| {
            Gate::named(spec.name).map_or(gates, |gate| gates.with(gate, spec.default))
        })
    }

    /// A copy with one gate enabled or disabled.
    #[must_use]
    pub const fn with(self, gate: Gate, on: bool) -> Gates {
        let bit = 1 << gate as u32;
        Gates(if on { self.0 | bit } else { self.0 & !bit })
    }

    /// Whether a gate is on.
    pub const fn has(self, gate: Gate) -> bool {
        self.0 & (1 << gate as u32) != 0
    }

    pub(super) const fn bits(self) -> u128 {
        self.0
    }

    pub(super) const fn from_bits(bits: u128) -> Gates {
        Gates(bits)
    }
}

/// How mature a feature is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are upstream's")]
pub enum Stage {
    Alpha,
    Beta,
    GeneralAvailability,
    Deprecated,
}

/// One of upstream's gates in one release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateSpec {
    /// Upstream's name.
    pub name: &'static str,
    /// Its stage.
    pub stage: Stage,
    /// Whether it is on by default.
    pub default: bool,
    /// Whether the default cannot be changed.
    pub is_locked: bool,
}

impl GateSpec {
    /// All gates of a release.
    pub fn all(release: Release) -> impl Iterator<Item = GateSpec> {
        lines(TABLE, release).filter(|line| !line.starts_with('#')).map(|line| {
            let mut words = line.split(' ');
            let mut next = || words.next().unwrap_or_default();
            let name = next();
            let stage = match next() {
                "Alpha" => Stage::Alpha,
                "Beta" => Stage::Beta,
                "GA" => Stage::GeneralAvailability,
                _ => Stage::Deprecated,
            };
            GateSpec { name, stage, default: next() == "on", is_locked: next() == "locked" }
        })
    }

    /// A gate by its name, if the release has it.
    pub fn find(name: &str, release: Release) -> Option<GateSpec> {
        GateSpec::all(release).find(|spec| spec.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_gates_are_upstreams_and_round_trip_by_name() {
        for (name, gate) in Gate::ALL {
            assert_eq!((Gate::named(name), gate.name()), (Some(*gate), *name));
            let on = Gates::NONE.with(*gate, true);
            assert!(on.has(*gate) && on.with(*gate, false) == Gates::NONE);
            assert!(Release::served().any(|release| GateSpec::find(name, release).is_some()), "{name}");
        }
        assert!(Gate::ALL.len() < 128);
        assert_eq!(Gate::named("AllAlpha"), None);
    }

    #[test]
    fn gates_have_the_default_of_the_release() {
        for (gate, want) in [
            (Gate::ImageVolume, [false, true, true, true]),
            (Gate::ServiceCIDRStatusFieldWiping, [false, false, true, true]),
            (Gate::PodCertificateRequest, [false, false, false, true]),
            (Gate::GangScheduling, [false; 4]),
        ] {
            assert_eq!(
                Release::served().map(|release| Gates::of(release).has(gate)).collect::<Vec<_>>(),
                want
            );
        }
        let can_be_switched = Release::served().map(|release| Gate::ImageVolume.can_be_switched_in(release));
        assert_eq!(can_be_switched.collect::<Vec<_>>(), [true, true, false, false]);
    }
}
