//! Translates the flags of kubeadm's control plane pods into credentials and settings.
//!
//! Each function removes the flags that it handles. What remains of the API server's flags is offered to `isopod server`
//! under the same names, and what remains of the others is reported.

use std::path::{Path, PathBuf};

use ipnet::IpNet;
use isopod_etcd::snapshot::Contents;

use super::manifest::{Flags, StaticPod};
use crate::cluster::Settings;
use crate::credentials::{Ca, Credentials, ServiceAccountKeys, alternative_names};
use crate::error::Error;
use crate::root::read_text;

/// Flags that connect the API server to other components, or that have the value which isopod uses.
const API_SERVER_WIRING: [&str; 15] = [
    "advertise-address",
    "allow-privileged=true",
    "authorization-mode=Node,RBAC",
    "enable-admission-plugins=NodeRestriction",
    "enable-aggregator-routing",
    "enable-bootstrap-token-auth=true",
    "etcd-*",
    "kubelet-*",
    "profiling=false",
    "proxy-client-*",
    "requestheader-*",
    "runtime-config=",
    "secure-port=6443",
    "tls-private-key-file",
    "v",
];
/// The same for the controller manager and the scheduler.
const COMPONENT_WIRING: [&str; 17] = [
    "allocate-node-cidrs",
    "authentication-kubeconfig",
    "authorization-kubeconfig",
    "bind-address",
    "client-ca-file",
    "cluster-name",
    "cluster-signing-cert-file",
    "cluster-signing-key-file",
    "controllers=*,bootstrapsigner,tokencleaner",
    "kubeconfig",
    "leader-elect*",
    "profiling=false",
    "requestheader-*",
    "root-ca-file",
    "service-*",
    "use-service-account-credentials",
    "v",
];
/// Flags of the controller manager that `isopod server` has too.
const CONTROLLER_SETTINGS: [&str; 2] = ["node-monitor-grace-period", "terminated-pod-gc-threshold"];

/// Parses one CIDR, or one per IP family.
pub(super) fn ranges(flag: &str, text: &str) -> Result<Vec<IpNet>, Error> {
    let parsed = text.split(',').map(|range| range.trim().parse().map(|range: IpNet| range.trunc()));
    parsed
        .collect::<Result<_, _>>()
        .map_err(|_| Error::Refused(format!("--{flag}={text} is not a list of CIDRs")))
}

pub(super) fn credentials(api: &mut StaticPod) -> Result<Credentials, Error> {
    let mut ca = |flag| {
        let certificate = api.take_file(flag)?;
        Ca::read(&certificate, &certificate.with_extension("key"))
    };
    let (client_ca, front_proxy_ca) = (ca("client-ca-file")?, ca("requestheader-client-ca-file")?);
    let signing = api.take_file("service-account-signing-key-file")?;
    let files = api.flags.take_all("service-account-key-file");
    let files =
        files.iter().flat_map(|list| list.split(',')).map(|file| api.file("service-account-key-file", file));
    let files: Vec<PathBuf> = files.collect::<Result<_, _>>()?;
    let verifying = files.iter().map(|file| Ok((file.as_path(), read_text(file)?)));
    let verifying: Vec<_> = verifying.collect::<Result<_, Error>>()?;
    let service_account_keys = ServiceAccountKeys::new((&signing, read_text(&signing)?), &verifying)?;
    Ok(Credentials { serving_ca: client_ca.clone(), client_ca, front_proxy_ca, service_account_keys })
}

/// Reads the snapshot if there is one, else the data directory of the etcd pod. Returns which it was.
pub(super) fn datastore(
    api: &mut StaticPod,
    etcd: Option<&mut StaticPod>,
    snapshot: Option<&Path>,
) -> Result<(PathBuf, Contents), Error> {
    if api.flags.take("etcd-prefix").is_some_and(|prefix| prefix.trim_matches('/') != "registry") {
        return Err(Error::Refused("an --etcd-prefix other than /registry is not supported".into()));
    }
    if api.flags.take("etcd-servers-overrides").is_some() {
        return Err(Error::Refused(
            "--etcd-servers-overrides is not supported: objects are in several stores".into(),
        ));
    }
    let ask_for_snapshot = |why: &str| {
        Error::Refused(format!("{why}: pass a file from `etcdctl snapshot save` with --etcd-snapshot"))
    };
    let (operation, path, contents) = match (snapshot, etcd) {
        (Some(file), _) => ("read the etcd snapshot", file.to_owned(), Contents::from_snapshot(file)),
        (None, Some(etcd)) => {
            let directory = etcd.take_file("data-dir")?;
            if !directory.join("member/snap/db").exists() {
                return Err(ask_for_snapshot(&format!("{} has no etcd database", directory.display())));
            }
            let contents = Contents::from_data_dir(&directory);
            ("read the etcd data directory", directory, contents)
        }
        (None, None) => return Err(ask_for_snapshot("the cluster's etcd is not on this machine")),
    };
    match contents {
        Ok(contents) => Ok((path, contents)),
        Err(isopod_etcd::snapshot::SnapshotError::NoHash) => {
            Err(Error::damaged(&path, "it does not end in the checksum that `etcdctl snapshot save` writes"))
        }
        Err(source) => Err(Error::Store { operation, path, source }),
    }
}

/// Turns the API server's remaining flags into settings.
pub(super) fn api_server_settings(
    mut api: StaticPod,
    domain: &str,
    settings: &mut Settings,
) -> Result<(), Error> {
    let service = format!("kubernetes.default.svc.{domain}");
    let built_in = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", service.as_str()];
    for name in alternative_names(&api.take_file("tls-cert-file")?)? {
        if !built_in.contains(&name.as_str()) {
            settings.add("tls-san", name);
        }
    }
    api.flags.discard(&API_SERVER_WIRING);
    if let Some(port) = api.flags.take("secure-port") {
        settings.set("https-port", port);
    }
    if api
        .flags
        .0
        .get("service-account-issuer")
        .is_some_and(|issuers| *issuers == [format!("https://{service}")])
    {
        api.flags.take("service-account-issuer");
    }
    for (flag, values) in &api.flags.0 {
        for value in values {
            match api.host_path(value) {
                Some(path) => settings.add(flag, path.display()),
                None => settings.add(flag, value),
            }
        }
    }
    Ok(())
}

/// Takes the settings from the controller manager's flags, and returns the pod CIDRs.
pub(super) fn controller_settings(flags: &mut Flags, settings: &mut Settings) -> Result<Vec<IpNet>, Error> {
    for flag in CONTROLLER_SETTINGS {
        if let Some(value) = flags.take(flag) {
            settings.set(flag, value);
        }
    }
    flags.take("cluster-cidr").map_or(Ok(Vec::new()), |text| ranges("cluster-cidr", &text))
}

/// A note about the flags of the controller manager or the scheduler that were not handled.
pub(super) fn unhandled(component: &str, mut flags: Flags) -> Option<String> {
    flags.discard(&COMPONENT_WIRING);
    let names: Vec<String> = flags.0.keys().map(|name| format!("--{name}")).collect();
    (!names.is_empty()).then(|| format!("These flags of {component}: {}.", names.join(", ")))
}
