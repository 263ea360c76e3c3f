//! Saves and copies a node's files. Needs root, for owners and mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, mknodat, setxattr};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::saved::{Error, Manifest, Method, Snapshots, Totals, link_tree, mount_volumes};

const VOLUME: &str = "var/lib/isopod/kubelet/local-volumes/pvc";

/// A state directory with the cluster `a`, which has the node `n`.
pub(crate) struct Fixture {
    pub(crate) dir: TempDir,
    pub(crate) snapshots: Snapshots,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = Self { snapshots: Snapshots::new(dir.path().join("snapshots")), dir };
        let volume = fixture.root("a").join(VOLUME);
        put(&volume.join("private/setuid"), b"program");
        lchown(volume.join("private/setuid"), Some(1000), Some(2000)).unwrap();
        fs::set_permissions(volume.join("private/setuid"), Permissions::from_mode(0o6750)).unwrap();
        fs::hard_link(volume.join("private/setuid"), volume.join("second-name")).unwrap();
        for path in ["private", "private/setuid"] {
            setxattr(volume.join(path), "user.note", path.as_bytes(), XattrFlags::empty()).unwrap();
        }
        fs::set_permissions(volume.join("private"), Permissions::from_mode(0o500)).unwrap();
        symlink("/nowhere", volume.join("symlink")).unwrap();
        lchown(volume.join("symlink"), Some(7), Some(8)).unwrap();
        mknodat(CWD, volume.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let sparse = File::create(volume.join("sparse")).unwrap();
        sparse.write_all_at(b"middle", 4 << 20).unwrap();
        sparse.set_len(8 << 20).unwrap();
        fixture
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn root(&self, cluster: &str) -> PathBuf {
        self.path(cluster).join("nodes/n/root")
    }

    pub(crate) fn save(&self, cluster: &str, name: &str) {
        let draft = self.snapshots.begin(name).unwrap();
        let plan = draft.plan_copy(&self.path(cluster), &["n".into()]).unwrap();
        let totals = plan.run(&mut |_, _| Ok(())).unwrap();
        draft.commit(&manifest(totals)).unwrap();
    }

    pub(crate) fn restore(&self, name: &str, cluster: &str) -> Method {
        fs::create_dir(self.path(cluster)).unwrap();
        let plan = self.snapshots.open(name).unwrap().plan_copy(&self.path(cluster)).unwrap();
        plan.run(&mut |_, _| Ok(())).unwrap();
        plan.method()
    }

    /// Runs `work` on the cluster's volume, as its node sees it.
    fn inside<T: Send>(&self, cluster: &str, work: impl FnOnce(&Path) -> T + Send) -> T {
        let run = || {
            leave_the_hosts_mounts();
            mount_volumes(&self.path(cluster).join("nodes/n")).unwrap();
            work(&self.root(cluster).join(VOLUME))
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap())
    }
}

/// Gives the calling thread a mount namespace of its own.
fn leave_the_hosts_mounts() {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>).unwrap();
}

pub(crate) fn manifest(totals: Totals) -> Manifest {
    Manifest {
        name: "s".into(),
        created: jiff::Timestamp::UNIX_EPOCH,
        isopod_version: "0.1.0".into(),
        architecture: "x86_64".into(),
        spec: serde_json::json!({"any": [1]}),
        nodes: vec!["n".into()],
        totals,
        ready_pods: BTreeSet::from(["uid".into()]),
    }
}

pub(crate) fn put(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// What a copy must keep of each file, read without this module's code.
pub(crate) fn listing(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut files, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let found = path.symlink_metadata().unwrap();
        if found.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = found.is_file().then(|| Sha256::digest(fs::read(&path).unwrap())[..4].to_vec());
        let mut note = [0; 16];
        let _ = lgetxattr(&path, "user.note", &mut note[..]);
        let (owner, time) = ((found.uid(), found.gid()), (found.mtime(), found.mtime_nsec()));
        let text =
            format!("{:o} {owner:?} {time:?} {content:?} {:?} {note:?}", found.mode(), path.read_link().ok());
        files.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    files
}

/// Checks what [`listing`] cannot see.
pub(crate) fn assert_links_and_holes(root: &Path) {
    let stat = |name: &str| root.join(VOLUME).join(name).metadata().unwrap();
    assert_eq!(stat("second-name").ino(), stat("private/setuid").ino());
    assert!(stat("sparse").blocks() < 1024);
}

#[test]
fn a_copy_has_the_same_files_and_shares_none_that_can_change() {
    let fixture = Fixture::new();
    let before = listing(&fixture.root("a"));
    fixture.save("a", "s");
    fs::write(fixture.root("a").join(VOLUME).join("second-name"), "original").unwrap();
    fixture.restore("s", "b");
    assert_eq!(listing(&fixture.root("b")), before);
    assert_links_and_holes(&fixture.root("b"));
    fs::write(fixture.root("b").join(VOLUME).join("second-name"), "copy").unwrap();
    assert_eq!(listing(&fixture.root("snapshots/s")), before);
}

#[test]
fn snapshots_omit_logs_sockets_and_writable_layers() {
    let fixture = Fixture::new();
    let data = fixture.root("a").join("var/lib/isopod");
    let files = [
        ("runtime/containers/id/record.json", true),
        ("runtime/containers/id/upper/file", false),
        ("log/pods/pod/0.log", false),
        ("../../log/pods/pod/0.log", false),
        ("server.log.1", false),
        ("kubelet/local-volumes/pvc/server.log", true),
    ];
    files.iter().for_each(|(path, _)| put(&data.join(path), b""));
    UnixListener::bind(data.join("socket")).unwrap();
    fixture.save("a", "s");
    for (path, is_kept) in files.into_iter().chain([("socket", false)]) {
        assert_eq!(fixture.root("snapshots/s").join("var/lib/isopod").join(path).exists(), is_kept, "{path}");
    }
    assert_eq!(fixture.snapshots.open("s").unwrap().containers().unwrap(), BTreeSet::from(["id".into()]));
}

/// Overlays are used only where there are no reflinks, so this runs on tmpfs.
#[test]
fn an_overlay_is_saved_as_its_node_sees_it() {
    let fixture = Fixture::new();
    leave_the_hosts_mounts();
    mount(Some("tmpfs"), fixture.dir.path(), Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    let volume = fixture.root("a").join(VOLUME);
    let names = ["kept", "written", "deleted", "moved", "linked", "renamed/f", "nested/deep/f", "replaced/f"];
    for (index, name) in (0..).zip(names) {
        put(&volume.join(name), &vec![index; if index == 0 { 16 << 20 } else { 64 << 10 }]);
    }
    fs::hard_link(volume.join("linked"), volume.join("linked-too")).unwrap();
    let original = listing(&volume);
    fixture.save("a", "s");
    assert_eq!(fixture.restore("s", "b"), Method::Overlay);
    let inode = |path: &str| fixture.path(path).join(VOLUME).join("kept").metadata().unwrap().ino();
    assert_eq!(inode("b/nodes/n/lower"), inode("snapshots/s/nodes/n/root"));

    let changed = fixture.inside("b", |volume| {
        assert_eq!(listing(volume), original);
        for name in ["written", "linked"] {
            File::options().write(true).open(volume.join(name)).unwrap().write_all_at(b"new", 9).unwrap();
        }
        assert_eq!(&fs::read(volume.join("linked-too")).unwrap()[9..12], b"new");
        fs::remove_file(volume.join("deleted")).unwrap();
        fs::remove_dir_all(volume.join("replaced")).unwrap();
        put(&volume.join("replaced/other"), b"");
        fs::create_dir(volume.join("new")).unwrap();
        for (from, to) in [("moved", "new/moved"), ("renamed", "renamed-too"), ("nested", "new/nested")] {
            fs::rename(volume.join(from), volume.join(to)).unwrap();
        }
        listing(volume)
    });
    assert_eq!(listing(&fixture.root("snapshots/s").join(VOLUME)), original);
    fixture.snapshots.delete("s").unwrap();
    assert_eq!(fixture.inside("b", listing), changed);

    fixture.save("b", "t");
    assert_eq!(listing(&fixture.root("snapshots/t").join(VOLUME)), changed);
    assert_eq!(inode("b/nodes/n/lower"), inode("snapshots/t/nodes/n/root"));
    fixture.restore("t", "c");
    assert_eq!(fixture.inside("c", listing), changed);
    umount2(fixture.dir.path(), MntFlags::MNT_DETACH).unwrap();
}

#[test]
fn a_linked_tree_keeps_whiteouts_and_overlay_xattrs() {
    let fixture = Fixture::new();
    let (from, to) = (fixture.root("a"), fixture.path("linked"));
    mknodat(CWD, from.join("whiteout"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    setxattr(from.join("var"), "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
    link_tree(&from, &to).unwrap();
    assert_eq!(listing(&to), listing(&from));
    assert_eq!(lgetxattr(to.join("var"), "trusted.overlay.opaque", &mut [0; 1][..]), Ok(1));
    assert_eq!(to.join(VOLUME).join("sparse").metadata().unwrap().nlink(), 2);
}

#[test]
fn snapshot_names_are_unique_and_a_failed_save_leaves_nothing() {
    let fixture = Fixture::new();
    let (snapshots, count) = (&fixture.snapshots, || fixture.path("snapshots").read_dir().unwrap().count());
    assert!(matches!(snapshots.open("s"), Err(Error::NotFound(_))));
    assert!(matches!(snapshots.begin("../s"), Err(Error::InvalidName(_))));
    let draft = snapshots.begin("s").unwrap();
    assert!(matches!(snapshots.begin("s"), Err(Error::Exists(_))));
    let plan = draft.plan_copy(&fixture.path("a"), &["n".into()]).unwrap();
    plan.run(&mut |_, _| Err(io::Error::other("interrupted"))).unwrap_err();
    assert_eq!(snapshots.names().unwrap().len(), 0);
    drop(draft);
    assert_eq!(count(), 0);

    put(&fixture.path("snapshots/.new-s/left-by-a-killed-command"), b"");
    fixture.save("a", "s");
    assert!(matches!(snapshots.begin("s"), Err(Error::Exists(_))));
    let open = snapshots.open("s").unwrap();
    assert!(matches!(snapshots.delete("s"), Err(Error::InUse(_))));
    drop(open);
    snapshots.delete("s").unwrap();
    assert_eq!(count(), 0);
}

#[test]
fn a_damaged_or_newer_directory_is_refused_and_can_be_deleted() {
    let fixture = Fixture::new();
    fixture.save("a", "s");
    let plan = || fixture.snapshots.open("s")?.plan_copy(fixture.dir.path()).map(drop);
    fs::write(fixture.root("snapshots/s").join(VOLUME).join("sparse"), "short").unwrap();
    assert!(matches!(plan(), Err(Error::Damaged { .. })));
    let manifest = fixture.path("snapshots/s/snapshot.json");
    fs::write(&manifest, r#"{"version": 2, "nodes": 1}"#).unwrap();
    assert!(matches!(plan(), Err(Error::Newer { version: 2, .. })));
    fs::write(&manifest, "").unwrap();
    assert!(matches!(plan(), Err(Error::Damaged { .. })));
    fixture.snapshots.delete("s").unwrap();
}
