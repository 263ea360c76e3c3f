//! Kubelet flags for the CPU, memory and topology managers.

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use isopod_kubelet::numa::cpu_manager::Options;
use isopod_kubelet::numa::hints::Policy;
use isopod_kubelet::reserve;
use std::collections::BTreeMap;
use std::time::Duration;

/// Flags that are not set keep the kubelet's defaults.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct Placing {
    /// CPU manager policy; static gives exclusive CPUs to Guaranteed containers that request whole CPUs [default: none]
    #[arg(long, value_parser = ["none", "static"])]
    #[arg(value_name = "POLICY", help_heading = "CPU, memory and topology managers")]
    cpu_manager_policy: Option<String>,
    /// CPU manager policy options, e.g. full-pcpus-only=true
    #[arg(long, value_delimiter = ',')]
    #[arg(value_name = "LIST", help_heading = "CPU, memory and topology managers")]
    cpu_manager_policy_options: Vec<String>,
    /// Interval at which the CPU manager reconciles running containers [default: 10s]
    #[arg(long, value_parser = isopod_api::duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "CPU, memory and topology managers")]
    cpu_manager_reconcile_period: Option<Duration>,
    /// Memory manager policy; Static allocates the memory of Guaranteed containers from as few NUMA nodes as possible
    /// [default: None]
    #[arg(long, value_parser = ["None", "Static"])]
    #[arg(value_name = "POLICY", help_heading = "CPU, memory and topology managers")]
    memory_manager_policy: Option<String>,
    /// Memory reserved for the system on each NUMA node, e.g. 0:memory=1Gi,hugepages-2Mi=64Mi;1:memory=1Gi
    #[arg(long, value_delimiter = ';')]
    #[arg(value_name = "LIST", help_heading = "CPU, memory and topology managers")]
    reserved_memory: Vec<String>,
    /// Topology manager policy for the NUMA alignment of CPUs, memory and devices [default: none]
    #[arg(long, value_parser = ["none", "best-effort", "restricted", "single-numa-node"])]
    #[arg(value_name = "POLICY", help_heading = "CPU, memory and topology managers")]
    topology_manager_policy: Option<String>,
    /// Topology manager policy options, e.g. prefer-closest-numa-nodes=true
    #[arg(long, value_delimiter = ',')]
    #[arg(value_name = "LIST", help_heading = "CPU, memory and topology managers")]
    topology_manager_policy_options: Vec<String>,
    /// Whether resources are aligned per container or per pod
    #[arg(long, value_parser = ["container", "pod"])]
    #[arg(value_name = "SCOPE", help_heading = "CPU, memory and topology managers")]
    topology_manager_scope: Option<String>,
}

fn pairs<'a>(flag: &str, list: &'a [String]) -> Result<Vec<(&'a str, &'a str)>> {
    let list = list.iter().filter(|text| !text.is_empty());
    list.map(|text| text.split_once('=').with_context(|| format!("--{flag}: {text:?} is not name=value")))
        .collect()
}

/// Groups reservations by NUMA node; each group starts with `NUMBER:`.
fn by_node(list: &[String]) -> Result<BTreeMap<u32, BTreeMap<String, i64>>> {
    let mut out: BTreeMap<u32, BTreeMap<String, i64>> = BTreeMap::new();
    let mut node = None;
    for word in list.iter().flat_map(|text| text.split(',')).filter(|word| !word.is_empty()) {
        let bad = || format!("--reserved-memory: {word:?} is not of the form 0:memory=1Gi");
        let (number, rest) = word.split_once(':').map_or((None, word), |(number, rest)| (Some(number), rest));
        if let Some(number) = number {
            node = Some(number.trim().parse::<u32>().with_context(bad)?);
        }
        let (name, amount) = rest.split_once('=').with_context(bad)?;
        ensure!(name == "memory" || name.starts_with("hugepages-"), bad());
        // Huge pages are read as memory is.
        let amount =
            reserve::parse([("memory", amount)].into_iter()).map_err(|why| anyhow!("{}: {why}", bad()))?;
        let amount = amount.into_values().next().unwrap_or(0);
        out.entry(node.with_context(bad)?).or_default().insert(name.to_owned(), amount);
    }
    Ok(out)
}

impl Placing {
    /// Applies the flags.
    pub(super) fn apply(&self, to: &mut isopod_kubelet::Placing) -> Result<()> {
        let options = pairs("cpu-manager-policy-options", &self.cpu_manager_policy_options)?;
        let options = Options::parse(options.into_iter())
            .map_err(|why| anyhow!("--cpu-manager-policy-options: {why}"))?;
        to.cpus = (self.cpu_manager_policy.as_deref() == Some("static")).then_some(options);
        to.reconcile = self.cpu_manager_reconcile_period.unwrap_or(to.reconcile);
        let apart = by_node(&self.reserved_memory)?;
        to.memory = (self.memory_manager_policy.as_deref() == Some("Static")).then_some(apart);
        to.whole_pods = self.topology_manager_scope.as_deref() == Some("pod");
        if let Some(policy) = &self.topology_manager_policy {
            to.topology = policy.parse().map_err(|why| anyhow!("--topology-manager-policy: {why}"))?;
        }
        for (name, value) in pairs("topology-manager-policy-options", &self.topology_manager_policy_options)?
        {
            let bad =
                || format!("--topology-manager-policy-options: bad value for option {name:?}: {value:?}");
            match name {
                "prefer-closest-numa-nodes" => to.closest = value.parse().with_context(bad)?,
                "max-allowable-numa-nodes" => {
                    to.nodes_max = value.parse().with_context(bad)?;
                    ensure!(to.nodes_max >= 8, "{}: the minimum is 8", bad());
                }
                _ => {
                    return Err(anyhow!(
                        "--topology-manager-policy-options: unknown Topology Manager Policy option: {name:?}"
                    ));
                }
            }
        }
        ensure!(
            !(options.align_by_socket && to.cpus.is_some() && to.topology == Policy::SingleNumaNode),
            "--cpu-manager-policy-options: align-by-socket is incompatible with \
             --topology-manager-policy single-numa-node"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        placing: Placing,
    }

    fn parse_flags(words: &[&str]) -> Result<isopod_kubelet::Placing, String> {
        let flags = Flags::try_parse_from(["kubelet"].iter().chain(words)).expect("flags").placing;
        let mut to = isopod_kubelet::Placing::default();
        flags.apply(&mut to).map(|()| to).map_err(|error| error.to_string())
    }

    #[test]
    fn cpu_memory_and_topology_manager_flags_are_parsed_and_validated() {
        let none = parse_flags(&[]).expect("nothing");
        assert!(none.cpus.is_none() && none.memory.is_none() && none.topology == Policy::None);
        let all = parse_flags(&[
            "--cpu-manager-policy=static",
            "--cpu-manager-policy-options=full-pcpus-only=true,strict-cpu-reservation=true",
            "--memory-manager-policy=Static",
            "--reserved-memory=0:memory=1Gi,hugepages-2Mi=64Mi;1:memory=2Gi",
            "--topology-manager-policy=restricted",
            "--topology-manager-scope=pod",
            "--topology-manager-policy-options=prefer-closest-numa-nodes=true",
        ])
        .expect("flags");
        let cpus = all.cpus.expect("static");
        assert!(cpus.full_cores_only && cpus.strict_reservation && !cpus.distribute_nodes);
        let memory = all.memory.expect("static");
        assert_eq!((memory[&0]["hugepages-2Mi"], memory[&1]["memory"]), (64 << 20, 2 << 30));
        assert!(all.topology == Policy::Restricted && all.whole_pods && all.closest);
        // In the form that a configuration file produces, with only commas.
        let memory =
            parse_flags(&["--memory-manager-policy=Static", "--reserved-memory=0:memory=1Gi,1:memory=2Gi"]);
        assert_eq!(memory.expect("flags").memory.expect("static")[&1]["memory"], 2 << 30);
        for wrong in [
            &["--cpu-manager-policy-options=nope=true"][..],
            &["--reserved-memory=memory=1Gi"],
            &["--topology-manager-policy-options=max-allowable-numa-nodes=4"],
            &[
                "--cpu-manager-policy=static",
                "--cpu-manager-policy-options=align-by-socket=true",
                "--topology-manager-policy=single-numa-node",
            ],
        ] {
            assert!(parse_flags(wrong).is_err(), "{wrong:?}");
        }
    }
}
