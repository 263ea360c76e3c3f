//! Adds and removes a cluster's context in the user's kubeconfig, leaving the rest unchanged.
//!
//! The context of a server refers to the admin certificate by path, so it stays valid when the server renews the certificate. The
//! kubeconfig of another user, who cannot read those files, gets embedded copies, which `isopod up` refreshes.

use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use isopod_api::{Map, Value, json, yaml};
use nix::unistd::geteuid;

use crate::error::{Context, Error, refused};

/// Name of the cluster, user and context of the machine's own server.
pub const NAME: &str = "isopod";

/// The lists that a context is made of.
const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

/// The kubeconfig files in which kubectl looks for contexts.
#[derive(Debug)]
pub struct Files {
    /// The files in $KUBECONFIG, except the admin kubeconfig, which the server writes.
    named: Vec<PathBuf>,
    home: Option<PathBuf>,
}

impl Files {
    /// The files in `list` (the value of `$KUBECONFIG`) and the one in the home directory. `admin` is the admin
    /// kubeconfig.
    pub fn new(list: &OsStr, home: Option<PathBuf>, admin: &Path) -> Self {
        let same = |path: &Path| match (path.canonicalize(), admin.canonicalize()) {
            (Ok(path), Ok(admin)) => path == admin,
            _ => path == admin,
        };
        let named = std::env::split_paths(list).filter(|path| !path.as_os_str().is_empty() && !same(path));
        Files { named: named.collect(), home: home.map(|home| home.join(".kube/config")) }
    }

    /// Only this file.
    pub fn single(path: PathBuf) -> Self {
        Files { named: vec![path], home: None }
    }

    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        self.named.iter().chain(&self.home)
    }

    /// Where kubectl writes a new context: the first file of $KUBECONFIG that exists, else the last, else that in the
    /// home directory.
    pub fn usual(&self) -> Option<&PathBuf> {
        self.named.iter().find(|path| path.exists()).or(self.named.last()).or(self.home.as_ref())
    }

    /// Adds the context to the default file, and refreshes it in files that already have it. Returns the default file.
    ///
    /// # Errors
    /// The file cannot be read or written, or is not a kubeconfig.
    pub fn add(&self, ours: &LocalCluster) -> Result<Option<&PathBuf>, Error> {
        let usual = self.usual();
        for path in self.all() {
            if Some(path) == usual {
                add(path, ours)?;
            } else if read(path).is_ok_and(|config| has_context(&config, &ours.name)) {
                // Errors in a file that kubectl does not currently read are ignored.
                let _ = add(path, ours);
            }
        }
        Ok(usual)
    }

    /// Removes the context from all files, unless it points to another cluster.
    ///
    /// # Errors
    /// A file cannot be read or written, or is not a kubeconfig.
    pub fn remove(&self, ours: &LocalCluster) -> Result<(), Error> {
        self.all().try_for_each(|path| remove(path, ours))
    }
}

/// The cluster of a data directory.
pub struct LocalCluster {
    /// The name of its cluster, user and context entries.
    pub name: String,
    /// The administrator's kubeconfig.
    pub admin: PathBuf,
    /// The PKI directory. Without one, the certificates are always embedded.
    pub pki: Option<PathBuf>,
}

impl LocalCluster {
    /// The cluster of the machine's own server.
    pub fn of_server(admin: PathBuf, data_dir: &Path) -> Self {
        LocalCluster { name: NAME.to_owned(), admin, pki: Some(data_dir.join("pki")) }
    }

    fn owns(&self, item: &Value) -> bool {
        item["name"] == self.name.as_str()
    }

    /// Whether a kubeconfig's cluster entry trusts another cluster's CA; false if its CA file is missing.
    fn is_other_cluster(&self, cluster: &Value) -> bool {
        const DATA: &str = "certificate-authority-data";
        if let Some(file) = cluster["certificate-authority"].as_str() {
            let own = self.pki.as_ref().and_then(|pki| pki.join("serving-ca.crt").canonicalize().ok());
            return Path::new(file).canonicalize().is_ok_and(|file| Some(file) != own);
        }
        !self.items(false).is_ok_and(|[own, ..]| own["cluster"][DATA] == cluster[DATA])
    }

    /// The cluster, user and context entries, with certificates as file paths if `reads_files`, else inline.
    fn items(&self, reads_files: bool) -> Result<[Value; 3], Error> {
        let admin = read(&self.admin)?;
        let first = |list: &str, what: &str| {
            let item = admin.get(list).and_then(|list| list[0].get(what));
            item.cloned().context(format!("{} has no {list}", self.admin.display()))
        };
        let (mut cluster, mut user) = (first("clusters", "cluster")?, first("users", "user")?);
        if let Some(pki) = self.pki.as_ref().filter(|_| reads_files) {
            let file = |name: &str| pki.join(name).to_string_lossy().into_owned();
            cluster = json!({"server": cluster["server"], "certificate-authority": file("serving-ca.crt")});
            user = json!({"client-certificate": file("admin.crt"), "client-key": file("admin.key")});
        }
        let name = self.name.as_str();
        Ok([
            json!({"name": name, "cluster": cluster}),
            json!({"name": name, "user": user}),
            json!({"name": name, "context": {"cluster": name, "user": name}}),
        ])
    }
}

fn read(path: &Path) -> Result<Map, Error> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Map::new()),
        Err(error) => return Err(error).context(format!("failed to read {}", path.display())),
    };
    // Multi-document files are rejected, since only one document would be written back.
    match yaml::from_slice(&bytes).context(format!("{} is not valid", path.display()))? {
        Value::Null => Ok(Map::new()),
        Value::Object(map) => Ok(map),
        _ => Err(refused(format!("{} is not a kubeconfig", path.display()))),
    }
}

/// The owner and group of a file, or of the directory it would be created in.
fn owner(path: &Path) -> Option<(u32, u32)> {
    let metadata = path.ancestors().find_map(|path| std::fs::metadata(path).ok())?;
    Some((metadata.uid(), metadata.gid()))
}

/// Gives a file that root has written to its owner.
fn set_owner(path: &Path, owner: Option<(u32, u32)>) -> Result<(), Error> {
    match owner.filter(|(user, _)| *user != geteuid().as_raw()) {
        Some((user, group)) => std::os::unix::fs::chown(path, Some(user), Some(group))
            .context(format!("failed to change the owner of {}", path.display())),
        None => Ok(()),
    }
}

/// Creates the directory of a file, for the owner of the directory above.
fn create_directory(path: &Path) -> Result<(), Error> {
    let Some(directory) = path.parent().filter(|directory| !directory.exists()) else { return Ok(()) };
    let owner = owner(directory);
    std::fs::create_dir_all(directory).context(format!("failed to create {}", directory.display()))?;
    set_owner(directory, owner)
}

/// Keeps commands that run at the same time from losing each other's contexts. The lock is on the directory, because
/// the file is replaced. On a filesystem without locks, the file is edited all the same.
fn lock(path: &Path) -> Option<File> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path)).ok()?;
    File::open(path.parent()?).ok().filter(|directory| directory.lock().is_ok())
}

/// Writes the file and preserves its owner, also when root writes to a user's home directory.
fn write(path: &Path, config: Map) -> Result<(), Error> {
    // Follow a symlink, so that it is not replaced.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let owner = owner(&path);
    let text = yaml::to_string(&Value::Object(config));
    isopod_pki::write_private(&path, text.as_bytes())
        .context(format!("failed to write {}", path.display()))?;
    set_owner(&path, owner)
}

fn named<'a>(config: &'a mut Map, list: &str) -> Result<&'a mut Vec<Value>, Error> {
    let entry = config.get_or_insert_with(list, Value::default);
    if entry.is_null() {
        *entry = json!([]);
    }
    entry.as_array_mut().context(format!("kubeconfig: {list} is not a list"))
}

fn has_context(config: &Map, name: &str) -> bool {
    config.get("contexts").and_then(Value::as_array).into_iter().flatten().any(|item| item["name"] == name)
}

/// Adds the context; it becomes the current one only when there is none.
fn add(path: &Path, ours: &LocalCluster) -> Result<(), Error> {
    create_directory(path)?;
    let _lock = lock(path);
    let reads_files = owner(path).is_none_or(|(user, _)| user == geteuid().as_raw());
    let before = read(path)?;
    let mut after = before.clone();
    after.get_or_insert_with("apiVersion", || "v1".into());
    after.get_or_insert_with("kind", || "Config".into());
    for (list, item) in LISTS.into_iter().zip(ours.items(reads_files)?) {
        let items = named(&mut after, list)?;
        match items.iter_mut().find(|item| ours.owns(item)) {
            Some(known) => *known = item,
            None => items.push(item),
        }
    }
    if after.get("current-context").and_then(Value::as_str).unwrap_or_default().is_empty() {
        after.insert("current-context", ours.name.as_str().into());
    }
    if after == before { Ok(()) } else { write(path, after) }
}

/// Removes the context.
fn remove(path: &Path, ours: &LocalCluster) -> Result<(), Error> {
    let _lock = lock(path);
    let before = read(path)?;
    let mut clusters = before.get("clusters").and_then(Value::as_array).into_iter().flatten();
    if clusters.any(|item| ours.owns(item) && ours.is_other_cluster(&item["cluster"])) {
        return Ok(());
    }
    let mut after = before.clone();
    for list in LISTS {
        if after.contains_key(list) {
            named(&mut after, list)?.retain(|item| !ours.owns(item));
        }
    }
    if after.get("current-context").and_then(Value::as_str) == Some(&ours.name) {
        after.insert("current-context", "".into());
    }
    if after == before { Ok(()) } else { write(path, after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A home directory, and a cluster with its administrator's kubeconfig.
    struct World {
        directory: tempfile::TempDir,
        ours: LocalCluster,
    }

    impl World {
        fn new() -> Self {
            let directory = tempfile::tempdir().expect("a directory");
            let ours = LocalCluster::of_server(directory.path().join("admin.kubeconfig"), directory.path());
            let world = World { ours, directory };
            world.put(
                "admin.kubeconfig",
                "clusters: [{name: x, cluster: {server: s, certificate-authority-data: Y2E=}}]\n\
                 users: [{name: y, user: {client-key-data: a2V5}}]\n",
            );
            world
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn put(&self, name: &str, text: &str) {
            std::fs::write(self.path(name), text).expect("written");
        }

        fn get(&self, name: &str) -> Value {
            Value::Object(read(&self.path(name)).expect("a kubeconfig"))
        }

        /// With $KUBECONFIG naming these files of the directory.
        fn files(&self, list: &[&str]) -> Files {
            let list = std::env::join_paths(list.iter().map(|name| self.path(name))).expect("a list");
            Files::new(&list, Some(self.path("home")), &self.ours.admin)
        }
    }

    #[test]
    fn context_is_added_where_kubectl_looks_but_not_to_admin_kubeconfig() {
        let world = World::new();
        let admin = world.get("admin.kubeconfig");
        world.put("b", "");
        for (list, want) in [
            (&[][..], "home/.kube/config"),
            (&["admin.kubeconfig"], "home/.kube/config"),
            (&["admin.kubeconfig", "a"], "a"),
            (&["c", "b"], "b"),
            (&["c", "d"], "d"),
        ] {
            let files = world.files(list);
            let place = files.add(&world.ours).expect("added");
            assert_eq!(place, Some(&world.path(want)), "{list:?}");
            assert_eq!(world.get(want)["current-context"], NAME);
            files.remove(&world.ours).expect("removed");
            assert_eq!(world.get(want)["contexts"], json!([]), "{list:?}");
            assert_eq!(world.get("admin.kubeconfig"), admin);
        }
    }

    #[test]
    fn context_refers_to_certificate_files_and_follows_the_server_address() {
        let world = World::new();
        world.files(&[]).add(&world.ours).expect("added");
        let config = world.get("home/.kube/config");
        let pki = |name: &str| world.path("pki").join(name).to_string_lossy().into_owned();
        assert_eq!(
            config["clusters"][0]["cluster"],
            json!({"server": "s", "certificate-authority": pki("serving-ca.crt")})
        );
        let user = json!({"client-certificate": pki("admin.crt"), "client-key": pki("admin.key")});
        assert_eq!(config["users"][0]["user"], user);
        // Another address reaches the file that $KUBECONFIG hides for the moment.
        world.put("admin.kubeconfig", "clusters: [{cluster: {server: t}}]\nusers: [{user: {}}]\n");
        world.files(&["a"]).add(&world.ours).expect("added");
        assert_eq!(world.get("home/.kube/config")["clusters"][0]["cluster"]["server"], "t");
    }

    #[test]
    fn removal_keeps_the_context_of_another_cluster() {
        let (world, other) = (World::new(), World::new());
        std::fs::create_dir(other.path("pki")).expect("a directory");
        other.put("pki/serving-ca.crt", "ca");
        let files = world.files(&["by-file", "by-data"]);
        files.add(&other.ours).expect("added");
        std::fs::rename(world.path("by-data"), world.path("by-file")).expect("renamed");
        world.put("by-data", "clusters: [{name: isopod, cluster: {certificate-authority-data: b3RoZXI=}}]");
        let before = [world.get("by-file"), world.get("by-data")];
        files.remove(&world.ours).expect("looked at");
        assert_eq!([world.get("by-file"), world.get("by-data")], before);
        files.remove(&other.ours).expect("removed");
        assert_eq!(world.get("by-file")["clusters"], json!([]));
    }

    #[test]
    fn concurrently_added_contexts_are_all_kept() {
        let world = World::new();
        let cluster = |n| LocalCluster { name: format!("c{n}"), admin: world.ours.admin.clone(), pki: None };
        let files = world.files(&[]);
        std::thread::scope(|scope| {
            for ours in (0..8).map(cluster) {
                let files = &files;
                scope.spawn(move || files.add(&ours).expect("added"));
            }
        });
        files.remove(&cluster(3)).expect("removed");
        let config = world.get("home/.kube/config");
        assert_eq!(config["contexts"].as_array().expect("a list").len(), 7);
        assert_eq!(config["users"][0]["user"], json!({"client-key-data": "a2V5"}));
    }

    #[test]
    fn editing_a_kubeconfig_preserves_other_contexts_and_symlinks() {
        let world = World::new();
        let theirs = "current-context: prod\ncontexts: [{name: prod, context: {}}]\nusers: null\n";
        world.put("theirs", theirs);
        std::os::unix::fs::symlink(world.path("theirs"), world.path("link")).expect("a link");
        let files = world.files(&["link"]);
        files.add(&world.ours).expect("added");
        let config = world.get("theirs");
        assert_eq!(
            (&config["current-context"], &config["contexts"][0]["name"]),
            (&json!("prod"), &json!("prod"))
        );
        assert_eq!(config["contexts"][1]["context"]["cluster"], NAME);
        files.remove(&world.ours).expect("removed");
        assert_eq!(world.get("theirs")["contexts"], json!([{"name": "prod", "context": {}}]));
        assert!(world.path("link").is_symlink());
        world.put("theirs", "a: 1\n---\nb: 2\n");
        let error = files.add(&world.ours).expect_err("two documents").report();
        assert!(error.contains("line 3: a second document"), "{error}");
    }

    #[test]
    fn another_users_kubeconfig_keeps_its_owner_and_embeds_credentials() {
        if !geteuid().is_root() {
            return;
        }
        let world = World::new();
        std::fs::create_dir(world.path("home")).expect("a home");
        std::os::unix::fs::chown(world.path("home"), Some(12345), Some(12346)).expect("given away");
        world.files(&[]).add(&world.ours).expect("added");
        for name in ["home/.kube", "home/.kube/config"] {
            assert_eq!(owner(&world.path(name)), Some((12345, 12346)), "{name}");
        }
        assert_eq!(world.get("home/.kube/config")["users"][0]["user"], json!({"client-key-data": "a2V5"}));
    }
}
