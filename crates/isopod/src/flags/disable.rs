//! `--disable`: switches off the built-in counterpart of a component that k3s packages.

use clap::ValueEnum;

/// A component by k3s's name.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum PackagedComponent {
    /// Same as --ingress=false
    Traefik,
    /// Assign no addresses to LoadBalancer Services
    Servicelb,
    /// Create no default StorageClass, and provision no local volumes
    LocalStorage,
    /// The built-in DNS server stays until another one backs the kube-dns Service
    Coredns,
    /// The built-in metrics API stays until an APIService replaces it
    MetricsServer,
    /// No RuntimeClasses are created in any case
    Runtimes,
}

/// Switches off the component of this name, through the flags `--ingress` and `--controllers`. Returns a warning if that
/// does not have its full effect.
pub(crate) fn disable(name: &str, ingress: &mut bool, controllers: &mut Vec<String>) -> Option<String> {
    match (name.trim(), PackagedComponent::from_str(name.trim(), false)) {
        (_, Ok(component)) => component.disable(ingress, controllers).map(str::to_owned),
        ("", _) => None,
        (name, _) => Some(format!(
            "--disable {name} has no effect: no built-in component has this name; to skip an add-on, \
             create the file {name}.yaml.skip beside it"
        )),
    }
}

impl PackagedComponent {
    /// Changes the flags `--ingress` and `--controllers`. Returns a warning if the counterpart keeps running.
    fn disable(self, ingress: &mut bool, controllers: &mut Vec<String>) -> Option<&'static str> {
        // The first entry that names a controller counts.
        let mut stop = |name: &str| controllers.insert(0, format!("-{name}"));
        match self {
            Self::Traefik => *ingress = false,
            Self::Servicelb => stop("service-lb-controller"),
            Self::LocalStorage => stop("local-volume-provisioner"),
            Self::Coredns => {
                return Some(
                    "--disable coredns: the built-in DNS server answers until the kube-dns Service has a selector",
                );
            }
            Self::MetricsServer => {
                return Some(
                    "--disable metrics-server: the built-in metrics API answers until an APIService replaces it",
                );
            }
            Self::Runtimes => {}
        }
        None
    }
}
