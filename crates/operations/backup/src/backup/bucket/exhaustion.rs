//! Each request of a backup, a prune, a check and a restore fails in turn, in each way.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;
use std::io::Cursor;
use std::path::PathBuf;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_backup_repository::{
    Access, Backup, Description, Error, Holder, Repository, Retention, Scope, Share, Stream, TreePath,
};
use isopod_dir_tree::copy::{Entry, Kind, Metadata};
use isopod_dir_tree::transfer::{Item, Listing, Sender, Version};
use isopod_testkit::bucket::{self, Objects};
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use super::*;

const PASSPHRASE: &str = "correct horse battery";
const KEPT: Retention = Retention { last: 2, daily: 0, weekly: 0, monthly: 0 };

/// A copy of the bucket's objects, which is quicker to examine.
struct BucketCopy(Mutex<Objects>);

impl Store for BucketCopy {
    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let objects = self.0.lock();
        let below = objects.iter().filter(|(key, _)| key.starts_with(&format!("{folder}/")));
        Ok(below.map(|(key, file)| (key.rsplit('/').next().unwrap().to_owned(), file.len() as u64)).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let file = Bytes::from(self.0.lock().get(path).ok_or(io::ErrorKind::NotFound)?.clone());
        let within = |offset: u64| file.len().min(offset as usize);
        Ok(range.map_or(file.clone(), |range| file.slice(within(range.start)..within(range.end))))
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.0.lock().insert(path.to_owned(), parts.concat());
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.lock().remove(path);
        Ok(())
    }

    fn is_remote(&self) -> bool {
        false
    }
}

fn open(store: Arc<dyn Store>, access: Access) -> Result<Repository, Error> {
    // No process has this ID, so a lock that a run leaves is stale.
    let holder = Holder { host: "test".into(), pid: i32::MAX.cast_unsigned(), now: Arc::new(Timestamp::now) };
    Repository::open(store, PASSPHRASE, access, holder)
}

/// The files of backup `number`: one that all have, one that it shares with the next, and one of its own.
fn files(number: i64) -> [(&'static str, Vec<u8>); 3] {
    let content = |seed: i64| (0..20).flat_map(|at| Sha256::digest(format!("{seed} {at}"))).collect();
    [("all", content(-1)), ("earlier", content(number)), ("later", content(number + 1))]
}

fn back_up(repository: &mut Repository, number: i64) -> Result<(), Error> {
    let volume = TreePath::Volume { namespace: "shop".into(), claim: "data".into() };
    let mut drafts = Vec::new();
    for place in [volume, TreePath::Cluster] {
        let (mut listing, mut bytes, files) = (Listing::default(), Vec::new(), files(number));
        let entry = |path: &str, kind| Entry { path: path.into(), kind, metadata: Metadata::default() };
        listing.push(&Item::of(entry("", Kind::Directory)))?;
        for (name, content) in &files {
            let entry = entry(name, Kind::File { size: content.len() as u64 });
            listing.push(&Item {
                entry,
                version: Version { inode: 1, links: 1, changed: None },
                is_sent: true,
            })?;
        }
        let mut sender = Sender::new(&mut bytes);
        sender.listing(&listing)?;
        files.iter().try_for_each(|(_, content)| sender.data(0, content).and_then(|()| sender.end_file()))?;
        sender.end_tree(true)?;
        let (baseline, mut stream) =
            (repository.baseline(&place, "node")?, Stream::new(Cursor::new(bytes), |_| {}));
        drafts.push(repository.save(baseline, &stream.listing()?, &mut stream)?);
    }
    let description = Description {
        name: number.to_string(),
        time: Timestamp::from_second(number).unwrap(),
        scope: Scope { cluster: "test".into(), namespace: None },
        cluster_name: "test".into(),
        ca: None,
        missing: 0,
        skipped: 0,
    };
    repository.publish(&description, drafts)
}

fn prune(repository: &mut Repository) -> Result<(), Error> {
    let backups = repository.backups()?;
    repository.forget(&KEPT.surplus(&backups))?;
    repository.prune().map(drop)
}

/// Fails if a byte is not that of the backup.
fn restore(repository: &Repository, backup: &Backup) -> Result<(), Error> {
    assert_eq!(backup.volumes.len(), 1, "backup {} lacks its volume", backup.name);
    for saved in [&backup.cluster, &backup.volumes[0]] {
        let mut stream = Vec::new();
        repository.send(saved, 0, &mut Sender::new(&mut stream), &mut |_, _| {})?;
        for (name, content) in files(backup.name.parse().unwrap()) {
            assert!(stream.windows(content.len()).any(|part| part == content), "{name} of {}", backup.name);
        }
    }
    Ok(())
}

/// Replaces the key file by one that takes no time to open.
fn cheapen_key(objects: &mut Objects) {
    let (_, file) = objects.extract_if(.., |key, _| key.starts_with("keys/")).next().unwrap();
    let mut file: serde_json::Value = serde_json::from_slice(&file).unwrap();
    let bytes = |field: &serde_json::Value| STANDARD.decode(field.as_str().unwrap()).unwrap();
    let cipher = |file: &serde_json::Value| {
        let [n, r, p] = ["N", "r", "p"].map(|name| file[name].as_u64().unwrap() as u32);
        let (cost, mut key) = (scrypt::Params::new(n.ilog2() as u8, r, p).unwrap(), [0; 64]);
        scrypt::scrypt(PASSPHRASE.as_bytes(), &bytes(&file["salt"]), &cost, &mut key).unwrap();
        Aes256CtrPoly1305Aes::new(key[..].into())
    };
    let data = bytes(&file["data"]);
    let (nonce, sealed) = data.split_at(16);
    let master = cipher(&file).decrypt(nonce.into(), sealed).unwrap();
    (file["N"], file["r"], file["p"]) = (2.into(), 1.into(), 1.into());
    file["data"] =
        STANDARD.encode([nonce, &cipher(&file).encrypt(nonce.into(), &master[..]).unwrap()].concat()).into();
    let file = serde_json::to_vec(&file).unwrap();
    objects.insert(format!("keys/{:x}", Sha256::digest(&file)), file);
}

/// Runs `command` on a bucket with the backups 1 to 3, of which the retention keeps two. A stale listing lacks backup 3,
/// and has backup 0 and its data. If the command succeeds, `kept` are there.
fn exhaust(access: Access, kept: &[&str], command: fn(&mut Repository) -> Result<(), Error>) {
    let memory = Arc::new(BucketCopy(Mutex::default()));
    drop(open(memory.clone(), Access::Create).unwrap());
    cheapen_key(&mut memory.0.lock());
    let mut repository = open(memory.clone(), Access::Exclusive).unwrap();
    (0..3).for_each(|number| back_up(&mut repository, number).unwrap());
    let earlier = memory.0.lock().clone();
    prune(&mut repository).and_then(|()| back_up(&mut repository, 3)).unwrap();
    drop(repository);

    let (listener, token) =
        (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::NamedTempFile::new().unwrap());
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let role = s3::Role::WebIdentity {
        endpoint: format!("{endpoint}{}", bucket::STS_PATH),
        role_arn: "role".into(),
        session_name: "test".into(),
        token_file: PathBuf::from(token.path()),
    };
    let location = s3::Location {
        endpoint,
        bucket: bucket::BUCKET.into(),
        folder: String::new(),
        region: bucket::REGION.into(),
        lookup: s3::Lookup::Path,
        credentials: s3::Identity::Role(role),
        endpoint_ca: None,
    };
    let (server, runtime) = (bucket::Bucket::on(listener), tokio::runtime::Runtime::new().unwrap());
    server.state().objects = memory.0.lock().clone();
    server.state().page = Some(1000);
    let _runtime = runtime.enter();
    let run = || {
        let store = Bucket::with_second(&location, true, Duration::ZERO).unwrap();
        command(&mut open(Arc::new(store), access)?)
    };
    let (mut examined, mut faults) = (BTreeSet::new(), Vec::new());
    server.fail_each_request(&earlier, run, |case, result| {
        if let Err(error) = &result {
            // Nothing is wrong with the repository, and the message must not say so, unless a write was
            // acknowledged and dropped.
            let is_honest = matches!(
                error,
                Error::Store { .. }
                    | Error::Unavailable(_)
                    | Error::StaleListing(_)
                    | Error::UnreadableLock(_)
                    | Error::LockLost
                    | Error::Incomplete(_)
            ) || error.to_string().contains("during the backup")
                && case.starts_with("WelcomePage");
            faults.extend((!is_honest || case == "no fault").then(|| format!("{case}: {error}")));
        }
        let objects = server.state().objects.clone();
        if !examined.insert((Vec::from_iter(objects.keys().cloned()), result.is_ok())) {
            return;
        }
        let memory = Arc::new(BucketCopy(objects.into()));
        let next_run = || -> Result<(), Error> {
            let repository = open(memory.clone(), Access::Read)?;
            let backups = repository.backups()?;
            for name in if result.is_ok() { kept } else { &["2", "3"] } {
                let backup = backups.iter().find(|backup| backup.name == *name);
                restore(&repository, backup.unwrap_or_else(|| panic!("{case}: backup {name} is gone")))?;
            }
            drop(repository);
            back_up(&mut open(memory.clone(), Access::Add)?, 5)?;
            let mut repository = open(memory.clone(), Access::Exclusive)?;
            prune(&mut repository)?;
            let found = repository.check(true)?;
            assert!(
                found.faults.is_empty() && found.repairs.is_empty() && found.damaged_backups.is_empty(),
                "{case}"
            );
            repository.backups()?.iter().try_for_each(|backup| restore(&repository, backup))
        };
        faults.extend(next_run().err().map(|error| format!("after {case}: {error}")));
    });
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn no_failed_request_of_a_backup_costs_data() {
    exhaust(Access::Add, &["2", "3", "4"], |repository| {
        // As a scheduled backup, which goes on after a failure of its read-back.
        let _ = repository.verify(&Share::After { cursor: String::new(), percent: 0, bytes_min: 1 });
        back_up(repository, 4)
    });
}

#[test]
fn a_pack_that_is_damaged_only_on_its_way_is_put_back_by_the_next_check() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (access_key, secret_key) = (bucket::ACCESS_KEY.into(), bucket::SECRET_KEY.to_owned().into());
    let location = s3::Location {
        endpoint: format!("http://{}", listener.local_addr().unwrap()),
        bucket: bucket::BUCKET.into(),
        folder: String::new(),
        region: bucket::REGION.into(),
        lookup: s3::Lookup::Path,
        credentials: s3::Credentials { access_key, secret_key, session_token: None }.into(),
        endpoint_ca: None,
    };
    let (server, runtime) = (bucket::Bucket::on(listener), tokio::runtime::Runtime::new().unwrap());
    let _runtime = runtime.enter();
    let store = Arc::new(Bucket::with_second(&location, true, Duration::ZERO).unwrap());
    back_up(&mut open(store.clone(), Access::Create).unwrap(), 1).unwrap();
    let (pack, content) =
        server.state().objects.clone().into_iter().find(|(key, _)| key.starts_with("data/")).unwrap();
    server.state().garbled = Some(pack.clone());
    assert_eq!(open(store.clone(), Access::Exclusive).unwrap().check(true).unwrap().damaged_backups.len(), 1);
    assert_eq!(server.state().objects.get(&format!("damaged/{pack}")), Some(&content));
    server.state().garbled = None;
    let mut repository = open(store, Access::Exclusive).unwrap();
    assert!(repository.check(false).unwrap().damaged_backups.is_empty());
    restore(&repository, &repository.backups().unwrap()[0]).unwrap();
}

#[test]
fn no_failed_request_of_a_prune_costs_data() {
    exhaust(Access::Exclusive, &["2", "3"], prune);
}

#[test]
fn no_failed_request_of_a_check_costs_data_or_passes_for_damage() {
    exhaust(Access::Exclusive, &["1", "2", "3"], |repository| {
        let found = repository.check(true)?;
        match found.faults.is_empty() && found.damaged_backups.is_empty() {
            true => Ok(()),
            false => Err(Error::Damaged(format!("{found:?}"))),
        }
    });
}

#[test]
fn no_failed_request_of_a_restore_makes_it_take_an_older_backup() {
    exhaust(Access::Read, &["1", "2", "3"], |repository| {
        repository.require_newest()?;
        match repository.backups()?.pop() {
            Some(latest) if latest.name == "3" && latest.is_whole() => restore(repository, &latest),
            other => {
                Err(Error::Damaged(format!("the latest backup is {:?}", other.map(|backup| backup.name))))
            }
        }
    });
}
