//! Image and registry flags shared by servers, agents, the standalone kubelet and the runtime.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::flag_file;
use isopod_kubelet::{CredentialProviders, CredentialVerification};
use isopod_local_cluster::{NODE_HOST_LOOPBACK, REGISTRIES_FILE};
use isopod_runtime::images::{Proxies, Registries, RegistryFiles, SharedStores};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The registry settings of the built-in runtime.
#[derive(Args, Debug, Clone)]
pub(crate) struct RegistryFlags {
    /// Registry mirrors, certificates and credentials, in the format of k3s' registries.yaml [default:
    /// /etc/isopod/registries.yaml, if it exists]
    #[arg(long, value_name = "FILE", help_heading = "Images and registries")]
    private_registry: Option<PathBuf>,
    /// Directory with a hosts.toml for each registry, in containerd's format
    #[arg(
        long,
        default_value = "/etc/isopod/certs.d",
        value_name = "DIR",
        help_heading = "Images and registries"
    )]
    registry_config_path: PathBuf,
}

impl RegistryFlags {
    /// The runtime's registry configuration, with the proxies from the environment.
    pub(crate) fn load(&self) -> Registries {
        let files = RegistryFiles {
            file: self.private_registry.clone().unwrap_or_else(|| REGISTRIES_FILE.into()),
            is_file_given: self.private_registry.is_some(),
            directory: self.registry_config_path.clone(),
        };
        let proxies = Proxies::of_process().clone();
        // Only a node of a local cluster has it.
        let host_loopback = Some(PathBuf::from(NODE_HOST_LOOPBACK)).filter(|socket| socket.exists());
        let endpoints = move |image: &isopod_cri::Reference| {
            check_registry_files(&files)
                .map_err(|error| isopod_runtime::Error::Invalid(error.to_string()))?;
            files.endpoints(image).map(|mut endpoints| {
                for endpoint in &mut endpoints {
                    endpoint.host_loopback.clone_from(&host_loopback);
                }
                endpoints
            })
        };
        Registries { endpoints: Arc::new(endpoints), proxies, cluster: None }
    }
}

/// Fails if another user controls a file that decides where images come from.
fn check_registry_files(files: &RegistryFiles) -> std::io::Result<()> {
    let entries = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten();
    if files.file.exists() {
        isopod_files::trusted::check(&files.file)?;
    }
    let mut found = entries(&files.directory).flat_map(|registry| entries(&registry.path()));
    found.try_for_each(|file| isopod_files::trusted::check_below(&files.directory, &file.path()))
}

/// Registry and image credential settings.
#[derive(Args, Debug, Clone)]
pub(crate) struct ImageFlags {
    #[command(flatten)]
    pub(crate) registries: RegistryFlags,
    /// When a pod's pull credentials are verified for an image that is already on the node: NeverVerify,
    /// NeverVerifyPreloadedImages, NeverVerifyAllowlistedImages or AlwaysVerify
    #[arg(
        long,
        default_value = "NeverVerifyPreloadedImages",
        value_name = "POLICY",
        help_heading = "Images and registries"
    )]
    image_pull_credentials_verification_policy: String,
    /// Images exempt from verification under NeverVerifyAllowlistedImages: full names without a tag, or prefixes ending
    /// in /*
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Images and registries")]
    preloaded_images_verification_allowlist: Vec<String>,
    /// CredentialProviderConfig file, or a directory of them, that maps images to credential provider plugins
    #[arg(long, value_name = "PATH", help_heading = "Images and registries")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory of credential provider plugin binaries
    #[arg(long, value_name = "DIR", help_heading = "Images and registries")]
    image_credential_provider_bin_dir: Option<PathBuf>,
    /// Image store that this node of a local cluster shares with others, and from which it removes nothing
    #[arg(long, hide = true, value_name = "DIR")]
    shared_image_store: Option<PathBuf>,
    /// Images from a local cluster's snapshot, which take precedence over --shared-image-store
    #[arg(long, hide = true, value_name = "DIR")]
    saved_image_store: Option<PathBuf>,
}

impl ImageFlags {
    /// The stores that replace the one in the data directory.
    pub(crate) fn shared_stores(&self) -> Result<Option<SharedStores>> {
        let (shared, saved) = (self.shared_image_store.clone(), self.saved_image_store.clone());
        ensure!(shared.is_some() || saved.is_none(), "--saved-image-store needs --shared-image-store");
        Ok(shared.map(|shared| SharedStores { shared, saved }))
    }

    /// The policy for verifying pull credentials of images already on the node.
    pub(crate) fn verification(&self) -> Result<CredentialVerification> {
        let policy = self.image_pull_credentials_verification_policy.as_str();
        let allowed = &self.preloaded_images_verification_allowlist;
        CredentialVerification::parse(policy, allowed).map_err(anyhow::Error::msg).context(
            "--image-pull-credentials-verification-policy, --preloaded-images-verification-allowlist",
        )
    }

    /// The image credential provider plugins.
    pub(crate) fn credential_providers(&self) -> Result<CredentialProviders> {
        const FLAG: &str = "image-credential-provider-config";
        let Some(path) = &self.image_credential_provider_config else {
            return Ok(CredentialProviders::default());
        };
        let directory = self.image_credential_provider_bin_dir.clone();
        let directory =
            directory.with_context(|| format!("--{FLAG} needs --image-credential-provider-bin-dir"))?;
        let mut all = CredentialProviders::new(directory);
        for file in flag_file::files(FLAG, path, &["json", "yaml", "yml"])? {
            let added = all.add(&flag_file::text(FLAG, &file)?).map_err(anyhow::Error::msg);
            added.with_context(|| format!("--{FLAG}: {}", file.display()))?;
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn credential_verification_policy_flags_are_parsed() {
        let read = |policy: &str| {
            let policy = format!("--image-pull-credentials-verification-policy={policy}");
            let allowlist = "--preloaded-images-verification-allowlist=docker.io/library/a,r.example/*";
            parse::<ImageFlags>(&[policy.as_str(), allowlist]).args.verification()
        };
        let expected = CredentialVerification::NeverVerifyAllowlistedImages(
            ["docker.io/library/a", "r.example/*"].map(str::to_owned).into(),
        );
        assert_eq!(read("NeverVerifyAllowlistedImages").expect("a policy"), expected);
        assert!(read("Sometimes").is_err());
    }

    #[test]
    fn registry_files_that_other_users_can_write_fail_the_pull() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (file, hosts) = (directory.path().join("registries.yaml"), directory.path().join("certs.d"));
        std::fs::create_dir_all(hosts.join("docker.io"))?;
        let flags =
            RegistryFlags { private_registry: Some(file.clone()), registry_config_path: hosts.clone() };
        let (registries, image) = (flags.load(), isopod_cri::Reference::parse("busybox")?);
        for (path, text) in [(file, "mirrors: {}"), (hosts.join("docker.io/hosts.toml"), "")] {
            std::fs::write(&path, text)?;
            for (mode, is_read) in [(0o666, false), (0o644, true)] {
                std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(mode))?;
                assert_eq!((registries.endpoints)(&image).is_ok(), is_read, "{} {mode:o}", path.display());
            }
        }
        Ok(())
    }
}
