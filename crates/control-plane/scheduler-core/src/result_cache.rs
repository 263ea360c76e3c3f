//! Caches per-node plugin results for equivalent pods.
//!
//! A workload's pods arrive in batches, and typically one node in thousands changes between two of them. The result of
//! a plugin that depends only on the node ([`LocalPlugin`](crate::framework::LocalPlugin)) is valid until that node
//! changes, so a decision looks up one number per node. Entries are computed lazily.

use crate::framework::{Profile, Rejection, Score};
use crate::preemption::CandidateCache;
use crate::schedule::Checks;
use crate::{Cache, NodeInfo, PodInfo};
use std::sync::Arc;

/// The maximum number of cached pod equivalence classes, evicted in LRU order. Each takes about 60 bytes per node.
const KINDS_MAX: usize = 32;
/// The maximum distinct rejections per class. Many occur only if they contain node-specific details.
const REFUSALS_MAX: usize = 1024;

/// Cached results of node-local plugins.
#[derive(Debug, Default)]
pub struct ResultCache(Vec<Kind>);

/// The result of the node-local filters for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no Node object.
    Unknown,
    /// The node is feasible.
    Fits,
    /// The node is rejected, with this index into the class's rejections.
    Refused(u32),
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The node generation that the entry is valid for; zero is none.
    generation: u64,
    verdict: Verdict,
}

/// An equivalence class: pods with the same node-local requirements.
#[derive(Debug)]
pub(crate) struct Kind {
    /// Distinguishes profiles, whose plugins may have different arguments.
    profile: Arc<()>,
    pod: PodInfo,
    entries: Vec<Entry>,
    /// Raw scores: one per node and node-local scoring plugin.
    scores: Vec<i64>,
    width: usize,
    pub(crate) refusals: Vec<Rejection>,
    /// Cached preemption candidates.
    pub(crate) rooms: CandidateCache,
}

impl ResultCache {
    /// Takes the pod's class out of the cache. The caller must put it back.
    pub(crate) fn take(&mut self, profile: &Profile, pod: &PodInfo) -> Kind {
        let same = |kind: &Kind| Arc::ptr_eq(&kind.profile, &profile.identity) && kind.pod.needs == pod.needs;
        // The most recently used class is last.
        if let Some(at) = self.0.iter().rposition(same) {
            return self.0.remove(at);
        }
        // Reuse the large per-node buffers of the evicted class.
        let (mut entries, scores) = match self.0.len() >= KINDS_MAX {
            true => {
                let forgotten = self.0.remove(0);
                (forgotten.entries, forgotten.scores)
            }
            false => Default::default(),
        };
        entries.clear();
        Kind {
            profile: profile.identity.clone(),
            pod: pod.clone(),
            entries,
            scores,
            width: profile.plugins.iter().filter(|part| part.weight > 0 && part.plugin.is_local()).count(),
            refusals: Vec::new(),
            rooms: CandidateCache::default(),
        }
    }
    pub(crate) fn put_back(&mut self, kind: Kind) {
        self.0.push(kind);
    }
    /// Clears the cache after a change that affects all nodes.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// The current pod's state, from which missing cache entries are computed.
pub(crate) struct SchedulingAttempt<'a> {
    pub(crate) cache: &'a Cache,
    /// The scoring functions of node-local plugins; `None` where one does not apply.
    pub(crate) scores: Vec<Option<Score<'a>>>,
}

impl<'a> SchedulingAttempt<'a> {
    pub(crate) fn new(profile: &'a Profile, cache: &'a Cache, pod: &'a PodInfo) -> Self {
        let local = profile.plugins.iter().filter(|part| part.weight > 0 && part.plugin.is_local());
        SchedulingAttempt {
            cache,
            scores: local.map(|part| part.plugin.pre_score(pod, cache, &[])).collect(),
        }
    }
}

impl Kind {
    /// Resizes the cache for all nodes.
    pub(crate) fn prepare(&mut self, nodes: usize) {
        if self.refusals.len() > REFUSALS_MAX {
            self.refusals.clear();
            self.entries.clear();
        }
        self.entries.resize(nodes, Entry { generation: 0, verdict: Verdict::Unknown });
        self.scores.resize(nodes * self.width, 0);
    }
    /// The node-local result for the node at an index, from the cache if the node is unchanged.
    pub(crate) fn cached_verdict(
        &mut self,
        at: usize,
        checks: &Checks<'_>,
        asking: &SchedulingAttempt<'_>,
    ) -> Verdict {
        let generation = asking.cache.generation(at);
        if self.entries[at].generation != generation {
            let verdict = self.compute_verdict(at, &asking.cache.nodes()[at], checks, asking);
            self.entries[at] = Entry { generation, verdict };
        }
        self.entries[at].verdict
    }
    fn compute_verdict(
        &mut self,
        at: usize,
        node: &NodeInfo,
        checks: &Checks<'_>,
        asking: &SchedulingAttempt<'_>,
    ) -> Verdict {
        if !node.known {
            return Verdict::Unknown;
        }
        if let Err(rejection) = checks.local(node) {
            let known = self.refusals.iter().position(|known| *known == rejection);
            let reason = known.unwrap_or_else(|| {
                self.refusals.push(rejection);
                self.refusals.len() - 1
            });
            return Verdict::Refused(u32::try_from(reason).expect("refusals are few"));
        }
        for (score, asked) in self.scores[at * self.width..].iter_mut().zip(&asking.scores) {
            *score = asked.as_ref().map_or(0, |score| score(node));
        }
        Verdict::Fits
    }
    /// A node-local plugin's score of a feasible node; `column` is its index among the scoring plugins.
    pub(crate) fn score(&self, at: usize, column: usize) -> i64 {
        self.scores[at * self.width + column]
    }
}
