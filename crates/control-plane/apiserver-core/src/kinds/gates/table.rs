//! The fields that belong to feature gates, in all releases.
//!
//! Paths are as in `kubectl explain`, and `*` matches every key of a map. The fields of one entry count as one feature:
//! if the stored object has any of them, all are kept. A gate has several entries where upstream keeps its fields singly.

use isopod_api::release::changes::kinds as changes;
use isopod_api::release::{Gate, Gates};

/// What enables a feature.
#[derive(Clone, Copy)]
pub(super) enum Switch {
    Gate(Gate),
    /// Nothing: isopod lacks the feature of the gate with this name.
    Unimplemented(&'static str),
}

/// The fields of one kind that belong to one feature.
#[derive(Clone, Copy)]
pub(super) struct Feature {
    pub(super) switch: Switch,
    pub(super) fields: &'static [&'static str],
    /// Whether the selected release drops the fields at all.
    pub(super) applies: fn() -> bool,
    /// Whether dropping a field gives a warning, which it never does in a status.
    pub(super) warns: bool,
    /// The part of a field that belongs to the feature; empty if any value does.
    pub(super) holds: &'static str,
    /// A field's default as JSON, for which no warning is given.
    pub(super) default: &'static str,
    /// Whether an object that held only the field is removed too.
    pub(super) drops_empty_parent: bool,
}

impl Feature {
    pub(super) fn is_disabled(&self, gates: Gates) -> bool {
        !matches!(self.switch, Switch::Gate(gate) if gates.has(gate)) && (self.applies)()
    }

    /// The name of the gate, and why its fields are dropped.
    pub(super) fn reason(&self) -> String {
        match self.switch {
            Switch::Gate(gate) => format!("{} is off", gate.name()),
            Switch::Unimplemented(name) => format!("{name} is not implemented"),
        }
    }
}

/// Fields that are dropped silently, as in upstream.
const fn silent(gate: Gate, fields: &'static [&'static str]) -> Feature {
    Feature {
        switch: Switch::Gate(gate),
        fields,
        applies: || true,
        warns: false,
        holds: "",
        default: "",
        drops_empty_parent: false,
    }
}

/// Fields that are dropped with a warning.
const fn warned(gate: Gate, fields: &'static [&'static str]) -> Feature {
    Feature { warns: true, ..silent(gate, fields) }
}

/// Fields of an alpha feature of v1.37 that isopod lacks. Earlier releases do not search objects for them.
const fn unimplemented(gate: &'static str, fields: &'static [&'static str]) -> Feature {
    Feature {
        switch: Switch::Unimplemented(gate),
        fields,
        applies: || changes::ALPHA_FIELDS_OF_V1_37.is_on(),
        warns: true,
        holds: "",
        default: "",
        drops_empty_parent: false,
    }
}

/// Fields of regular, init and ephemeral containers.
macro_rules! of_containers {
    ($($field:literal),*) => {
        &[$(concat!("containers.", $field), concat!("initContainers.", $field), concat!("ephemeralContainers.", $field)),*]
    };
}

/// A field of the statuses of all types of container.
macro_rules! of_container_statuses {
    ($field:literal) => {
        &[
            concat!("status.containerStatuses.", $field),
            concat!("status.initContainerStatuses.", $field),
            concat!("status.ephemeralContainerStatuses.", $field),
        ]
    };
}

/// A field of the exact requests and of the alternatives in the spec of a claim, and further fields.
macro_rules! of_requests {
    ($spec:literal, $field:literal $(, $other:literal)*) => {
        &[
            concat!($spec, ".devices.requests.exactly.", $field),
            concat!($spec, ".devices.requests.firstAvailable.", $field),
            $($other,)*
        ]
    };
}

/// Fields of pod specs, in pods and in templates. Those that need more than a path are in `pods.rs`.
pub(super) const POD_SPECS: &[Feature] = &[
    Feature {
        drops_empty_parent: true,
        ..warned(
            Gate::ContainerStopSignals,
            &["containers.lifecycle.stopSignal", "initContainers.lifecycle.stopSignal"],
        )
    },
    warned(Gate::GenericWorkload, &["schedulingGroup"]),
    silent(Gate::GenericWorkload, &["workloadRef"]),
    warned(Gate::ClusterTrustBundleProjection, &["volumes.projected.sources.clusterTrustBundle"]),
    warned(Gate::PodCertificateRequest, &["volumes.projected.sources.podCertificate"]),
    silent(Gate::HostnameOverride, &["hostnameOverride"]),
    silent(Gate::EnvFiles, of_containers!("env.valueFrom.fileKeyRef")),
    unimplemented(
        "AtomicWriteVolumeUserFields",
        &[
            "volumes.configMap.defaultUser",
            "volumes.configMap.items.user",
            "volumes.downwardAPI.defaultUser",
            "volumes.downwardAPI.items.user",
            "volumes.secret.defaultUser",
            "volumes.secret.items.user",
            "volumes.projected.defaultUser",
            "volumes.projected.sources.clusterTrustBundle.user",
            "volumes.projected.sources.configMap.items.user",
            "volumes.projected.sources.downwardAPI.items.user",
            "volumes.projected.sources.podCertificate.user",
            "volumes.projected.sources.secret.items.user",
            "volumes.projected.sources.serviceAccountToken.user",
        ],
    ),
    unimplemented("EmptyDirVolumeMode", &["volumes.emptyDir.mode"]),
    unimplemented("EvictionRequestAPI", &["evictionResponders"]),
    unimplemented(
        "GRPCContainerProbeTLS",
        of_containers!("livenessProbe.grpc.mode", "readinessProbe.grpc.mode", "startupProbe.grpc.mode"),
    ),
    unimplemented(
        "H2CContainerProbe",
        of_containers!(
            "livenessProbe.httpGet.protocol",
            "readinessProbe.httpGet.protocol",
            "startupProbe.httpGet.protocol",
            "lifecycle.postStart.httpGet.protocol",
            "lifecycle.preStop.httpGet.protocol"
        ),
    ),
    unimplemented("VolumeBindMountOptions", of_containers!("volumeMounts.bindMountOptions")),
];

/// Group, kind and features.
pub(super) const KINDS: &[(&str, &str, &[Feature])] = &[
    ("", "Node", NODE),
    ("", "PersistentVolumeClaim", VOLUME_CLAIM),
    ("", "Pod", POD),
    (
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        &[silent(
            Gate::CRDObservedGenerationTracking,
            &["status.observedGeneration", "status.conditions.observedGeneration"],
        )],
    ),
    ("apps", "Deployment", TERMINATING_REPLICAS),
    ("apps", "ReplicaSet", TERMINATING_REPLICAS),
    (
        "apps",
        "StatefulSet",
        &[Feature {
            default: "1",
            ..warned(Gate::MaxUnavailableStatefulSet, &["spec.updateStrategy.rollingUpdate.maxUnavailable"])
        }],
    ),
    (
        "autoscaling",
        "HorizontalPodAutoscaler",
        &[silent(
            Gate::HPAConfigurableTolerance,
            &["spec.behavior.scaleUp.tolerance", "spec.behavior.scaleDown.tolerance"],
        )],
    ),
    ("batch", "CronJob", &[unimplemented("WorkloadWithJob", &["spec.jobTemplate.spec.scheduling"])]),
    ("batch", "Job", &[unimplemented("WorkloadWithJob", &["spec.scheduling"])]),
    (
        "coordination.k8s.io",
        "Lease",
        &[
            warned(Gate::CoordinatedLeaderElection, &["spec.preferredHolder"]),
            warned(Gate::CoordinatedLeaderElection, &["spec.strategy"]),
        ],
    ),
    ("resource.k8s.io", "DeviceClass", &[silent(Gate::DRAExtendedResource, &["spec.extendedResourceName"])]),
    ("resource.k8s.io", "ResourceClaim", CLAIM),
    ("resource.k8s.io", "ResourceClaimTemplate", CLAIM_TEMPLATE),
    ("resource.k8s.io", "ResourceSlice", SLICE),
    ("scheduling.k8s.io", "PodGroup", POD_GROUP),
    ("scheduling.k8s.io", "Workload", WORKLOAD),
    ("storage.k8s.io", "CSIDriver", CSI_DRIVER),
    ("storage.k8s.io", "CSINode", &[unimplemented("CSIVolumeHealth", &["status.storageHealth"])]),
    (
        "storage.k8s.io",
        "VolumeAttachment",
        &[
            silent(Gate::MutableCSINodeAllocatableCount, &["status.attachError.errorCode"]),
            silent(Gate::MutableCSINodeAllocatableCount, &["status.detachError.errorCode"]),
        ],
    ),
];

const NODE: &[Feature] = &[
    silent(Gate::NodeDeclaredFeatures, &["status.declaredFeatures"]),
    silent(Gate::KubeletInUserNamespace, &["status.nodeInfo.runningInUserNamespace"]),
    unimplemented("InPlacePodVerticalScalingSchedulerPreemption", &["spec.podPreemptionPolicy"]),
];

const VOLUME_CLAIM: &[Feature] = &[
    Feature { holds: "namespace", ..warned(Gate::CrossNamespaceVolumeDataSource, &["spec.dataSourceRef"]) },
    unimplemented("CSIVolumeHealth", &["status.healthStatus"]),
];

const POD: &[Feature] = &[
    silent(Gate::DRAExtendedResource, &["status.extendedResourceClaimStatus"]),
    silent(Gate::DRANodeAllocatableResources, &["status.nodeAllocatableResourceClaimStatuses"]),
    silent(Gate::ImageVolumeWithDigest, of_container_statuses!("volumeMounts.volumeStatus")),
    silent(Gate::InPlacePodLevelResourcesVerticalScaling, &["status.resources", "status.allocatedResources"]),
    silent(Gate::ResourceHealthStatus, of_container_statuses!("allocatedResourcesStatus")),
    unimplemented("CSIVolumeHealth", &["status.volumeHealth"]),
];

const TERMINATING_REPLICAS: &[Feature] =
    &[silent(Gate::DeploymentReplicaSetTerminatingReplicas, &["status.terminatingReplicas"])];

const CLAIM: &[Feature] = &[
    Feature {
        applies: || changes::GATED_CLAIM_TOLERATIONS.is_on(),
        ..silent(Gate::DRADeviceTaints, of_requests!("spec", "tolerations"))
    },
    silent(
        Gate::DRAConsumableCapacity,
        of_requests!(
            "spec",
            "capacity",
            "spec.devices.constraints.distinctAttribute",
            "status.allocation.devices.results.shareID",
            "status.allocation.devices.results.consumedCapacity",
            "status.devices.shareID"
        ),
    ),
    silent(
        Gate::DRADeviceBindingConditions,
        &[
            "status.allocation.devices.results.bindingConditions",
            "status.allocation.devices.results.bindingFailureConditions",
        ],
    ),
    Feature {
        applies: || !changes::UNGATED_ALLOCATION_TIMESTAMP.is_on(),
        ..silent(Gate::DRADeviceBindingConditions, &["status.allocation.allocationTimestamp"])
    },
    unimplemented("DRADerivedAttributes", of_requests!("spec", "derivedAttributes")),
    unimplemented("DRAOptionalNodeOperations", &["status.allocation.devices.results.skipNodeOperations"]),
];

const CLAIM_TEMPLATE: &[Feature] = &[
    Feature {
        applies: || changes::GATED_CLAIM_TOLERATIONS.is_on(),
        ..silent(Gate::DRADeviceTaints, of_requests!("spec.spec", "tolerations"))
    },
    silent(
        Gate::DRAConsumableCapacity,
        of_requests!("spec.spec", "capacity", "spec.spec.devices.constraints.distinctAttribute"),
    ),
    unimplemented("DRADerivedAttributes", of_requests!("spec.spec", "derivedAttributes")),
];

const SLICE: &[Feature] = &[
    warned(Gate::DRANodeAllocatableResources, &["spec.devices.nodeAllocatableResourceMappings"]),
    warned(
        Gate::DRAListTypeAttributes,
        &[
            "spec.devices.attributes.*.bools",
            "spec.devices.attributes.*.ints",
            "spec.devices.attributes.*.strings",
            "spec.devices.attributes.*.versions",
        ],
    ),
    unimplemented("DRADeviceCompatibilityGroups", &["spec.devices.consumesCounters.compatibilityGroups"]),
    unimplemented("DRANodeAllocatableResources", &["spec.devices.nodeAllocatableResources"]),
    unimplemented("DRAOptionalNodeOperations", &["spec.skipNodeOperations"]),
    unimplemented("DRAPartitionableDevicesType", &["spec.partitionTypeAttribute"]),
    silent(Gate::DRADeviceTaints, &["spec.devices.taints"]),
    silent(
        Gate::DRAPartitionableDevices,
        &[
            "spec.sharedCounters",
            "spec.perDeviceNodeSelection",
            "spec.devices.consumesCounters",
            "spec.devices.nodeName",
            "spec.devices.nodeSelector",
            "spec.devices.allNodes",
        ],
    ),
    silent(
        Gate::DRADeviceBindingConditions,
        &[
            "spec.devices.bindingConditions",
            "spec.devices.bindingFailureConditions",
            "spec.devices.bindsToNode",
        ],
    ),
    silent(
        Gate::DRAConsumableCapacity,
        &["spec.devices.allowMultipleAllocations", "spec.devices.capacity.*.requestPolicy"],
    ),
];

/// These give no warning, since they may be defaults that the client did not send.
const POD_GROUP: &[Feature] = &[
    silent(Gate::WorkloadAwarePreemption, &["spec.disruptionMode"]),
    silent(Gate::WorkloadAwarePreemption, &["spec.priority"]),
    silent(Gate::WorkloadAwarePreemption, &["spec.priorityClassName"]),
    silent(Gate::DRAWorkloadResourceClaims, &["spec.resourceClaims"]),
    silent(Gate::TopologyAwareWorkloadScheduling, &["spec.schedulingConstraints"]),
];

const WORKLOAD: &[Feature] = &[
    silent(Gate::WorkloadAwarePreemption, &["spec.podGroupTemplates.disruptionMode"]),
    silent(Gate::WorkloadAwarePreemption, &["spec.podGroupTemplates.priority"]),
    silent(Gate::WorkloadAwarePreemption, &["spec.podGroupTemplates.priorityClassName"]),
    silent(Gate::DRAWorkloadResourceClaims, &["spec.podGroupTemplates.resourceClaims"]),
    silent(Gate::TopologyAwareWorkloadScheduling, &["spec.podGroupTemplates.schedulingConstraints"]),
];

const CSI_DRIVER: &[Feature] = &[
    silent(Gate::CSIServiceAccountTokenSecrets, &["spec.serviceAccountTokenInSecrets"]),
    silent(Gate::MutableCSINodeAllocatableCount, &["spec.nodeAllocatableUpdatePeriodSeconds"]),
    warned(Gate::VolumeLimitScaling, &["spec.preventPodSchedulingIfMissing"]),
];
