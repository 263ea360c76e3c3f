//! Checks that the parts of a source belong together, and decides what the data directory will contain.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use isopod_api::kind::ApiObject;
use isopod_api::release::Release;
use isopod_api::release::cluster::ClusterVersion;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{ConfigMap, Node, Service};
use jiff::Timestamp;

use crate::addons::{self, SYSTEM};
use crate::cluster::{Cluster, DataFile};
use crate::error::Error;
use crate::images::SourceImages;
use crate::volumes::{self, Volume};
use crate::{remnants, running};

/// An import that has been checked and not begun. Its `Display` is the report for the administrator.
pub struct Plan {
    /// The cluster as it will be written.
    pub cluster: Cluster,
    pub(crate) data_dir: PathBuf,
    pub(crate) volumes: Vec<Volume>,
    /// `None` if there are none to import.
    pub(crate) images: Option<Box<dyn SourceImages>>,
}

impl Plan {
    /// Plans the import of a cluster into `data_dir`. Writes nothing.
    /// `read_images` lists the images below containerd's root directory.
    ///
    /// # Errors
    /// The objects are another cluster's or a later version's, a CA has expired, or a volume cannot be read.
    pub fn new<I: SourceImages + 'static>(
        mut cluster: Cluster,
        data_dir: &Path,
        now: Timestamp,
        read_images: impl FnOnce(&Path) -> Result<I, Error>,
    ) -> Result<Self, Error> {
        cluster.credentials.check(now)?;
        check_same_cluster(&cluster)?;
        let node = own_node(&cluster)?;
        note_other_nodes(&mut cluster);
        let Cluster {
            objects,
            settings,
            files,
            not_carried_over: notes,
            root,
            credentials,
            containerd_root,
            ..
        } = &mut cluster;
        if let Some(address) = addons::replace_dns(objects, notes)?
            && !settings.has("cluster-dns")
        {
            settings.set("cluster-dns", address);
        }
        let volumes = volumes::adopt(objects, &node, (&*root, data_dir), notes)?;
        addons::keep_default_storage_class(objects, now)?;
        addons::adjust_defaults(objects, settings);
        files.extend(credentials.files());
        files.extend(objects.encryption_config().map(|text| DataFile {
            path: "pki/encryption-config.yaml".into(),
            content: text.to_owned(),
            flag: None,
        }));
        if !objects.foreign_prefixes.is_empty() {
            let prefixes = Vec::from_iter(objects.foreign_prefixes.iter().map(String::as_str)).join(", ");
            notes.push(format!("The keys that other programs have in the datastore, below: {prefixes}."));
        }
        // Unlike objects and volumes, images can be had again.
        let images = containerd_root.as_deref().map(read_images).transpose().unwrap_or_else(|error| {
            notes.push(format!("Images, which are pulled again: {error}."));
            None
        });
        let skipped = images.iter().flat_map(|images| images.skipped());
        notes.extend(skipped.map(|(name, why)| format!("The image {name}: {why}.")));
        let images = images
            .filter(|images| images.count() > 0)
            .map(|images| Box::new(images) as Box<dyn SourceImages>);
        let remnants = remnants::notes(&cluster);
        cluster.not_carried_over.extend(remnants);
        Ok(Self { cluster, data_dir: data_dir.to_owned(), volumes, images })
    }

    /// Fails if parts of a cluster are still active on this machine.
    ///
    /// # Errors
    /// The text names them, and how to stop them.
    pub fn check_stopped(&self) -> Result<(), Error> {
        let remains = Vec::from_iter(running::leftovers(&self.cluster.datastore));
        if remains.is_empty() {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the cluster is still active on this machine ({}): stop it with `{}`, then import it",
            remains.join(", "),
            self.cluster.stop_commands.join(" && ")
        )))
    }
}

/// A snapshot may be that of another cluster than the keys and flags on this machine.
fn check_same_cluster(cluster: &Cluster) -> Result<(), Error> {
    let datastore = cluster.datastore.display();
    let Some(service) = cluster.objects.get("", "Service", "default", "kubernetes") else {
        return Err(Error::Refused(format!("{datastore} contains no Kubernetes cluster")));
    };
    let trusted = cluster.objects.get("", "ConfigMap", SYSTEM, "kube-root-ca.crt");
    if trusted.is_some_and(|map| {
        !cluster.credentials.serving_ca.is_in(map.json().view::<ConfigMap>().data().entry("ca.crt").text())
    }) {
        return Err(Error::Refused(format!(
            "{datastore} belongs to another cluster: its pods do not trust the CA on this machine"
        )));
    }
    let address = service.json().view::<Service>().spec().cluster_ip();
    let has_it = |range: &IpNet| address.parse().is_ok_and(|ip: IpAddr| range.contains(&ip));
    if !cluster.service_cidrs.first().is_some_and(has_it) {
        return Err(Error::Refused(format!(
            "the Service `kubernetes` in {datastore} has the address {address}, which is not in the configured Service \
             CIDR"
        )));
    }
    Ok(())
}

fn own_node(cluster: &Cluster) -> Result<AnyObject, Error> {
    let (name, nodes) = (&cluster.node_name, cluster.objects.list("", "Node"));
    for node in &nodes {
        // The fields of a later version would be lost at the next write of each object.
        let version = node.json().view::<Node>().status().node_info().kubelet_version();
        let own = ClusterVersion::UNRECORDED.release;
        if Release::of_version(version) > Some(own) {
            return Err(Error::Refused(format!(
                "the cluster runs Kubernetes {version}, which is later than isopod's {own} for imported clusters"
            )));
        }
    }
    if let Some(node) = nodes.iter().find(|node| node.name() == name) {
        return Ok(node.clone());
    }
    // A control plane without a kubelet has none.
    if nodes.is_empty() || cluster.settings.has("disable-agent") {
        return Ok(AnyObject::from_json(isopod_api::Value::Null));
    }
    let names: Vec<&str> = nodes.iter().map(AnyObject::name).collect();
    Err(Error::Refused(format!(
        "this machine is configured as the node {name:?}, but the cluster's nodes are: {}",
        names.join(", ")
    )))
}

fn note_other_nodes(cluster: &mut Cluster) {
    let mut others = cluster.objects.list("", "Node");
    others.retain(|node| node.name() != cluster.node_name);
    let (servers, workers): (Vec<_>, Vec<_>) =
        others.iter().partition(|node| node.labels().get("node-role.kubernetes.io/control-plane").is_some());
    for (nodes, what, advice) in [
        (
            servers,
            "control plane nodes",
            "Stop them before the import, or they go on as a second cluster. Then join them as servers",
        ),
        (
            workers,
            "worker nodes",
            "Their Services and pod network stop working. Stop them, and join them as agents",
        ),
    ] {
        let names: Vec<&str> = nodes.into_iter().map(AnyObject::name).collect();
        if !names.is_empty() {
            let note = format!("The other {what}: {}. {advice} under the same names.", names.join(", "));
            cluster.not_carried_over.push(note);
        }
    }
}
