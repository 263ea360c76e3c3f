//! The source for a k3s server.
//!
//! The paths are those of k3s' `pkg/daemons/control/deps`, `pkg/etcd` and `install.sh`. k3s also keeps its keys in the
//! datastore, encrypted with the token, and writes them to the files that are read here at every start.

use isopod_api::view::{AnyObject, View as _};
mod config;
mod datastore;
mod flags;
mod kine;
mod kubelet;
mod manifests;
mod other_files;
mod packaged;
mod settings;
mod unit;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use x509_parser::pem::parse_x509_pem;

use crate::cluster::{Cluster, Settings};
use crate::credentials::{Ca, Credentials, ServiceAccountKeys, alternative_names};
use crate::error::Error;
use crate::objects::Objects;
use crate::remnants::{KUBELET_ROOT, Uninstaller};
use crate::root::{Root, read_optional, read_text};
use config::Config;
use datastore::Datastore;
use flags::Flags;

const DATA_DIR: &str = "/var/lib/rancher/k3s";
const CONFIG_DIR: &str = "/etc/rancher/k3s";
const CLUSTER_CIDR: &str = "10.42.0.0/16";
const SERVICE_CIDR: &str = "10.43.0.0/16";

/// Where the cluster is.
#[derive(Debug, Clone)]
pub struct Options {
    /// The file system with `/etc/rancher/k3s`.
    pub root: Root,
    /// k3s' data directory, instead of the one that its configuration names.
    pub data_dir: Option<PathBuf>,
    /// k3s' configuration file, instead of the one that its unit names.
    pub config: Option<PathBuf>,
    /// An etcd snapshot to read instead of the datastore.
    pub snapshot: Option<PathBuf>,
    /// This machine's host name, which names the node unless k3s' files have another name.
    pub hostname: String,
}

/// Reads the cluster, and leaves out what would not work without k3s.
///
/// # Errors
/// There is no k3s server, its datastore is not supported, or one of its files is damaged.
pub fn read(options: &Options) -> Result<Cluster, Error> {
    let root = &options.root;
    let Config { mut flags, has_unit, other_variables } = Config::read(root, options.config.as_deref())?;
    let data_dir =
        options.data_dir.clone().unwrap_or_else(|| root.join(flags.get("data-dir").unwrap_or(DATA_DIR)));
    let server = require_server(&data_dir)?;
    let datastore = match &options.snapshot {
        Some(file) => Datastore::Snapshot(file.clone()),
        None => Datastore::find(root, &server, flags.get("datastore-endpoint"))?,
    };
    let mut api_server = flags.take_component("kube-apiserver-arg");
    let encryption = match api_server.take("encryption-provider-config") {
        Some(file) => Some(read_text(&root.join(file))?),
        None => read_optional(&server.join("cred/encryption-config.json"))?,
    };
    let mut objects = Objects::new(datastore.read()?, encryption)?;
    let node_name = node_name(&data_dir, &flags, &options.hostname)?;

    let mut names = alternative_names(&server.join("tls/serving-kube-apiserver.crt"))?;
    let (served, invalid): (Vec<_>, Vec<_>) =
        served_names(&objects).into_iter().partition(|name| is_host(name));
    names.extend(served);
    let mut notes = packaged::remove(&mut objects)?;
    if !invalid.is_empty() {
        notes.push(format!("These names in the Secret k3s-serving, which are not valid: {invalid:?}."));
    }
    if !has_unit {
        match objects.get("", "Node", "", &node_name).as_ref().and_then(config::recorded_flags) {
            Some(recorded) => {
                flags = recorded;
                api_server = flags.take_component("kube-apiserver-arg");
                api_server.take("encryption-provider-config");
            }
            None => {
                notes.push("k3s' command line, since there is no k3s.service: check the settings.".to_owned())
            }
        }
    }
    if !other_variables.is_empty() {
        let names = other_variables.join(", ");
        notes
            .push(format!("These variables in k3s' environment: {names}. Set an HTTP proxy for isopod too."));
    }
    let disabled = flags.clone().take_list("disable");
    // Other nodes may have the default data directory.
    let mut directories = vec![CONFIG_DIR, DATA_DIR, KUBELET_ROOT];
    directories.extend(flags.get("data-dir").filter(|path| !Path::new(path).starts_with(DATA_DIR)));
    let directories = directories.into_iter().map(PathBuf::from).collect();
    let mut cluster = Cluster {
        distribution: "k3s",
        root: root.clone(),
        datastore: datastore.path().to_owned(),
        objects,
        credentials: credentials(root, &server.join("tls"), &mut api_server)?,
        node_name,
        cluster_cidrs: cidrs(&mut flags, "cluster-cidr", CLUSTER_CIDR)?,
        service_cidrs: cidrs(&mut flags, "service-cidr", SERVICE_CIDR)?,
        settings: Settings::default(),
        files: manifests::read(&server.join("manifests"), &disabled, &mut notes)?,
        containerd_root: containerd_root(&data_dir, &mut flags, &mut notes),
        not_carried_over: notes,
        stop_commands: vec!["systemctl disable --now k3s".into(), "k3s-killall.sh".into()],
        start_commands: vec!["systemctl enable --now k3s".into()],
        uninstaller: Uninstaller { command: "`k3s-uninstall.sh` (or `k3s-agent-uninstall.sh`)", directories },
    };
    if server.join("db/etcd/member").exists() {
        settings::snapshots(&mut flags, &mut cluster);
    }
    settings::tokens(&server, &mut cluster)?;
    settings::apply(flags, api_server, &data_dir, &mut cluster)?;
    for name in names.iter().filter(|name| !is_built_in_name(name)) {
        cluster.settings.add("tls-san", name);
    }
    let other_files = other_files::note(&cluster, &data_dir, &root.join(CONFIG_DIR))?;
    cluster.not_carried_over.extend(other_files);
    Ok(cluster)
}

/// The `server` directory in a data directory.
fn require_server(data_dir: &Path) -> Result<PathBuf, Error> {
    let server = data_dir.join("server");
    let tls = server.join("tls");
    if tls.try_exists().map_err(Error::io("read", &tls))? {
        return Ok(server);
    }
    let advice = match data_dir.join("agent").exists() {
        true => "this is an agent, which joins the imported cluster with `isopod agent`",
        false => "pass its data directory with --k3s-data-dir",
    };
    Err(Error::Refused(format!("found no k3s server in {}: {advice}", data_dir.display())))
}

/// The kubelet's certificate has the name that the node had, whatever `--with-node-id` and the host name made it.
fn node_name(data_dir: &Path, flags: &Flags, hostname: &str) -> Result<String, Error> {
    let certified = read_optional(&data_dir.join("agent/client-kubelet.crt"))?.and_then(|text| {
        let (_, pem) = parse_x509_pem(text.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
        name.strip_prefix("system:node:").map(str::to_owned)
    });
    Ok(certified.unwrap_or_else(|| flags.get("node-name").unwrap_or(hostname).to_lowercase()))
}

/// The directory of k3s' own containerd, if k3s uses it. An external runtime keeps its images, and stays in use.
fn containerd_root(data_dir: &Path, flags: &mut Flags, notes: &mut Vec<String>) -> Option<PathBuf> {
    if flags.take_switch("docker") {
        notes.push(
            "Docker's images: use `docker save` and `isopod image import` for those in no registry."
                .to_owned(),
        );
        return None;
    }
    flags.get("container-runtime-endpoint").is_none().then(|| data_dir.join("agent/containerd"))
}

fn credentials(root: &Root, tls: &Path, api_server: &mut Flags) -> Result<Credentials, Error> {
    let ca = |name: &str| Ca::read(&tls.join(format!("{name}-ca.crt")), &tls.join(format!("{name}-ca.key")));
    // The first key in it signs, and the others are from before a rotation.
    let own = tls.join("service.key");
    let signing =
        api_server.take("service-account-signing-key-file").map_or(own.clone(), |file| root.join(file));
    let others = api_server.take_list("service-account-key-file");
    let files: Vec<PathBuf> = [own].into_iter().chain(others.iter().map(|file| root.join(file))).collect();
    let verifying = files.iter().map(|file| Ok((file.as_path(), read_text(file)?)));
    let verifying: Vec<_> = verifying.collect::<Result<_, Error>>()?;
    Ok(Credentials {
        client_ca: ca("client")?,
        serving_ca: ca("server")?,
        front_proxy_ca: ca("request-header")?,
        service_account_keys: ServiceAccountKeys::new((&signing, read_text(&signing)?), &verifying)?,
    })
}

fn cidrs(flags: &mut Flags, name: &str, default: &str) -> Result<Vec<IpNet>, Error> {
    let mut texts = flags.take_list(name);
    if texts.is_empty() {
        texts.push(default.to_owned());
    }
    let parse = |text: &String| match text.parse::<IpNet>() {
        Ok(cidr) => Ok(cidr.trunc()),
        Err(_) => Err(Error::Refused(format!("k3s' --{name} has {text:?}, which is not a CIDR"))),
    };
    texts.iter().map(parse).collect()
}

/// The names in the certificate that k3s serves, which keeps every name that it was ever given.
fn served_names(objects: &Objects) -> Vec<String> {
    let secret =
        objects.get("", "Secret", "kube-system", "k3s-serving").map(AnyObject::into_json).unwrap_or_default();
    let annotations = secret.metadata().annotations().to_map().into_iter();
    annotations.filter(|(key, _)| key.starts_with("listener.cattle.io/cn-")).map(|(_, name)| name).collect()
}

fn is_host(name: &str) -> bool {
    let domain = name.strip_prefix("*.").unwrap_or(name).to_lowercase();
    name.parse::<IpAddr>().is_ok() || isopod_api::names::is_dns1123_subdomain(&domain).is_empty()
}

/// Whether the API server's certificate has the name without `--tls-san`.
fn is_built_in_name(name: &str) -> bool {
    ["localhost", "127.0.0.1", "::1", "kubernetes", "kubernetes.default"].contains(&name)
        || name.starts_with("kubernetes.default.svc")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_a_server_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let options = Options { root, data_dir: None, config: None, snapshot: None, hostname: "n".into() };
        let error = || read(&options).err().unwrap().to_string();
        assert!(error().contains("var/lib/rancher/k3s: pass its data directory"), "{}", error());
        let drop_ins = directory.path().join("etc/rancher/k3s/config.yaml.d");
        for path in [&drop_ins, &directory.path().join("moved/agent")] {
            std::fs::create_dir_all(path).unwrap();
        }
        std::fs::write(drop_ins.join("a.YML"), "\u{feff}data-dir: /moved\r\n").unwrap();
        assert!(error().contains("moved: this is an agent"), "{}", error());
        std::fs::write(drop_ins.join("b.yaml"), "--disable traefik").unwrap();
        assert!(error().contains("b.yaml is damaged: it is not a map of flags"), "{}", error());
    }
}
