//! Prints a plan: what is carried over, what changes, what is lost, and how to go back.

use std::fmt::{Display, Formatter, Result};
use std::path::Path;

use ipnet::IpNet;

use crate::objects::Action;
use crate::plan::Plan;

fn size(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

fn ranges(all: &[IpNet]) -> String {
    all.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
}

impl Plan {
    fn carried_over(&self, f: &mut Formatter<'_>) -> Result {
        let cluster = &self.cluster;
        writeln!(f, "\nCarried over:")?;
        writeln!(f, "  {} objects, from {}", cluster.objects.count(), cluster.datastore.display())?;
        if let count @ 1.. = cluster.objects.count_kms() {
            writeln!(f, "  {count} more objects, unchecked: the server needs their KMS plugin")?;
        }
        writeln!(f, "  the CAs and service account keys, so that kubeconfigs and tokens keep working")?;
        if cluster.objects.encryption_config().is_some() {
            writeln!(f, "  the encryption configuration, with its keys")?;
        }
        for volume in &self.volumes {
            writeln!(
                f,
                "  volume {} ({}), copied from {}",
                volume.label,
                size(volume.bytes),
                volume.from.display()
            )?;
        }
        if let (Some(root), Some(images)) = (&cluster.containerd_root, &self.images) {
            writeln!(f, "  {} images, from {}", images.count(), root.display())?;
        }
        for file in cluster.files.iter().filter(|file| !file.path.starts_with(Path::new("pki"))) {
            writeln!(f, "  file {}", file.path.display())?;
        }
        Ok(())
    }

    fn settings(&self, f: &mut Formatter<'_>) -> Result {
        let cluster = &self.cluster;
        writeln!(f, "\nSettings that the data directory remembers:\n  node-name: {}", cluster.node_name)?;
        if !cluster.cluster_cidrs.is_empty() {
            writeln!(f, "  cluster-cidr: {}", ranges(&cluster.cluster_cidrs))?;
        }
        writeln!(f, "  service-cluster-ip-range: {}", ranges(&cluster.service_cidrs))?;
        for (flag, values) in &cluster.settings.0 {
            let is_secret = flag.ends_with("token") || flag.contains("secret");
            writeln!(f, "  {flag}: {}", if is_secret { "(hidden)".to_owned() } else { values.join(",") })?;
        }
        Ok(())
    }

    fn changes(&self, f: &mut Formatter<'_>) -> Result {
        writeln!(f, "\nChanged objects:")?;
        for change in self.cluster.objects.changes() {
            writeln!(f, "  {}", change.reason)?;
            for (action, object) in &change.objects {
                let verb = match action {
                    Action::Add => "add",
                    Action::Edit => "edit",
                    Action::Remove => "remove",
                };
                writeln!(f, "    {verb} {object}")?;
            }
        }
        Ok(())
    }
}

impl Display for Plan {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let cluster = &self.cluster;
        writeln!(f, "Import of the {} cluster into {}", cluster.distribution, self.data_dir.display())?;
        self.carried_over(f)?;
        self.settings(f)?;
        self.changes(f)?;
        writeln!(f, "\nNot carried over:")?;
        writeln!(
            f,
            "  Running containers, their logs and their emptyDir volumes. Pods restart as after a reboot."
        )?;
        cluster.not_carried_over.iter().try_for_each(|note| writeln!(f, "  {note}"))?;
        writeln!(
            f,
            "\nThe import changes none of {}'s files. To go back to the cluster as it is now:",
            cluster.distribution
        )?;
        writeln!(f, "  isopod down --data-dir {}", self.data_dir.display())?;
        cluster.start_commands.iter().try_for_each(|command| writeln!(f, "  {command}"))
    }
}
