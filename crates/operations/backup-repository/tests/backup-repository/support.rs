//! A repository and a volume in a temporary directory.

use std::io::{self, Cursor};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use isopod_backup_repository::{
    Access, Description, Directory, Draft, Error, Holder, Repository, Scope, Store, Stream, TreePath,
};
use isopod_dir_tree::transfer::{Capture, HardLinks, Incoming, KnownFiles, Receiver, Sender, Tree};
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::samples::{MUCH_LATER, scratch};

pub(crate) const PASSPHRASE: &str = "correct horse battery";
pub(crate) const NODE: &str = "node-1";

pub(crate) fn place() -> TreePath {
    TreePath::Volume { namespace: "shop".into(), claim: "data".into() }
}

pub(crate) fn holder() -> Holder {
    Holder { host: "test".into(), pid: std::process::id(), now: Arc::new(Timestamp::now) }
}

pub(crate) fn encode(root: &Path, known: &KnownFiles) -> Vec<u8> {
    let capture = Capture::live(Tree::open(root, HardLinks::Linked, MUCH_LATER).unwrap(), known).unwrap();
    let mut bytes = Vec::new();
    Sender::new(&mut bytes).tree(&capture).unwrap();
    bytes
}

/// A directory that can fill up, and is read as if it were remote.
pub(crate) struct LimitedStore {
    directory: Directory,
    pub(crate) writes_left: AtomicI64,
    /// The names that listings omit.
    pub(crate) hidden: Mutex<Vec<String>>,
}

impl Store for LimitedStore {
    fn location(&self) -> String {
        self.directory.location()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut files, hidden) = (self.directory.list(folder)?, self.hidden.lock());
        files.retain(|(name, _)| !hidden.contains(name));
        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.directory.read(path, range)
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        match self.writes_left.fetch_sub(1, Ordering::SeqCst) {
            1.. => self.directory.write(path, parts),
            _ => Err(rustix::io::Errno::NOSPC.into()),
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.directory.remove(path)
    }

    fn is_remote(&self) -> bool {
        true
    }
}

pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) volume: PathBuf,
    pub(crate) repository: PathBuf,
    pub(crate) store: Arc<LimitedStore>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let dir = scratch();
        let (volume, repository) = (dir.path().join("volume"), dir.path().join("repository"));
        std::fs::create_dir(&volume).and_then(|()| std::fs::create_dir(dir.path().join("cluster"))).unwrap();
        let store = LimitedStore {
            directory: Directory(repository.clone()),
            writes_left: i64::MAX.into(),
            hidden: Mutex::default(),
        };
        Self { dir, volume, repository, store: Arc::new(store) }
    }

    pub(crate) fn open(&self, access: Access) -> Result<Repository, Error> {
        Repository::open(self.store.clone(), PASSPHRASE, access, holder())
    }

    /// The files below a folder of the repository.
    pub(crate) fn files(&self, folder: &str) -> Vec<PathBuf> {
        let names = self.store.list(folder).unwrap().into_iter().map(|(name, _)| name);
        let path = |name: String| {
            self.repository
                .join(folder)
                .join(if folder.ends_with("data") { &name[..2] } else { "" })
                .join(&name)
        };
        names.map(path).collect()
    }

    /// Whether a check of all data finds nothing.
    pub(crate) fn is_sound(&self, repository: &mut Repository) -> bool {
        let found = repository.check(true).unwrap();
        found.faults.is_empty() && found.repairs.is_empty() && found.damaged_backups.is_empty()
    }

    /// Backs up the volume, and returns how many bytes of its files were sent.
    pub(crate) fn back_up(
        &self,
        repository: &mut Repository,
        name: &str,
        missing: usize,
    ) -> Result<u64, Error> {
        self.back_up_at(repository, name, missing, Timestamp::now())
    }

    pub(crate) fn back_up_at(
        &self,
        repository: &mut Repository,
        name: &str,
        missing: usize,
        time: Timestamp,
    ) -> Result<u64, Error> {
        let (volume, sent_bytes) = save(repository, &place(), &self.volume)?;
        let (cluster, _) = save(repository, &TreePath::Cluster, &self.dir.path().join("cluster"))?;
        let scope = Scope { cluster: "test".into(), namespace: None };
        let description = Description {
            name: name.into(),
            time,
            scope,
            cluster_name: "test".into(),
            ca: None,
            missing,
            skipped: 0,
        };
        repository.publish(&description, vec![volume, cluster])?;
        Ok(sent_bytes)
    }

    /// Restores the volume of a backup, and returns its directory.
    pub(crate) fn restore(&self, repository: &Repository, name: &str) -> Result<PathBuf, Error> {
        let backup = repository.listed_backups().into_iter().find(|backup| backup.name == name).unwrap();
        let (mut bytes, to) = (Vec::new(), self.dir.path().join(format!("restored-{name}")));
        repository.send(&backup.volumes[0], 0, &mut Sender::new(&mut bytes), &mut |_, _| {})?;
        let mut incoming = Incoming::open(&self.dir.path().join("incoming"), name)?;
        incoming.receive(&mut Receiver::new(&bytes[..]), &mut |_| {})?;
        incoming.commit(&to)?;
        Ok(to)
    }
}

fn save(repository: &mut Repository, place: &TreePath, root: &Path) -> Result<(Draft, u64), Error> {
    let baseline = repository.baseline(place, NODE)?;
    let mut stream = Stream::new(Cursor::new(encode(root, &baseline.known)), |_| {});
    let listing = stream.listing()?;
    let sent_bytes = listing.sent_bytes();
    Ok((repository.save(baseline, &listing, &mut stream)?, sent_bytes))
}
