//! Admits a pod to the node, and preempts others for a critical one.
//!
//! Unlike upstream, a pod that has started is not admitted again after a restart of the kubelet, so that a changed
//! label or a late device plugin does not fail it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use isopod_api::view::core::{Node, Pod};
use isopod_kubelet_core::admit::{self, Refusal};
use isopod_kubelet_core::{Ending, apparmor, preempt, shutdown, spec};
use isopod_rules::pod::is_terminal;

use super::Worker;
use crate::pods::{PodShared, has_started, name_of};
use crate::{metrics, security};

/// How long admission waits for the API server, or for the volumes and devices of a pod that has been killed.
const WAIT: Duration = Duration::from_secs(10);

impl Worker {
    /// Admits or rejects the pod. One that was started before the kubelet restarted is not checked again.
    pub(super) async fn admit(&mut self) {
        let kubelet = self.kubelet.clone();
        let known = !self.observed.sandboxes.is_empty() || has_started(&self.pod);
        let terminal = is_terminal(&self.pod);
        let verdict = if self.memory.is_removed() {
            Ok(Vec::new())
        } else if known || terminal || self.pod.metadata().is_deleting() {
            match terminal {
                true => self.shared.view.write().lifecycle.refuse(),
                false => self.shared.view.write().lifecycle.admit(),
            }
            Ok(Vec::new())
        } else {
            self.decide().await
        };
        self.shared.view.write().lifecycle.end_admission();
        kubelet.pods.touch();
        match verdict {
            Ok(_) if terminal => {}
            Ok(victims) => {
                let grace = victims.iter().map(|p| spec::grace_seconds(&p.pod())).max().unwrap_or(0);
                let limit = Duration::from_secs(grace.unsigned_abs()).saturating_add(WAIT);
                // Released, so that their devices and exclusive CPUs are free too.
                kubelet.pods.wait_released(&victims, limit).await;
                if kubelet.cgroups.needs_weighing(&self.pod) {
                    kubelet.cgroups.weigh(&kubelet.pods.active(""));
                }
            }
            Err(Refusal { reason, message }) => {
                kubelet.event(&self.pod, None, true, &reason, message.clone());
                self.memory.ending = Some(Ending {
                    reason,
                    message,
                    grace_seconds: Some(0),
                    rejected: true,
                    disruption: None,
                });
            }
        }
    }

    /// Returns the pods that are preempted for this one.
    async fn decide(&self) -> Result<Vec<Arc<PodShared>>, Refusal> {
        let pods = &self.kubelet.pods;
        let mut changed = pods.subscribe();
        while !self.shared.is_static && !pods.may_admit_now(&self.shared) && changed.changed().await.is_ok() {
        }
        let (refusal, leaving) = loop {
            // A force-deleted pod is gone for the scheduler, but runs until the runtime has stopped it.
            let (leaving, staying): (Vec<_>, Vec<_>) =
                pods.holders(&self.shared.uid).into_iter().partition(|p| p.desired.lock().removed);
            let refusal = match self.try_admit(&self.kubelet.node(), leaving.is_empty()) {
                Err(refusal) => refusal,
                admitted => return admitted,
            };
            if leaving.is_empty() || !self.fits_beside(&staying) {
                break (refusal, leaving);
            }
            tracing::info!(pod = name_of(&self.pod), "waiting for force-deleted pods to stop");
            if !pods.wait_for_force_deleted(&leaving, &self.shared).await {
                return Ok(Vec::new());
            }
            pods.wait_released(&leaving, WAIT).await;
        };
        pods.wait_released(&leaving, WAIT).await;
        let mut node = self.kubelet.node();
        if refusal.is_affinity() && !self.shared.is_static {
            let nodes: isopod_client::Api<Node> = isopod_client::Api::all(self.kubelet.client.clone());
            if let Ok(Ok(fresh)) = tokio::time::timeout(WAIT, nodes.get(&self.kubelet.config.node_name)).await
            {
                node = Arc::new(fresh);
            }
        }
        self.try_admit(&node, true)
    }

    /// Whether the node would have room for the pod if it had only these others.
    fn fits_beside(&self, others: &[Arc<PodShared>]) -> bool {
        let allocated: Vec<Arc<Pod>> = others.iter().map(|p| p.allocated()).collect();
        let (node, pressure) = (self.kubelet.node(), *self.kubelet.conditions.pressure.read());
        admit::admit(
            &self.pod,
            self.shared.is_static,
            &node,
            allocated.iter().map(|other| &**other),
            pressure,
        )
        .is_ok()
    }

    fn try_admit(&self, node: &Node, may_preempt: bool) -> Result<Vec<Arc<PodShared>>, Refusal> {
        let (kubelet, pod, is_static) = (&self.kubelet, &*self.pod, self.shared.is_static);
        if kubelet.conditions.stops.load(Ordering::Relaxed) {
            return Err(shutdown::refusal());
        }
        kubelet.config.unsafe_sysctls.admit(pod)?;
        apparmor::admit(pod, security::has_apparmor)?;
        let _one_at_a_time = kubelet.pods.admission.lock();
        let holders = kubelet.pods.holders(&self.shared.uid);
        let allocated: Vec<Arc<Pod>> = holders.iter().map(|p| p.allocated()).collect();
        let others = || allocated.iter().map(|other| &**other);
        let pressure = *kubelet.conditions.pressure.read();
        let mut victims = Vec::new();
        match admit::admit(pod, is_static, node, others(), pressure) {
            Err(refusal) if may_preempt && refusal.is_shortfall() && admit::is_critical(pod, is_static) => {
                let short = admit::shortfalls(pod, node, others());
                let candidates: Vec<(&Pod, bool)> =
                    others().zip(holders.iter().map(|p| p.is_static)).collect();
                for index in preempt::victims(pod, &candidates, &short)? {
                    let ending = preempt::ending();
                    kubelet.event(&allocated[index], None, true, &ending.reason, ending.message.clone());
                    let resource = short.first().map_or("", |first| first.resource.as_str());
                    metrics::PREEMPTIONS.with_label_values(&[resource]).inc();
                    holders[index].change(|desired| desired.ending = Some(ending));
                    victims.push(holders[index].clone());
                }
            }
            verdict => verdict?,
        }
        self.shared.view.write().lifecycle.admit();
        Ok(victims)
    }
}
