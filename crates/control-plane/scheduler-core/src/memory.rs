//! Caches per-node plugin results for equivalent pods.
//!
//! A workload's pods arrive in batches, and typically one node in thousands changes between two of them. The result of
//! a plugin that depends only on the node ([`Plugin::is_local`](crate::Plugin::is_local)) is valid until that node
//! changes, so a decision looks up one number per node. Entries are computed lazily.

use crate::framework::{Profile, Rejection, Score};
use crate::preemption::CandidateCache;
use crate::schedule::Checks;
use crate::{Cache, NodeInfo, PodInfo};
use std::sync::Arc;

/// Most kinds of pods that are remembered; the one unused for the longest goes. Each takes some 60 bytes a node.
const KINDS_MAX: usize = 32;
/// Most different refusals of one kind. More than a few mean that they name what is particular to a node.
const REFUSALS_MAX: usize = 1024;

/// What is remembered.
#[derive(Debug, Default)]
pub struct Memory(Vec<Kind>);

/// What local plugins say of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no Node object.
    Unknown,
    /// They let the pod have it.
    Fits,
    /// They refuse, for this reason of the kind's.
    Refused(u32),
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Which state of which node it was said of; zero is none.
    generation: u64,
    verdict: Verdict,
}

/// Pods that ask the same of a node by itself.
#[derive(Debug)]
pub(crate) struct Kind {
    /// Tells profiles apart, whose plugins may have other arguments.
    profile: Arc<()>,
    pod: PodInfo,
    entries: Vec<Entry>,
    /// Raw scores: of each node as many as there are local plugins that score.
    scores: Vec<i64>,
    width: usize,
    pub(crate) refusals: Vec<Rejection>,
    /// What preemption found out.
    pub(crate) rooms: CandidateCache,
}

impl Memory {
    /// What is known of pods like this one. The kind is to be given back.
    pub(crate) fn take(&mut self, profile: &Profile, pod: &PodInfo) -> Kind {
        let same = |kind: &Kind| Arc::ptr_eq(&kind.profile, &profile.identity) && kind.pod.asks_same(pod);
        // The last used is the last.
        if let Some(at) = self.0.iter().rposition(same) {
            return self.0.remove(at);
        }
        // What a kind that is forgotten had for the nodes is used again, since it is large.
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
    pub(crate) fn give_back(&mut self, kind: Kind) {
        self.0.push(kind);
    }
    /// Forgets everything: something changed that all nodes are judged by.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// The pod that is decided for, as its kind is asked about.
pub(crate) struct SchedulingAttempt<'a> {
    pub(crate) cache: &'a Cache,
    /// Of the local plugins that score; nothing where one has nothing to say.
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
    /// Makes room for all nodes.
    pub(crate) fn prepare(&mut self, nodes: usize) {
        if self.refusals.len() > REFUSALS_MAX {
            self.refusals.clear();
            self.entries.clear();
        }
        self.entries.resize(nodes, Entry { generation: 0, verdict: Verdict::Unknown });
        self.scores.resize(nodes * self.width, 0);
    }
    /// What local plugins say of the node at a place, from memory where it has not changed.
    pub(crate) fn judge(
        &mut self,
        at: usize,
        checks: &Checks<'_>,
        asking: &SchedulingAttempt<'_>,
    ) -> Verdict {
        let generation = asking.cache.generation(at);
        if self.entries[at].generation != generation {
            let verdict = self.look(at, &asking.cache.nodes()[at], checks, asking);
            self.entries[at] = Entry { generation, verdict };
        }
        self.entries[at].verdict
    }
    fn look(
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
    /// What a local plugin gives a node that fits; `column` is its number among those that score.
    pub(crate) fn score(&self, at: usize, column: usize) -> i64 {
        self.scores[at * self.width + column]
    }
}
