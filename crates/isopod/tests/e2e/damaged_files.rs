//! Damages the files of a server's and an agent's directories, by the table in the manual.
//!
//! The table must list every file. A node works after damage to `rebuilt` files. After damage to a `precious` one it works,
//! or names the file and leaves it as it is.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, run, run_ok, until};
use regex::Regex;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const MANUAL: &str = include_str!("../../../../docs/data-directory.md");

const WORKLOAD: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: secret}
stringData: {text: hidden}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: keeper}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: c, image: IMAGE, command: [sleep, "4321"], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Precious,
    Rebuilt,
    /// Content that isopod only stores.
    Unchecked,
}

struct Row {
    name: &'static str,
    pattern: Regex,
    kind: Kind,
}

/// The paths in the first column, in which `*` is part of a name, and a directory stands for all that is in it.
fn table() -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for line in
        MANUAL.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| `"))
    {
        let cells: Vec<&'static str> = line.split('|').map(str::trim).collect();
        let kind = match cells[3] {
            "precious" => Kind::Precious,
            "rebuilt" => Kind::Rebuilt,
            "unchecked" => Kind::Unchecked,
            other => bail!("{other:?} is no kind of file"),
        };
        let pattern = |path: &str| {
            let end = if path.ends_with('/') { "" } else { "$" };
            format!("^{}{end}", regex::escape(path).replace(r"\*", "[^/]*"))
        };
        let paths: Vec<String> = cells[1].split('`').skip(1).step_by(2).map(pattern).collect();
        rows.push(Row { name: cells[1], pattern: Regex::new(&paths.join("|"))?, kind });
    }
    Ok(rows)
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Empty,
    CutShort,
    FlippedBit { at_percent: usize },
}

const DAMAGES: [Damage; 4] =
    [Damage::Missing, Damage::Empty, Damage::CutShort, Damage::FlippedBit { at_percent: 50 }];

impl Damage {
    fn apply(self, file: &Path) -> Result<()> {
        let mut bytes = fs::read(file)?;
        // A WAL segment is allocated in advance.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        match self {
            Self::Missing => return Ok(fs::remove_file(file)?),
            Self::Empty => bytes.clear(),
            Self::CutShort => bytes.truncate(used / 2),
            Self::FlippedBit { at_percent } => {
                bytes.iter_mut().skip(used * at_percent / 100).take(1).for_each(|byte| *byte ^= 1)
            }
        }
        Ok(fs::write(file, bytes)?)
    }
}

/// A cluster whose only node is that of the server or of an agent, with the process that the test restarts.
struct Site {
    process: Option<Child>,
    agent: Option<Agent>,
    cluster: Cluster,
    image: PathBuf,
    /// The kubeconfig and a token that were issued before any damage.
    credentials: (PathBuf, String),
}

impl Site {
    fn start(has_agent: bool) -> Result<Self> {
        let flags = has_agent.then(|| "--disable-agent".to_owned()).into_iter().collect();
        let mut cluster = Cluster::start(binary(), &ClusterOptions { flags })?;
        let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
        let host = cluster.lan.host()?;
        let agent = has_agent.then(|| Agent::join(&cluster, host, "node-2", &image)).transpose()?;
        cluster.settled_pki()?;
        let kubeconfig = cluster.directory.path().join("first.kubeconfig");
        fs::copy(cluster.kubeconfig(), &kubeconfig)?;
        let token = until("a token is issued", TIMEOUT, || cluster.kubectl(&["create", "token", "default"]))?;
        let mut site = Self { process: None, agent, cluster, image, credentials: (kubeconfig, token) };
        site.import()?;
        site.cluster.apply(&WORKLOAD.replace("IMAGE", BUSYBOX))?;
        until("the pod writes", TIMEOUT, || {
            site.kubectl(&["exec", "keeper", "--", "sh", "-c", "echo kept > /data/file"])
        })?;
        match &mut site.agent {
            Some(agent) => agent.kill(),
            None => site.cluster.terminate()?,
        }
        Ok(site)
    }

    fn directory(&self) -> &Path {
        self.agent.as_ref().map_or(self.cluster.directory.path(), |agent| &agent.directory)
    }

    fn isopod(&self, subcommand: &str) -> Command {
        self.agent
            .as_ref()
            .map_or_else(|| self.cluster.isopod_command(&[subcommand], &[]), |agent| agent.isopod(subcommand))
    }

    fn import(&self) -> Result<()> {
        run_ok(self.isopod("image").arg("import").arg(&self.image)).map(drop)
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.cluster.host.command("kubectl");
        command.env("HOME", self.cluster.directory.path()).env("KUBECONFIG", &self.credentials.0);
        run_ok(command.arg("--request-timeout=10s").args(arguments))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory().join("last.log")).unwrap_or_default()
    }

    fn launch(&mut self) -> Result<()> {
        let log = File::create(self.directory().join("last.log"))?;
        let (role, name) = if self.agent.is_some() { ("agent", "node-2") } else { ("server", "node-1") };
        let mut command = self.isopod(role);
        command.args(["--node-name", name]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn()?);
        Ok(())
    }

    fn has_exited(&mut self) -> bool {
        self.process.as_mut().is_none_or(|process| !matches!(process.try_wait(), Ok(None)))
    }

    /// Stops the process cleanly. Its containers keep running.
    fn stop(&mut self) -> Result<()> {
        if !self.has_exited() {
            let process = self.process.as_mut().context("no process")?;
            run_ok(Command::new("kill").arg(process.id().to_string()))?;
            process.wait()?;
        }
        Ok(())
    }

    /// Whether the user has everything: the objects, the volume, a pod with a network, and valid credentials.
    fn works(&self) -> Result<()> {
        let script =
            "cat /data/file && timeout 2 nslookup -type=a kubernetes.default.svc.cluster.local. > /dev/null";
        ensure!(self.kubectl(&["exec", "keeper", "--", "sh", "-c", script])? == "kept\n");
        ensure!(self.kubectl(&["get", "secret/secret", "-ojsonpath={.data.text}"])? == "aGlkZGVu");
        let bearer = format!("Authorization: Bearer {}", self.credentials.1.trim());
        run_ok(self.cluster.host.command("curl").args([
            "-skfm10",
            "-H",
            &bearer,
            "https://127.0.0.1:6443/api",
        ]))?;
        let running =
            run_ok(Command::new("sh").args(["-c", "grep -als '^sleep.4321' /proc/[0-9]*/cmdline; true"]))?;
        ensure!(running.lines().count() == 1, "the pod has these processes: {running}");
        Ok(())
    }

    fn status_names(&self, file: &str) -> bool {
        let is_problem = |line: &str| line.starts_with("problem") && line.contains(file);
        run(self.isopod("status").arg("--timeout-seconds=20"), None)
            .is_ok_and(|status| status.out.lines().any(is_problem))
    }

    /// The regular files in the wanted rows. It fails for a file that the table lacks.
    fn files(&self, table: &[Row], is_wanted: impl Fn(&Row) -> bool) -> Result<Vec<PathBuf>> {
        let script = "find data run -xdev -type f";
        let found = run_ok(Command::new("sh").args(["-c", script]).current_dir(self.directory()))?;
        let mut files = Vec::new();
        for path in found.lines() {
            let name = path
                .strip_prefix("data/")
                .map_or_else(|| path.replacen("run", "<run-dir>", 1), str::to_owned);
            let row = table.iter().find(|row| row.pattern.is_match(&name));
            if is_wanted(row.with_context(|| format!("docs/data-directory.md lacks {name}"))?) {
                files.push(self.directory().join(path));
            }
        }
        Ok(files)
    }

    fn survives(&mut self, files: &[PathBuf], damage: Damage) -> Result<()> {
        files.iter().try_for_each(|file| damage.apply(file))?;
        self.launch()?;
        // It stands in for the registry from which a lost image is pulled again.
        self.import()?;
        let worked = until("the node works", TIMEOUT, || match self.has_exited() {
            true => Ok(Err(anyhow::anyhow!("the process has exited"))),
            false => self.works().map(Ok),
        });
        worked.and_then(|worked| worked).with_context(|| format!("{damage:?} {files:#?}\n{}", self.log()))?;
        self.stop()
    }

    fn keeps(&mut self, file: &Path, damage: Damage) -> Result<()> {
        let intact = fs::read(file)?;
        damage.apply(file)?;
        let damaged = fs::read(file).ok();
        // The store reports the loss of its only segment as that of its data.
        let name = match (file.to_string_lossy().contains("/etcd/wal-"), damage) {
            (true, Damage::Missing) => "etcd has no data".into(),
            _ => file.file_name().context("no name")?.to_string_lossy(),
        };
        self.launch()?;
        let worked = until("the node works, or names the file", TIMEOUT, || match self.has_exited() {
            true if self.log().contains(&*name) => Ok(Ok(false)),
            true => Ok(Err(anyhow::anyhow!("the process has exited without naming the file"))),
            false => match self.works() {
                Err(_) if self.status_names(&name) => Ok(Ok(false)),
                worked => worked.map(|()| Ok(true)),
            },
        });
        let context = || format!("{damage:?} {}\n{}", file.display(), self.log());
        if !worked.and_then(|worked| worked).with_context(context)? {
            ensure!(fs::read(file).ok() == damaged, "it was replaced: {}", context());
        }
        self.stop()?;
        Ok(fs::write(file, intact)?)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

fn damage_all(has_agent: bool, damages: &[Damage]) -> Result<()> {
    let (table, mut site) = (table()?, Site::start(has_agent)?);
    for file in site.files(&table, |row| row.kind == Kind::Precious)? {
        damages.iter().try_for_each(|damage| site.keeps(&file, *damage))?;
    }
    damages
        .iter()
        .try_for_each(|damage| site.survives(&site.files(&table, |row| row.kind == Kind::Rebuilt)?, *damage))
}

#[test]
fn a_server_keeps_precious_files_and_rebuilds_the_others() -> Result<()> {
    sandbox!();
    damage_all(false, &DAMAGES)
}

#[test]
fn an_agent_keeps_precious_files_and_rebuilds_the_others() -> Result<()> {
    sandbox!();
    damage_all(true, &DAMAGES)
}

fn flips_everywhere() -> Vec<Damage> {
    (4..100).step_by(9).map(|at_percent| Damage::FlippedBit { at_percent }).collect()
}

#[test]
fn a_server_survives_a_flipped_bit_anywhere_in_a_file() -> Result<()> {
    sandbox!();
    damage_all(false, &flips_everywhere())
}

#[test]
fn an_agent_survives_a_flipped_bit_anywhere_in_a_file() -> Result<()> {
    sandbox!();
    damage_all(true, &flips_everywhere())
}

/// One intact file can contradict a damaged one, which the tests above hide.
#[test]
fn each_kind_of_file_is_rebuilt_while_the_others_are_intact() -> Result<()> {
    sandbox!();
    let (table, mut site) = (table()?, Site::start(false)?);
    for row in table.iter().filter(|row| row.kind == Kind::Rebuilt) {
        for damage in DAMAGES {
            let files = site.files(&table, |other| other.name == row.name)?;
            if !files.is_empty() {
                site.survives(&files, damage)?;
            }
        }
    }
    Ok(())
}
