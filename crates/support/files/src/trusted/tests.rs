//! Trees with other owners and modes. The tests in `as_root` need root.

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use super::*;

/// A user and a group that no machine has.
const OTHER: u32 = 54321;

struct Tree(tempfile::TempDir);

impl Tree {
    /// A name that ends in a slash is a directory.
    fn new(entries: &[(&str, u32)]) -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        for (name, mode) in entries {
            let path = tree.path(name);
            if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, "x") }.unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(*mode)).unwrap();
        }
        tree
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    /// `ok`, or the command that the refusal of `name` below `named` advises.
    fn verdict(&self, named: &str, name: &str) -> String {
        let Err(error) = read_below(&self.path(named), &self.path(name)) else { return "ok".into() };
        let text = Untrusted::of(&error).unwrap().to_string();
        text.split('`').nth(1).unwrap().replace(self.path("").to_str().unwrap(), "")
    }

    fn named(&self, name: &str) -> String {
        self.verdict(name, name)
    }
}

#[test]
fn a_file_or_ancestor_that_others_can_write_is_refused() {
    let tree = Tree::new(&[("good", 0o644), ("bad", 0o666), ("open/", 0o777), ("open/a", 0o600)]);
    symlink("open/a", tree.path("link")).unwrap();
    symlink("../good", tree.path("open/link")).unwrap();
    assert_eq!(tree.named("good"), "ok");
    assert_eq!(tree.named("bad"), "chmod go-w bad");
    for name in ["open/a", "link", "open/link", "open/../good"] {
        assert_eq!(tree.named(name), "chmod go-w open", "{name}");
    }
    assert_eq!(read(&tree.path("open/missing")).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(check(&tree.path("open/missing")).is_err() && check(&tree.path("missing/too")).is_ok());
}

#[test]
fn a_secret_volume_a_pipe_and_a_device_are_read() {
    let tree = Tree::new(&[("volume/", 0o1777), ("volume/..1/", 0o755), ("volume/..1/key", 0o644)]);
    symlink("..1", tree.path("volume/..data")).unwrap();
    symlink("..data/key", tree.path("volume/key")).unwrap();
    assert_eq!(tree.verdict("volume", "volume/key"), "ok");
    let (pipe, _writer) = io::pipe().unwrap();
    open(Path::new(&format!("/proc/self/fd/{}", pipe.as_raw_fd()))).unwrap();
    open(Path::new("/dev/null")).unwrap();
    symlink("loop", tree.path("loop")).unwrap();
    assert!(check(&tree.path("loop")).is_err());
}

mod as_root {
    use super::*;

    fn chown_to_other(tree: &Tree, names: &[&str]) {
        names.iter().for_each(|name| lchown(tree.path(name), Some(OTHER), Some(OTHER)).unwrap());
    }

    #[test]
    fn what_another_user_put_in_a_sticky_directory_is_refused() {
        let tree = Tree::new(&[
            ("tmp/", 0o1777),
            ("tmp/own", 0o644),
            ("tmp/a", 0o644),
            ("tmp/d/", 0o755),
            ("tmp/d/a", 0o644),
        ]);
        symlink("own", tree.path("tmp/link")).unwrap();
        chown_to_other(&tree, &["tmp/a", "tmp/d", "tmp/link"]);
        assert_eq!(tree.named("tmp/own"), "ok");
        assert_eq!(tree.named("tmp/a"), "chown -h 0 tmp/a");
        assert_eq!(tree.named("tmp/d/a"), "chown -h 0 tmp/d");
        assert_eq!(tree.named("tmp/link"), "chown -h 0 tmp/link");
    }

    #[test]
    fn another_users_file_is_trusted_only_if_the_administrator_named_it() {
        let tree = Tree::new(&[("home/", 0o775), ("home/a", 0o664), ("addons/", 0o755), ("addons/a", 0o644)]);
        symlink("../home/a", tree.path("addons/link")).unwrap();
        chown_to_other(&tree, &["home", "home/a", "addons/a"]);
        assert_eq!([tree.named("home/a"), tree.verdict("home", "home/a")], ["ok", "ok"], "with umask 002");
        assert_eq!(tree.verdict("addons", "addons/link"), "ok");
        assert_eq!(tree.verdict("addons", "addons/a"), "chown -h 0 addons/a");
    }

    #[test]
    fn a_file_that_another_group_can_write_is_refused() {
        let tree = Tree::new(&[("a", 0o664)]);
        assert_eq!(tree.named("a"), "ok");
        lchown(tree.path("a"), None, Some(OTHER)).unwrap();
        assert_eq!(tree.named("a"), "chmod go-w a");
    }

    #[test]
    fn bind_mounts_and_read_only_mounts_are_read() {
        use nix::mount::{MsFlags, mount};
        let tree =
            Tree::new(&[("host", 0o644), ("open", 0o666), ("d/", 0o755), ("d/a", 0o644), ("d/b", 0o644)]);
        chown_to_other(&tree, &["host"]);
        let mount =
            |from: &Path, to: &Path, flags| mount(Some(from), to, None::<&str>, flags, None::<&str>).unwrap();
        // The namespace ends with the thread.
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
                mount(Path::new("none"), Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE);
                mount(&tree.path("host"), &tree.path("d/a"), MsFlags::MS_BIND);
                assert_eq!(tree.verdict("d", "d/a"), "ok");
                mount(&tree.path("open"), &tree.path("d/b"), MsFlags::MS_BIND);
                assert_eq!(tree.verdict("d", "d/b"), "chmod go-w d/b");
                mount(
                    Path::new("none"),
                    &tree.path("d/b"),
                    MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY,
                );
                assert_eq!(tree.verdict("d", "d/b"), "ok");
            });
        });
    }
}
