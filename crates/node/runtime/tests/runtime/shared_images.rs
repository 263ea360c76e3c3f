//! Runtimes that share an image store, and the images that are saved from it.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::registry::{Registry, manifest, sha};
use crate::support::{IMAGE, Node, container};
use isopod_cri::v1::*;
use isopod_cri::{ImageService, RuntimeService};
use isopod_runtime::images::{
    ClusterImages, ImageStore, PackOptions, SharedStores, check_saved, pack_binary,
};

const APP: &str = "example.com/app:1";

struct Host {
    dir: tempfile::TempDir,
    store: ImageStore,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        Self { store: ImageStore::open_shared(&dir.path().join("shared")).unwrap(), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A cluster of one node, whose saved images are in the directory `name`.
    async fn cluster(&self, name: &str) -> (Node, ClusterImages) {
        let stores = SharedStores { shared: self.path("shared"), saved: Some(self.path(name)) };
        let node = Node::open(|config| config.shared_images = Some(stores)).await;
        let runtimes = vec![node.config.root.clone()];
        (node, ClusterImages { name: name.to_owned(), saved: self.path(name), runtimes })
    }

    /// Imports [`APP`] with a file `/bin/VERSION`.
    fn load(&self, version: &str, clusters: &[ClusterImages]) {
        let options = PackOptions {
            tag: APP.into(),
            target: "/bin/busybox".into(),
            entrypoint: vec![],
            cmd: vec![],
            links: vec!["sh".into(), version.into()],
            user: String::new(),
            pinned: true,
        };
        let name = pack_binary(&self.store, "/bin/busybox".as_ref(), &options).unwrap();
        self.store.publish(&[name], clusters).unwrap();
    }

    fn layers(&self) -> usize {
        std::fs::read_dir(self.store.layers_root())
            .unwrap()
            .filter(|e| e.as_ref().unwrap().file_name() != "0")
            .count()
    }
}

fn link_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    assert!(Command::new("cp").arg("-al").args([from, to]).status()?.success());
    Ok(())
}

fn spec(name: &str) -> Option<ImageSpec> {
    Some(ImageSpec { image: name.into(), user_specified_image: name.into(), ..ImageSpec::default() })
}

/// Runs a container of [`APP`] with [`IMAGE`] as a volume, and returns its sandbox and the version that it found.
async fn run_app(node: &Node, name: &str) -> (String, String) {
    let sandbox = node.run_sandbox(&node.sandbox(name)).await;
    let mut config = container(name, "test -x /volume/bin/busybox && echo /bin/v?");
    config.image = spec(APP);
    config.mounts = vec![Mount {
        container_path: "/volume".into(),
        readonly: true,
        image: spec(IMAGE),
        ..Mount::default()
    }];
    let log = config.log_path.clone();
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    assert_eq!(node.wait_exit(&id).await.exit_code, 0);
    (sandbox, node.log(&log).concat().replace("stdout F /bin/", ""))
}

async fn remove_pod(node: &Node, pod_sandbox_id: String) {
    node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_image_in_use_by_another_node_cannot_be_removed() {
    let host = Host::new();
    let ((a, in_a), (b, in_b)) = (host.cluster("a").await, host.cluster("b").await);
    let clusters = [in_a, in_b];
    host.load("v1", &clusters);
    let (pod, version) = run_app(&a, "first").await;
    assert_eq!(version, "v1");

    let listed = b.runtime.list_images(ListImagesRequest::default()).await.unwrap().images;
    assert_eq!(listed.iter().map(|image| image.pinned).collect::<Vec<_>>(), [true, true]);
    let error = b.runtime.remove_image(RemoveImageRequest { image: spec(APP) }).await.unwrap_err();
    assert!(error.message.contains("is shared with other nodes"), "{error}");
    // This purges the node.
    drop(b);

    host.load("v2", &clusters);
    assert_eq!(host.layers(), 4, "two of the volume, and both versions");
    for name in [APP, IMAGE] {
        let error = host.store.remove_shared(name, &clusters).unwrap_err().to_string();
        assert!(error.ends_with("is used by a container in cluster a"), "{error}");
    }
    remove_pod(&a, pod).await;
    host.load("v3", &clusters);
    assert_eq!(host.layers(), 3, "unused versions go");
    assert!(host.store.remove_shared(APP, &clusters).unwrap());
    assert_eq!(host.layers(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_copy_runs_its_saved_images_until_the_tag_is_reloaded() {
    let host = Host::new();
    let (_original, in_original) = host.cluster("original").await;
    host.load("v1", &[]);
    assert_eq!(host.store.save(&in_original, &host.path("snapshot"), &link_tree).unwrap(), [APP]);
    check_saved(&host.path("snapshot")).unwrap();
    host.load("v2", &[]);
    assert_eq!(host.layers(), 3);

    link_tree(&host.path("snapshot"), &host.path("copy")).unwrap();
    let (copy, in_copy) = host.cluster("copy").await;
    assert_eq!(run_app(&copy, "first").await.1, "v1");
    let names = host.store.save(&in_copy, &host.path("second"), &link_tree).unwrap();
    assert_eq!(names, [IMAGE, APP]);
    check_saved(&host.path("second")).unwrap();
    let clusters = [in_copy];
    assert!(host.store.remove_shared(APP, &clusters).unwrap(), "the copy does not use v2");

    host.load("v3", &clusters);
    assert_eq!(run_app(&copy, "second").await.1, "v3");
    let (of_snapshot, _) = host.cluster("snapshot").await;
    assert_eq!(run_app(&of_snapshot, "first").await.1, "v1");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_pull_at_once_download_a_layer_once() {
    let host = Host::new();
    let ((a, _), (b, _)) = (host.cluster("a").await, host.cluster("b").await);
    assert!(host.store.remove_shared(IMAGE, &[]).unwrap());
    let (registry, (first, second, config)) = (Registry::start().await, crate::support::image_parts());
    for blob in [&first, &second, config.as_bytes()] {
        registry.blob(blob);
    }
    registry.tag("1", &manifest(&config, &[("tar", &first), ("tar", &second)]));
    let image = spec(&format!("{}/team/busybox:1", registry.address));
    let auth =
        Some(AuthConfig { username: "user".into(), password: "secret".into(), ..AuthConfig::default() });
    let request = || PullImageRequest { image: image.clone(), auth: auth.clone(), sandbox_config: None };
    let pulled = tokio::try_join!(a.runtime.pull_image(request()), b.runtime.pull_image(request())).unwrap();
    assert_eq!(pulled.0, pulled.1);
    assert_eq!([&first, &second].map(|layer| registry.asked(&sha(layer)).len()), [1, 1]);
    assert_eq!(host.layers(), 2);
}
