//! Images pulled from a registry, with credentials, and images of real programs.

use crate::{BUSYBOX, cluster, cluster_with, local_cluster, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, Image, Packages, Service, busybox, eventually, run_ok, until};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The registry of these tests; it listens on loopback of the cluster's host.
const REGISTRY: &str = "127.0.0.1:5055";

/// Starts Debian's docker-registry at `address` of the cluster's host, with a user and a password.
pub(crate) fn start_registry(cluster: &Cluster, address: &str) -> Result<Service> {
    let directory = cluster.directory.path().join("registry");
    std::fs::create_dir_all(&directory)?;
    let hash = run_ok(cluster.host.command("htpasswd").args(["-Bbn", "puller", "open sesame"]))?;
    std::fs::write(directory.join("htpasswd"), hash)?;
    let at = directory.to_string_lossy();
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {at}/data}}}}\nhttp: {{addr: '{address}'}}\nauth: {{htpasswd: {{realm: test, path: {at}/htpasswd}}}}\n"
    );
    let file = directory.join("config.yml");
    std::fs::write(&file, config)?;
    let registry = Service::start(
        cluster.host.command("docker-registry").arg("serve").arg(&file),
        &directory.join("log"),
    )?;
    until("the registry answers", MINUTE, || {
        run_ok(cluster.host.command("curl").args(["-s", "--max-time", "2", &format!("http://{address}/v2/")]))
    })?;
    Ok(registry)
}

/// Pushes an image with the password; its name.
pub(crate) fn push(cluster: &Cluster) -> Result<String> {
    let archive = busybox("pushed:1")?.write(cluster.directory.path())?;
    let image = format!("{REGISTRY}/team/tool:1");
    let flags =
        ["--insecure-policy", "copy", "--dest-tls-verify=false", "--dest-creds", "puller:open sesame"];
    run_ok(
        cluster
            .host
            .command("skopeo")
            .args(flags)
            .arg(format!("docker-archive:{}", archive.display()))
            .arg(format!("docker://{image}")),
    )?;
    Ok(image)
}

/// A plugin of the node's administrator knows the password, so that no pod has to.
#[test]
fn private_images_are_pulled_with_a_credential_provider() -> Result<()> {
    sandbox!();
    let directory = tempfile::tempdir()?;
    let (program, file) = (directory.path().join("sesame"), directory.path().join("providers.yaml"));
    let version = "credentialprovider.kubelet.k8s.io/v1";
    let answer = format!(
        "{{\"kind\": \"CredentialProviderResponse\", \"apiVersion\": \"{version}\", \"cacheKeyType\": \"Image\", \
         \"auth\": {{\"{REGISTRY}\": {{\"username\": \"puller\", \"password\": \"open $WORD\"}}}}}}"
    );
    std::fs::write(&program, format!("#!/bin/sh\ncat <<END\n{answer}\nEND\n"))?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let providers = format!(
        "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n- name: sesame\n  \
         matchImages: ['{REGISTRY}/team']\n  defaultCacheDuration: 5m\n  apiVersion: {version}\n  \
         env: [{{name: WORD, value: sesame}}]\n"
    );
    std::fs::write(&file, providers)?;
    let cluster = cluster_with(&[
        &format!("--image-credential-provider-config={}", file.display()),
        &format!("--image-credential-provider-bin-dir={}", directory.path().display()),
    ])?;
    let _registry = start_registry(&cluster, REGISTRY)?;
    let image = push(&cluster)?;
    cluster.kubectl(&["run", "pulled", "--image", &image, "--command", "--", "sleep", "3600"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/pulled", "--timeout=60s"])?;
    Ok(())
}

#[test]
fn private_images_are_pulled_only_with_a_pull_secret() -> Result<()> {
    sandbox!();
    let cluster = cluster()?;
    let _registry = start_registry(&cluster, REGISTRY)?;
    let image = push(&cluster)?;
    cluster.kubectl(&["run", "refused", "--image", &image, "--command", "--", "sleep", "3600"])?;
    eventually("without credentials it is refused", MINUTE, || {
        let path = "jsonpath={.status.containerStatuses[0].state.waiting.reason}";
        let reason = cluster.kubectl(&["get", "pod", "refused", "-o", path]).unwrap_or_default();
        reason == "ErrImagePull" || reason == "ImagePullBackOff"
    })?;
    cluster.kubectl(&[
        "create",
        "secret",
        "docker-registry",
        "pull",
        &format!("--docker-server={REGISTRY}"),
        "--docker-username=puller",
        "--docker-password=open sesame",
    ])?;
    let overrides =
        "{\"spec\":{\"imagePullSecrets\":[{\"name\":\"pull\"}],\"terminationGracePeriodSeconds\":1}}";
    cluster.kubectl(&[
        "run",
        "pulled",
        "--image",
        &image,
        "--overrides",
        overrides,
        "--command",
        "--",
        "sleep",
        "3600",
    ])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/pulled", "--timeout=60s"])?;
    let id = cluster.kubectl(&[
        "get",
        "pod",
        "pulled",
        "-o",
        "jsonpath={.status.containerStatuses[0].imageID}",
    ])?;
    ensure!(id.contains("sha256:"), "{id}");
    crate::addons::wait_for_output(
        &cluster,
        "get events --field-selector involvedObject.name=pulled",
        |events| events.contains("Pulling image") && events.contains("Successfully pulled image"),
    )
}

/// An image of Debian's redis-server with the libraries it needs.
fn redis(directory: &Path) -> Result<std::path::PathBuf> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    let packages = Packages::unpack(&cache, "redis", &["redis-tools"])?;
    let root = packages.root();
    let mut image = Image::new("test.local/redis:1").directory("tmp").directory("data");
    image = image.copy(&root.join("usr/bin/redis-check-rdb"), "/usr/bin/redis-server")?;
    image = image.copy(&root.join("usr/bin/redis-cli"), "/usr/bin/redis-cli")?;
    image = with_libraries(image, root, &["usr/bin/redis-check-rdb", "usr/bin/redis-cli"])?;
    image.entrypoint = vec![
        "/usr/bin/redis-server".into(),
        "--protected-mode".into(),
        "no".into(),
        "--dir".into(),
        "/data".into(),
    ];
    image.env = vec!["PATH=/usr/bin".into()];
    image.write(directory)
}

/// Adds the libraries that programs of unpacked packages load.
pub(crate) fn with_libraries(mut image: Image, root: &Path, programs: &[&str]) -> Result<Image> {
    let libraries = format!("/lib/{}-linux-gnu", std::env::consts::ARCH);
    let loaders = if cfg!(target_arch = "x86_64") { "/lib64" } else { "/lib" };
    for binary in programs {
        let paths = format!("{0}/usr{libraries}:{0}{libraries}", root.display());
        let listed =
            run_ok(std::process::Command::new("ldd").env("LD_LIBRARY_PATH", paths).arg(root.join(binary)))?;
        // A line ends with the path, which may have spaces, and the address in parentheses.
        for library in listed.lines().filter_map(|line| line.get(line.find('/')?..line.rfind(" (")?)) {
            let name = Path::new(library).file_name().context("a library")?.to_string_lossy().into_owned();
            let to = if name.starts_with("ld-linux") {
                format!("{loaders}/{name}")
            } else {
                format!("{libraries}/{name}")
            };
            image = image.copy(&Path::new(library).canonicalize()?, &to)?;
        }
    }
    Ok(image)
}

#[test]
fn redis_serves_other_pods() -> Result<()> {
    sandbox!();
    let cluster = local_cluster()?;
    cluster.import(&redis(cluster.directory.path())?)?;
    cluster.kubectl(&["run", "redis", "--image", "test.local/redis:1", "--port", "6379", "--expose"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/redis", "--timeout=60s"])?;
    cluster.kubectl(&["run", "client", "--image", BUSYBOX, "--command", "--", "sleep", "3600"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/client", "--timeout=60s"])?;
    let script = "printf 'SET k v\\r\\nGET k\\r\\nQUIT\\r\\n' | timeout 5 nc redis 6379";
    until("redis answers by name", MINUTE, || {
        let answer = cluster.kubectl(&["exec", "client", "--", "sh", "-c", script])?;
        ensure!(answer.contains("+OK") && answer.contains("\nv\r"), "{answer:?}");
        Ok(())
    })?;
    let pong = cluster.kubectl(&["exec", "redis", "--", "redis-cli", "get", "k"])?;
    ensure!(pong.trim() == "v" || pong.trim() == "\"v\"", "{pong}");
    Ok(())
}
