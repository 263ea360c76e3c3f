//! Runs the CPU, memory and topology managers: assigns CPUs and NUMA nodes to containers and checks their alignment.
//!
//! Assignments are written to upstream's checkpoint files before a container starts, and restored at startup.
//! Containers without exclusive CPUs use the shared pool, which changes while they run.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, Pod};
use isopod_cri::{RuntimeService, v1};
use isopod_kubelet_core::cpuset::CpuSet;
use isopod_kubelet_core::numa::checkpoint;
use isopod_kubelet_core::numa::cpu_manager::{self, CpuManager};
use isopod_kubelet_core::numa::hints::{self, Hint, Hints, Mask, Policy};
use isopod_kubelet_core::numa::memory::{self, Block, MemoryManager, Reusable};
use isopod_kubelet_core::reserve;
use isopod_kubelet_core::resources::{self, Amounts};
use isopod_kubelet_core::spec::{self, Role};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{facts, machine};
use crate::Error;
use crate::config::Config;
use crate::pods::Pods;

/// A checkpoint of the CPU or memory manager could not be written.
#[derive(Debug, thiserror::Error)]
#[error("write {file}: {source}")]
struct SaveError {
    file: &'static str,
    source: isopod_pki::Error,
}

const SYSTEM: &str = "/sys/devices/system";
/// Upstream's checkpoint files in the kubelet's root directory.
const CPUS: &str = "cpu_manager_state";
const MEMORY: &str = "memory_manager_state";

/// The CPU, memory and topology managers.
pub(crate) struct Placement {
    dir: PathBuf,
    policy: Policy,
    /// Topology manager scope `pod`: all containers of a pod get the same NUMA nodes.
    whole_pods: bool,
    machine: hints::Machine,
    state: Mutex<State>,
    /// Locked during a pod's allocation, so that its hints stay valid.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Notified when the shared CPU pool changes.
    changed: Notify,
}

#[derive(Default)]
struct State {
    cpus: Option<CpuManager>,
    memory: Option<MemoryManager>,
}

/// Why a pod is rejected, for its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Rejection {
    /// An allocation failure without an admission reason of its own.
    pub(crate) fn unexpected(why: impl std::error::Error) -> Self {
        let message = format!("Allocate failed due to {why}, which is unexpected");
        Self { reason: "UnexpectedAdmissionError", message }
    }
}

/// CPUs and memory of a pod's earlier init containers, which later containers may reuse.
#[derive(Default)]
pub(crate) struct ReusableResources {
    cpus: CpuSet,
    memory: Reusable,
    init: Vec<String>,
}

/// Reads a checkpoint, if there is one. An invalid one is an error, because running containers may hold its
/// assignments.
fn restore<T>(
    dir: &Path,
    file: &str,
    read: impl Fn(&[u8]) -> Result<T, checkpoint::Error>,
) -> Result<Option<T>, Error> {
    let path = dir.join(file);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::Directory { path, source }),
    };
    read(&text).map(Some).map_err(|why| checkpoint_error(&path, &why.to_string()))
}

/// The directory whose checkpoint is restored: the kubelet's own, or else one in which upstream's kubelet has left
/// assignments.
fn source<'a>(
    own: &'a Path,
    upstream: &'a [PathBuf],
    file: &str,
    has_assignments: fn(&[u8]) -> bool,
) -> &'a Path {
    let counts = |dir: &&PathBuf| std::fs::read(dir.join(file)).is_ok_and(|text| has_assignments(&text));
    upstream.iter().find(counts).filter(|_| !own.join(file).exists()).map_or(own, PathBuf::as_path)
}

fn checkpoint_error(path: &Path, why: &str) -> Error {
    Error::Config(format!(
        "could not restore state from checkpoint: {why}, please drain this node and delete the file {:?} before restarting Kubelet",
        path.display().to_string()
    ))
}

/// Validates the memory reserved per NUMA node against the machine and the total reservation.
fn check_reserved_memory(
    apart: &BTreeMap<u32, Amounts>,
    have: &BTreeMap<u32, Amounts>,
    memory: i64,
) -> Result<(), Error> {
    let bad = |text: String| Err(Error::Config(format!("[memorymanager] {text}")));
    if let Some(node) = apart.keys().find(|node| !have.contains_key(*node)) {
        return bad(format!(
            "the reserved memory configuration references a NUMA node {node} that does not exist on this machine"
        ));
    }
    let total: i64 = apart.values().filter_map(|amounts| amounts.get("memory")).sum();
    if total <= 0 {
        return bad("you should specify the system reserved memory".to_owned());
    }
    if total != memory {
        let (total, memory) = (reserve::text("memory", total), reserve::text("memory", memory));
        return bad(format!(
            "the total amount {total:?} of type \"memory\" is not equal to the value {memory:?} determined by Node Allocatable feature"
        ));
    }
    Ok(())
}

impl Placement {
    /// Reads the machine's topology and restores the checkpoints.
    ///
    /// # Errors
    /// A checkpoint does not match the machine or the configuration.
    pub(crate) fn open(config: &Config) -> Result<Self, Error> {
        let (dir, placing) = (&config.data_dir, &config.placing);
        let mut out = Self {
            dir: dir.clone(),
            policy: placing.topology,
            whole_pods: placing.whole_pods,
            machine: hints::Machine::default(),
            state: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            changed: Notify::new(),
        };
        // Running containers may still have CPUs assigned under another policy.
        let cpus = std::fs::read(dir.join(CPUS)).ok().and_then(|text| checkpoint::read_cpus(&text).ok());
        if placing.cpus.is_none() && cpus.is_some_and(|(_, assigned)| !assigned.is_empty()) {
            let why = "configured policy \"none\" differs from state checkpoint policy \"static\"";
            return Err(checkpoint_error(&dir.join(CPUS), why));
        }
        if placing.cpus.is_none() && placing.memory.is_none() && placing.topology == Policy::None {
            return Ok(out);
        }
        let machine = machine::read(Path::new(SYSTEM), &facts::online_cpus());
        out.machine.nodes = machine.memory.keys().copied().collect();
        if placing.topology != Policy::None && out.machine.nodes.count() > placing.nodes_max {
            return Err(Error::Config(format!(
                "unsupported on machines with more than {} NUMA Nodes",
                placing.nodes_max
            )));
        }
        if placing.closest {
            out.machine.distances = machine.distances;
        }
        let state = out.state.get_mut();
        let [kube, system] = config.reserve.amounts();
        let reserved = |name: &str| [&kube, &system].iter().filter_map(|list| list.get(name)).sum::<i64>();
        if let Some(options) = placing.cpus {
            let is_used = |text: &[u8]| checkpoint::read_cpus(text).is_ok_and(|(_, all)| !all.is_empty());
            let dir = source(dir, &config.upstream_root_dirs, CPUS, is_used);
            let known = restore(dir, CPUS, checkpoint::read_cpus)?;
            let (cpus, milli) = (config.reserve.cpus.clone(), reserved("cpu"));
            let opened = CpuManager::open(machine.topology, options, cpus, milli, known);
            state.cpus = Some(
                opened.map_err(|why| checkpoint_error(&dir.join(CPUS), &format!("[cpumanager] {why}")))?,
            );
        }
        if let Some(apart) = &placing.memory {
            let free = reserve::kept_free(&facts::capacity(config), &config.eviction.thresholds);
            check_reserved_memory(
                apart,
                &machine.memory,
                reserved("memory") + free.get("memory").copied().unwrap_or(0),
            )?;
            let is_used = |text: &[u8]| checkpoint::read_memory(text).is_ok_and(|(_, all)| !all.is_empty());
            let dir = source(dir, &config.upstream_root_dirs, MEMORY, is_used);
            let known = restore(dir, MEMORY, checkpoint::read_memory)?;
            let opened = MemoryManager::open(memory::unused(&machine.memory, apart), known);
            state.memory = Some(
                opened
                    .map_err(|why| checkpoint_error(&dir.join(MEMORY), &format!("[memorymanager] {why}")))?,
            );
        }
        out.save().map_err(|error| Error::Config(error.to_string()))?;
        Ok(out)
    }

    /// Whether any of the three managers has a policy other than none.
    pub(crate) fn is_active(&self) -> bool {
        let state = self.state.lock();
        self.policy != Policy::None || state.cpus.is_some() || state.memory.is_some()
    }

    /// The machine's NUMA nodes, if devices need to be aligned.
    pub(crate) fn nodes(&self) -> Option<Mask> {
        (self.policy != Policy::None).then_some(self.machine.nodes)
    }

    fn save(&self) -> Result<(), SaveError> {
        let state = self.state.lock();
        let write = |file: &'static str, text: Vec<u8>| {
            isopod_pki::write_private(&self.dir.join(file), &text)
                .map_err(|source| SaveError { file, source })
        };
        if let Some(cpus) = &state.cpus {
            write(CPUS, checkpoint::write_cpus(&cpus.shared, &cpus.assigned))?;
        }
        if let Some(memory) = &state.memory {
            write(MEMORY, checkpoint::write_memory(&memory.nodes, &memory.assigned))?;
        }
        Ok(())
    }

    /// Chooses the NUMA affinity of a whole pod, if the scope is `pod`. `devices` are the hints for all its devices.
    pub(crate) fn decide(&self, pod: &Pod, devices: Vec<Hints>) -> Result<Option<Hint>, Rejection> {
        if !self.whole_pods || self.policy == Policy::None {
            return Ok(None);
        }
        let state = self.state.lock();
        let uid = pod.uid();
        let mut all = devices;
        if let Some(cpus) = &state.cpus {
            let count = |c: &Container| {
                Amounts::from([("cpu".to_owned(), i64::try_from(cpu_manager::wanted(pod, c)).unwrap_or(0))])
            };
            let count = resources::total(pod, count).get("cpu").copied().unwrap_or(0);
            let has: CpuSet = cpus
                .assigned
                .get(uid)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flat_map(CpuSet::iter)
                .collect();
            let has = Some(&has).filter(|has| !has.is_empty());
            all.push(cpus.hints(usize::try_from(count).unwrap_or(0), has, &CpuSet::default()));
        }
        if let Some(memory) = &state.memory {
            let known =
                spec::all(pod).find_map(|(_, c)| memory.known_hints(uid, c.name(), &memory::wanted(pod, c)));
            let wanted = resources::total(pod, |c| memory::wanted(pod, c));
            all.push(known.unwrap_or_else(|| memory.hints(&wanted, &Reusable::new())));
        }
        self.merge(&all).map(Some)
    }

    fn merge(&self, all: &[Hints]) -> Result<Hint, Rejection> {
        match hints::merge(self.policy, &self.machine, all) {
            (hint, true) => Ok(hint),
            (_, false) => Err(Rejection {
                reason: "TopologyAffinityError",
                message: "Resources cannot be allocated with Topology locality".to_owned(),
            }),
        }
    }

    /// Assigns CPUs and memory to a container, and returns the NUMA affinity for its devices. `decided` is the
    /// pod-scope result.
    pub(crate) fn place(
        &self,
        pod: &Pod,
        (role, container): (Role, &Container),
        devices: Vec<Hints>,
        before: &mut ReusableResources,
        decided: Option<Hint>,
    ) -> Result<Option<Mask>, Rejection> {
        let uid = pod.uid();
        let name = container.name();
        let mut state = self.state.lock();
        let count = state.cpus.as_ref().map_or(0, |_| cpu_manager::wanted(pod, container));
        let amounts = state.memory.as_ref().map(|_| memory::wanted(pod, container)).unwrap_or_default();
        let hint = match decided {
            Some(hint) => hint,
            None => {
                let mut all = devices;
                all.extend(
                    state.cpus.as_ref().map(|cpus| cpus.hints(count, cpus.of(uid, name), &before.cpus)),
                );
                all.extend(state.memory.as_ref().map(|memory| {
                    let known = memory.known_hints(uid, name, &amounts).filter(|_| !amounts.is_empty());
                    known.unwrap_or_else(|| memory.hints(&amounts, &before.memory))
                }));
                self.merge(&all)?
            }
        };
        let mut has_assigned = false;
        if let Some(cpus) = state.cpus.as_mut().filter(|_| count > 0) {
            let got = cpus.assign(uid, name, count, hint.nodes, &before.cpus);
            let got = got.map_err(|why| match why {
                cpu_manager::AssignError::PartialCore { .. }
                | cpu_manager::AssignError::NotEnoughCores { .. } => {
                    Rejection { reason: "SMTAlignmentError", message: why.to_string() }
                }
                cpu_manager::AssignError::NotEnoughCpus(why) => Rejection::unexpected(why),
            })?;
            before.cpus =
                if role == Role::Init { before.cpus.union(&got) } else { before.cpus.without(&got) };
            has_assigned = true;
        }
        if let Some(memory) = state.memory.as_mut().filter(|_| !amounts.is_empty()) {
            let blocks =
                memory.assign(uid, name, &amounts, hint, &before.memory).map_err(Rejection::unexpected)?;
            let init: Vec<&str> = before.init.iter().map(String::as_str).collect();
            memory.hand_over(uid, &init, &blocks);
            before.use_memory(role, &blocks);
            has_assigned = true;
        }
        if role == Role::Init {
            before.init.push(name.to_owned());
        }
        drop(state);
        if has_assigned {
            self.save().map_err(Rejection::unexpected)?;
            self.changed.notify_one();
        }
        Ok(hint.nodes)
    }

    /// Releases a pod's CPUs and memory.
    pub(crate) fn release(&self, uid: &str) {
        let mut state = self.state.lock();
        let cpus = state.cpus.as_mut().is_some_and(|cpus| cpus.release(uid));
        let memory = state.memory.as_mut().is_some_and(|memory| memory.release(uid));
        drop(state);
        if cpus || memory {
            if let Err(error) = self.save() {
                // A stale checkpoint is harmless: a later run finds that the pod is gone.
                tracing::warn!(uid, %error, "failed to write CPU and memory manager checkpoints");
            }
            self.changed.notify_one();
        }
    }

    /// The pods that have assignments.
    pub(crate) fn pods(&self) -> Vec<String> {
        let state = self.state.lock();
        let cpus = state.cpus.iter().flat_map(|cpus| cpus.assigned.keys());
        let memory = state.memory.iter().flat_map(|memory| memory.assigned.keys());
        cpus.chain(memory).cloned().collect()
    }

    /// A container's `cpuset.cpus` and `cpuset.mems`. Empty means unrestricted.
    pub(crate) fn sets(&self, uid: &str, container: &str) -> (String, String) {
        let state = self.state.lock();
        let cpus =
            state.cpus.as_ref().map(|cpus| cpus.of(uid, container).unwrap_or(&cpus.shared).to_string());
        let blocks = state.memory.as_ref().and_then(|memory| memory.of(uid, container)).unwrap_or_default();
        let nodes: CpuSet = blocks.iter().flat_map(|block| block.numa_affinity.iter().copied()).collect();
        (cpus.unwrap_or_default(), nodes.to_string())
    }

    /// A container's exclusive CPUs.
    pub(crate) fn own_cpus(&self, uid: &str, container: &str) -> CpuSet {
        let state = self.state.lock();
        state.cpus.as_ref().and_then(|cpus| cpus.of(uid, container)).cloned().unwrap_or_default()
    }

    /// Whether a pod has exclusive CPUs.
    pub(crate) fn has_own_cpus(&self, uid: &str) -> bool {
        self.state.lock().cpus.as_ref().is_some_and(|cpus| cpus.assigned.contains_key(uid))
    }

    /// The memory blocks assigned to a container.
    pub(crate) fn own_memory(&self, uid: &str, container: &str) -> Vec<Block> {
        let state = self.state.lock();
        state.memory.as_ref().and_then(|memory| memory.of(uid, container)).unwrap_or_default().to_vec()
    }

    /// All CPUs and memory that can be assigned.
    pub(crate) fn allocatable(&self) -> (CpuSet, Vec<Block>) {
        let state = self.state.lock();
        let cpus = state.cpus.as_ref().map(CpuManager::allocatable).unwrap_or_default();
        let nodes = state.memory.iter().flat_map(|memory| &memory.nodes);
        let blocks = nodes.flat_map(|(id, node)| {
            let tables = node.memory_map.iter().filter(|(_, table)| table.allocatable > 0);
            tables.map(|(kind, table)| Block {
                numa_affinity: vec![*id],
                kind: kind.clone(),
                size: table.allocatable,
            })
        });
        (cpus, blocks.collect())
    }

    /// Why a pod cannot be resized in place, if so.
    pub(crate) fn refuses_resize(&self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let state = self.state.lock();
        isopod_kubelet_core::resize::changes_pinned(
            allocated,
            desired,
            state.cpus.is_some(),
            state.memory.is_some(),
        )
    }
}

impl ReusableResources {
    /// The memory of init containers can be reused after they exit.
    fn use_memory(&mut self, role: Role, blocks: &[Block]) {
        for block in blocks {
            let key = (block.numa_affinity.iter().copied().collect(), block.kind.clone());
            if role == Role::Init {
                let most = self.memory.entry(key).or_default();
                *most = (*most).max(block.size);
            } else if let Some(left) = self.memory.get_mut(&key) {
                *left = left.saturating_sub(block.size);
            }
        }
    }
}

impl Placement {
    /// Keeps the cpusets of running containers up to date, at least once per `period`, until it is dropped.
    pub(crate) async fn reconcile(&self, pods: &Pods, runtime: &dyn RuntimeService, period: Duration) {
        if self.state.lock().cpus.is_none() {
            return;
        }
        let mut applied: HashMap<String, String> = HashMap::new();
        let period = period.max(Duration::from_secs(1));
        loop {
            let mut seen = HashMap::new();
            for pod in pods.list() {
                let observed = pod.view().observed;
                for container in observed.alive().filter(|container| container.running()) {
                    let (cpus, _) = self.sets(&pod.uid, &container.name);
                    if applied.get(&container.id) == Some(&cpus) || hold(runtime, &container.id, &cpus).await
                    {
                        seen.insert(container.id.clone(), cpus);
                    }
                }
            }
            applied = seen;
            tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep(period) => {}
            }
        }
    }
}

async fn hold(runtime: &dyn RuntimeService, id: &str, cpus: &str) -> bool {
    let limits = v1::LinuxContainerResources {
        cpuset_cpus: cpus.to_owned(),
        ..v1::LinuxContainerResources::default()
    };
    let request = v1::UpdateContainerResourcesRequest {
        container_id: id.to_owned(),
        linux: Some(limits),
        ..v1::UpdateContainerResourcesRequest::default()
    };
    match runtime.update_container_resources(request).await {
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(container = id, cpus, %error, "failed to update container cpuset");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_checkpoint_is_used_until_isopod_has_its_own() {
        let [own, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let upstream = [theirs.path().to_owned()];
        let chosen = || source(own.path(), &upstream, CPUS, |text| !text.is_empty());
        assert_eq!(chosen(), own.path());
        std::fs::write(theirs.path().join(CPUS), "assigned").unwrap();
        assert_eq!(chosen(), theirs.path());
        std::fs::write(own.path().join(CPUS), "").unwrap();
        assert_eq!(chosen(), own.path());
    }
}
