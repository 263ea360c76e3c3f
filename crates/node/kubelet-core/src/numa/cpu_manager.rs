//! The CPU manager's static policy (`cpuManagerPolicy: static`).
//!
//! Containers of Guaranteed pods with integer CPU requests get exclusive CPUs; all others use the shared pool. Reserved
//! CPUs are never assigned exclusively, and `strict-cpu-reservation` removes them from the shared pool too.

use std::collections::BTreeMap;

use isopod_api::view::core::{Container, Pod};
use isopod_rules::qos::QosClass;
use isopod_rules::resources::has_pod_level;

use super::assign::{NotEnoughCpus, PackingStrategy, packed};
use super::distribute::{CpuRequest, distributed};
use super::hints::{Hint, Hints, Mask, of_amounts};
use super::topology::{Level, Topology};
use crate::cpuset::CpuSet;
use crate::resources;

/// `cpuManagerPolicyOptions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `full-pcpus-only`: containers do not share physical cores.
    pub full_cores_only: bool,
    /// `distribute-cpus-across-numa`
    pub distribute_nodes: bool,
    /// `align-by-socket`
    pub align_by_socket: bool,
    /// `distribute-cpus-across-cores`
    pub distribute_cores: bool,
    /// `strict-cpu-reservation`
    pub strict_reservation: bool,
    /// `prefer-align-cpus-by-uncorecache`
    pub prefer_cache: bool,
}

/// Why `cpuManagerPolicyOptions` are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// No option has this name.
    #[error("unknown CPU Manager Policy option: {0:?}")]
    Unknown(String),
    /// A value is not a boolean.
    #[error("bad value for option {name:?}: {value:?}")]
    InvalidValue {
        /// The option.
        name: String,
        /// Its value.
        value: String,
    },
    /// These two options are mutually exclusive.
    #[error("static policy options {0} and {1} can not be used at the same time")]
    Conflict(&'static str, &'static str),
}

impl Options {
    fn switches(&mut self) -> [(&'static str, &mut bool); 6] {
        [
            ("full-pcpus-only", &mut self.full_cores_only),
            ("distribute-cpus-across-numa", &mut self.distribute_nodes),
            ("align-by-socket", &mut self.align_by_socket),
            ("distribute-cpus-across-cores", &mut self.distribute_cores),
            ("strict-cpu-reservation", &mut self.strict_reservation),
            ("prefer-align-cpus-by-uncorecache", &mut self.prefer_cache),
        ]
    }

    /// The names of the options that are enabled.
    #[must_use]
    pub fn enabled(mut self) -> Vec<&'static str> {
        self.switches().into_iter().filter(|(_, is_on)| **is_on).map(|(name, _)| name).collect()
    }

    /// Parses option pairs such as `full-pcpus-only` and `true`.
    ///
    /// # Errors
    /// A name is unknown, a value is not a boolean, or options are mutually exclusive.
    pub fn parse<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Self, OptionsError> {
        let mut out = Self::default();
        for (name, text) in pairs {
            let found = out.switches().into_iter().find(|(own, _)| *own == name);
            let (_, place) = found.ok_or_else(|| OptionsError::Unknown(name.to_owned()))?;
            *place = isopod_api::boolean::parse_bool(text).ok_or_else(|| OptionsError::InvalidValue {
                name: name.to_owned(),
                value: text.to_owned(),
            })?;
        }
        let exclude = [
            (out.full_cores_only && out.distribute_cores, "full-pcpus-only", "distribute-cpus-across-cores"),
            (
                out.prefer_cache && out.distribute_nodes,
                "prefer-align-cpus-by-uncorecache",
                "distribute-cpus-across-numa",
            ),
            (
                out.prefer_cache && out.distribute_cores,
                "prefer-align-cpus-by-uncorecache",
                "distribute-cpus-across-cores",
            ),
            (
                out.distribute_nodes && out.distribute_cores,
                "distribute-cpus-across-numa",
                "distribute-cpus-across-cores",
            ),
        ];
        match exclude.into_iter().find(|(both, ..)| *both) {
            Some((_, first, second)) => Err(OptionsError::Conflict(first, second)),
            None => Ok(out),
        }
    }
}

/// Why a container cannot get exclusive CPUs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// With `full-pcpus-only`, the request is not a whole number of cores.
    #[error("SMT Alignment Error: requested {requested} cpus not multiple cpus per core = {per_core}")]
    PartialCore {
        /// Requested CPUs.
        requested: usize,
        /// CPUs per core.
        per_core: usize,
    },
    /// With `full-pcpus-only`, too few whole cores are free.
    #[error(
        "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = {available}, \
         requested CPUs = {requested}, CPUs per core = {per_core}"
    )]
    NotEnoughCores {
        /// CPUs of the free cores.
        available: usize,
        /// Requested CPUs.
        requested: usize,
        /// CPUs per core.
        per_core: usize,
    },
    /// Too few CPUs are free.
    #[error(transparent)]
    NotEnoughCpus(#[from] NotEnoughCpus),
}

/// Why the static policy cannot start with this configuration or checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// No CPU is reserved.
    #[error("the static policy requires systemreserved.cpu + kubereserved.cpu to be greater than zero")]
    NothingReserved,
    /// More CPUs are reserved than the machine has.
    #[error(transparent)]
    Reserve(#[from] NotEnoughCpus),
    /// The checkpoint's shared pool is empty.
    #[error("default cpuset cannot be empty")]
    EmptySharedPool,
    /// Strictly reserved CPUs (first) are in the shared pool (second).
    #[error("some of strictly reserved cpus: \"{0}\" are present in defaultCpuSet: \"{1}\"")]
    ReservedAreShared(CpuSet, CpuSet),
    /// Some reserved CPUs (first) are missing from the shared pool (second).
    #[error("not all reserved cpus: \"{0}\" are present in defaultCpuSet: \"{1}\"")]
    ReservedNotShared(CpuSet, CpuSet),
    /// A container's exclusive CPUs overlap the shared pool.
    #[error(
        "pod: {pod}, container: {container} cpuset: \"{cpus}\" overlaps with default cpuset \"{shared}\""
    )]
    Overlap {
        /// The pod's UID.
        pod: String,
        /// The container's name.
        container: String,
        /// The container's CPUs.
        cpus: CpuSet,
        /// The shared pool.
        shared: CpuSet,
    },
    /// The online CPUs (first) differ from those in the checkpoint (second).
    #[error("current set of available CPUs \"{0}\" doesn't match with CPUs in state \"{1}\"")]
    TopologyChanged(CpuSet, CpuSet),
}

/// Assignments by pod UID and container name.
pub type Assignments = BTreeMap<String, BTreeMap<String, CpuSet>>;

/// The state of the CPU manager.
#[derive(Clone, Debug)]
pub struct CpuManager {
    topology: Topology,
    options: Options,
    reserved: CpuSet,
    /// The shared pool.
    pub shared: CpuSet,
    /// Exclusive CPUs by container.
    pub assigned: Assignments,
}

/// The number of exclusive CPUs for a container; zero if it uses the shared pool.
#[must_use]
pub fn wanted(pod: &Pod, container: &Container) -> usize {
    let milli = resources::requests(container).get("cpu").copied().unwrap_or(0);
    // Pods with pod-level resources get no exclusive CPUs.
    let own = !has_pod_level(pod.spec()) && QosClass::of(pod) == QosClass::Guaranteed;
    if own && milli % 1000 == 0 { usize::try_from(milli / 1000).unwrap_or(0) } else { 0 }
}

impl CpuManager {
    /// Restores earlier assignments: `known` is the shared pool and the assignments. `reserved` are the reserved CPUs;
    /// if it is empty, enough CPUs for `reserved_milli` are chosen.
    ///
    /// # Errors
    /// No CPU is reserved, or the checkpoint no longer fits the machine or the configuration.
    pub fn open(
        topology: Topology,
        options: Options,
        reserved: CpuSet,
        reserved_milli: i64,
        known: Option<(CpuSet, Assignments)>,
    ) -> Result<Self, OpenError> {
        if reserved_milli <= 0 {
            return Err(OpenError::NothingReserved);
        }
        let mut out =
            Self { shared: topology.all(), topology, options, reserved, assigned: Assignments::new() };
        if out.reserved.is_empty() {
            let count = usize::try_from(reserved_milli.unsigned_abs().div_ceil(1000)).unwrap_or(usize::MAX);
            out.reserved = out.choose(&out.shared, count, 0)?;
        }
        if options.strict_reservation {
            out.shared = out.shared.without(&out.reserved);
        }
        if let Some((shared, assigned)) =
            known.filter(|(shared, assigned)| !shared.is_empty() || !assigned.is_empty())
        {
            (out.shared, out.assigned) = (shared, assigned);
            out.check()?;
        }
        Ok(out)
    }

    fn check(&self) -> Result<(), OpenError> {
        let (shared, reserved) = (&self.shared, &self.reserved);
        if shared.is_empty() {
            return Err(OpenError::EmptySharedPool);
        }
        let strict = self.options.strict_reservation;
        if strict && !shared.common(reserved).is_empty() {
            return Err(OpenError::ReservedAreShared(shared.common(reserved), shared.clone()));
        }
        if !strict && !reserved.is_within(shared) {
            return Err(OpenError::ReservedNotShared(reserved.clone(), shared.clone()));
        }
        let mut all = if strict { shared.union(reserved) } else { shared.clone() };
        for (pod, containers) in &self.assigned {
            for (container, cpus) in containers {
                if !cpus.common(shared).is_empty() {
                    return Err(OpenError::Overlap {
                        pod: pod.clone(),
                        container: container.clone(),
                        cpus: cpus.clone(),
                        shared: shared.clone(),
                    });
                }
                all = all.union(cpus);
            }
        }
        let online = self.topology.all();
        if all != online {
            return Err(OpenError::TopologyChanged(online, all));
        }
        Ok(())
    }

    /// The CPUs that may be assigned exclusively.
    #[must_use]
    pub fn allocatable(&self) -> CpuSet {
        self.topology.all().without(&self.reserved)
    }

    /// A container's exclusive CPUs, if it has any.
    #[must_use]
    pub fn of(&self, uid: &str, container: &str) -> Option<&CpuSet> {
        self.assigned.get(uid)?.get(container)
    }

    fn free(&self) -> CpuSet {
        self.shared.without(&self.reserved)
    }

    fn choose(&self, free: &CpuSet, count: usize, nodes_min: usize) -> Result<CpuSet, NotEnoughCpus> {
        let o = self.options;
        let manner = PackingStrategy { spread: o.distribute_cores, by_cache: o.prefer_cache };
        if !o.distribute_nodes {
            return packed(&self.topology, free, count, manner);
        }
        let group = if o.full_cores_only { self.topology.cpus_per_core() } else { 1 };
        let wanted = CpuRequest { count, group, by_socket: o.align_by_socket, nodes_min };
        distributed(&self.topology, free, wanted, manner)
    }

    /// Topology hints for `count` CPUs of a container or a whole pod. `had` are those already assigned to it, and
    /// `reusable` those of init containers, which exit before later containers start.
    #[must_use]
    pub fn hints(&self, count: usize, had: Option<&CpuSet>, reusable: &CpuSet) -> Hints {
        if count == 0 {
            return None;
        }
        if had.is_some_and(|had| had.len() != count) {
            return Some(Vec::new());
        }
        let none = CpuSet::default();
        let (free, reusable) = had.map_or((self.free(), reusable), |had| (had.clone(), &none));
        let within =
            |nodes: Mask, cpus: &CpuSet| self.topology.within(Level::Node, &nodes.nodes(), cpus).len();
        let machine: Mask = self.topology.ids(Level::Node).into_iter().collect();
        let all = self.topology.all();
        let room = |nodes| {
            let again = within(nodes, reusable);
            (again == reusable.len()).then(|| again + within(nodes, &free.without(reusable)))
        };
        let (mut hints, least) = of_amounts(machine, count, |nodes| within(nodes, &all), room);
        if self.options.align_by_socket {
            hints.iter_mut().for_each(|hint| hint.preferred |= self.spans_fewest_sockets(hint, least));
        }
        Some(hints)
    }

    /// Whether the hint's NUMA nodes span no more sockets than necessary.
    fn spans_fewest_sockets(&self, hint: &Hint, nodes_min: usize) -> bool {
        let (nodes, sockets) = (self.topology.ids(Level::Node).len(), self.topology.ids(Level::Socket).len());
        let per_socket = nodes.checked_div(sockets).unwrap_or(0);
        per_socket > 0
            && hint.nodes.is_some_and(|nodes| self.sockets(nodes).len() == nodes_min.div_ceil(per_socket))
    }

    fn sockets(&self, nodes: Mask) -> Vec<u32> {
        let cpus = self.topology.within(Level::Node, &nodes.nodes(), &self.topology.all());
        self.topology.groups(Level::Socket, &cpus).into_keys().collect()
    }

    /// Assigns `count` exclusive CPUs to a container, preferring the given NUMA nodes. CPUs in `reusable` may be
    /// reused.
    ///
    /// # Errors
    /// Too few CPUs are free, or the request violates `full-pcpus-only`.
    pub fn assign(
        &mut self,
        uid: &str,
        container: &str,
        count: usize,
        nodes: Option<Mask>,
        reusable: &CpuSet,
    ) -> Result<CpuSet, AssignError> {
        let per_core = self.topology.cpus_per_core();
        if self.options.full_cores_only && !count.is_multiple_of(per_core) {
            return Err(AssignError::PartialCore { requested: count, per_core });
        }
        if let Some(has) = self.of(uid, container) {
            return Ok(has.clone());
        }
        let mut free = self.free().union(reusable);
        if self.options.full_cores_only {
            free = self.whole_cores(&free);
            if count > free.len() {
                return Err(AssignError::NotEnoughCores {
                    available: free.len(),
                    requested: count,
                    per_core,
                });
            }
        }
        let near = match nodes {
            None => CpuSet::default(),
            Some(nodes) if self.options.align_by_socket => {
                self.topology.within(Level::Socket, &self.sockets(nodes), &free)
            }
            Some(nodes) => self.topology.within(Level::Node, &nodes.nodes(), &free),
        };
        let nodes_min = nodes.map_or(0, Mask::count);
        let first = self.choose(&near, count.min(near.len()), nodes_min)?;
        let more = self.choose(&free.without(&first), count - first.len(), 0)?;
        let got = first.union(&more);
        self.shared = self.shared.without(&got);
        self.assigned.entry(uid.to_owned()).or_default().insert(container.to_owned(), got.clone());
        Ok(got)
    }

    /// The CPUs of entirely free cores.
    fn whole_cores(&self, free: &CpuSet) -> CpuSet {
        let all = self.topology.groups(Level::Core, &self.topology.all());
        all.values().filter(|core| core.is_within(free)).flat_map(CpuSet::iter).collect()
    }

    /// Releases a pod's CPUs. Returns whether it had any.
    pub fn release(&mut self, uid: &str) -> bool {
        let Some(containers) = self.assigned.remove(uid) else { return false };
        for cpus in containers.values() {
            self.shared = self.shared.union(cpus);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::topology::machines::*;
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    fn set(text: &str) -> CpuSet {
        text.parse().unwrap()
    }

    fn options(names: &[&str]) -> Options {
        Options::parse(names.iter().map(|name| (*name, "true"))).unwrap()
    }

    fn open(topology: Topology, names: &[&str]) -> CpuManager {
        CpuManager::open(topology, options(names), CpuSet::default(), 1000, None).unwrap()
    }

    #[test]
    fn only_guaranteed_pods_with_integer_cpus_get_exclusive_cpus() {
        let count = |cpu: &str, limit: &str| {
            let amounts = |cpu: &str| json!({"cpu": cpu, "memory": "1Gi"});
            let resources = json!({"requests": amounts(cpu), "limits": amounts(limit)});
            let pod =
                Pod::from_json(json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}));
            wanted(&pod, &crate::spec::main(&pod)[0])
        };
        assert_eq!(
            (count("2", "2"), count("2000m", "2"), count("1500m", "1500m"), count("1", "2")),
            (2, 2, 0, 0)
        );
    }

    /// Cases as in upstream's tests of its static policy.
    #[test]
    fn exclusive_cpus_are_assigned_and_released_as_upstream() {
        let mut cpus = open(single_socket(), &[]);
        assert_eq!((cpus.reserved.to_string(), cpus.allocatable().to_string()), ("0".into(), "1-7".into()));
        let none = CpuSet::default();
        assert_eq!(cpus.assign("a", "x", 1, None, &none), Ok(set("4")));
        assert_eq!(cpus.assign("a", "x", 1, None, &none), Ok(set("4")), "once");
        assert_eq!(cpus.assign("b", "x", 2, None, &none), Ok(set("1,5")));
        assert_eq!(cpus.shared, set("0,2-3,6-7"));
        let few = "not enough cpus available to satisfy request: requested=5, available=4".to_owned();
        assert_eq!(cpus.assign("c", "x", 5, None, &none).unwrap_err().to_string(), few);
        // Other containers of the pod may reuse an init container's CPUs.
        assert_eq!(cpus.assign("c", "init", 4, None, &none), Ok(set("2-3,6-7")));
        assert_eq!(cpus.assign("c", "main", 2, None, &set("2-3,6-7")), Ok(set("2,6")));
        assert!(cpus.release("c") && !cpus.release("c"));
        assert_eq!(cpus.shared, set("0,2-3,6-7"));
    }

    #[test]
    fn full_pcpus_only_assigns_only_whole_cores() {
        let mut cpus = open(single_socket(), &["full-pcpus-only"]);
        let none = CpuSet::default();
        let text = "SMT Alignment Error: requested 1 cpus not multiple cpus per core = 2";
        assert_eq!(cpus.assign("a", "x", 1, None, &none).unwrap_err().to_string(), text);
        let text = "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = 6, requested CPUs = 8, CPUs per core = 2";
        assert_eq!(cpus.assign("a", "x", 8, None, &none).unwrap_err().to_string(), text);
        assert_eq!(cpus.assign("a", "x", 6, None, &none), Ok(set("1-3,5-7")));
    }

    #[test]
    fn numa_hints_are_generated_and_followed() {
        let mut cpus = open(dual_socket(), &[]);
        let none = CpuSet::default();
        let summary = |hints: Hints| {
            let list = hints.unwrap().into_iter().map(|hint| (hint.nodes.unwrap().nodes(), hint.preferred));
            list.collect::<Vec<_>>()
        };
        // One CPU of node 0 is reserved.
        assert_eq!(summary(cpus.hints(6, None, &none)), [(vec![1], true), (vec![0, 1], false)]);
        assert_eq!(summary(cpus.hints(7, None, &none)), [(vec![0, 1], true)]);
        assert_eq!(cpus.hints(0, None, &none), None);
        let got = cpus.assign("a", "x", 2, Some([1].into_iter().collect()), &none).unwrap();
        assert_eq!(got, set("1,7"));
        assert_eq!(summary(cpus.hints(2, Some(&got), &none)), [(vec![1], true), (vec![0, 1], false)]);
        assert_eq!(cpus.hints(3, Some(&got), &none), Some(Vec::new()));
        assert_eq!(
            summary(cpus.hints(3, None, &set("1,7")))[0],
            (vec![1], true),
            "with what it may use again"
        );
        let by_socket = open(dual_socket_four_nodes(), &["align-by-socket"]);
        let preferred =
            summary(by_socket.hints(8, None, &none)).into_iter().filter(|(_, preferred)| *preferred);
        assert_eq!(preferred.map(|(nodes, _)| nodes.len()).collect::<Vec<_>>(), [1, 1, 1, 1, 2, 2]);
    }

    #[test]
    fn inconsistent_cpu_checkpoint_or_options_are_refused() {
        let open = |names: &[&str], shared: &str, own: &str| {
            let own = Assignments::from([("p".to_owned(), BTreeMap::from([("c".to_owned(), set(own))]))]);
            let known = Some((set(shared), own));
            CpuManager::open(single_socket(), options(names), set("0-1"), 2000, known)
                .map(|cpus| cpus.shared.to_string())
        };
        assert_eq!(open(&[], "0-5", "6-7"), Ok("0-5".to_owned()));
        assert_eq!(open(&["strict-cpu-reservation"], "2-5", "6-7"), Ok("2-5".to_owned()));
        for (got, want) in [
            (open(&[], "2-5", "6-7"), "not all reserved cpus: \"0-1\" are present in defaultCpuSet: \"2-5\""),
            (
                open(&["strict-cpu-reservation"], "0-5", "6-7"),
                "some of strictly reserved cpus: \"0-1\" are present",
            ),
            (
                open(&[], "0-6", "6-7"),
                "pod: p, container: c cpuset: \"6-7\" overlaps with default cpuset \"0-6\"",
            ),
            (
                open(&[], "0-5", "6"),
                "current set of available CPUs \"0-7\" doesn't match with CPUs in state \"0-6\"",
            ),
            (open(&[], "", "6"), "default cpuset cannot be empty"),
        ] {
            assert!(got.as_ref().is_err_and(|error| error.to_string().starts_with(want)), "{got:?}");
        }
        let nothing = CpuManager::open(single_socket(), Options::default(), CpuSet::default(), 0, None);
        assert!(nothing.unwrap_err().to_string().contains("greater than zero"));
        assert!(Options::parse([("nope", "true")].into_iter()).is_err());
        let both = [("full-pcpus-only", "true"), ("distribute-cpus-across-cores", "true")];
        assert!(Options::parse(both.into_iter()).unwrap_err().to_string().contains("at the same time"));
    }

    #[test]
    fn booleans_are_spelt_as_in_go_and_empty_pod_level_resources_do_not_count() {
        assert!(Options::parse([("full-pcpus-only", "True")].into_iter()).unwrap().full_cores_only);
        let text = "spec: {resources: {}, containers: [{name: c, resources: \
                    {requests: {cpu: '2', memory: 1Mi}, limits: {cpu: '2', memory: 1Mi}}}]}";
        let pod: Pod = isopod_api::yaml::from_slice(text.as_bytes()).unwrap();
        assert_eq!(wanted(&pod, &crate::spec::main(&pod)[0]), 2);
    }
}
