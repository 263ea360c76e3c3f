//! Rotation of container logs, so that one container cannot fill the disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_client::Clock;
use isopod_cri::{RuntimeService, v1};
use isopod_kubelet_core::observed::ContainerState;
use jiff::Timestamp;

use crate::config::Config;
use crate::container_config::log_path;
use crate::pods::Pods;
use crate::sandbox_config::log_directory;

/// The dependencies of log rotation.
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) pods: Arc<Pods>,
}

/// Rotates logs until shutdown.
pub(crate) async fn run(cx: Arc<Context>) {
    let mut timer = tokio::time::interval(cx.config.container_log_monitor_interval);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        for p in cx.pods.list() {
            let logs = log_directory(&cx.config, &p.pod());
            for c in p.view().observed.containers {
                if c.state != ContainerState::Running {
                    continue;
                }
                let path = logs.join(log_path(&c.name, c.attempt));
                let size = match fs::metadata(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        reopen_deleted(&cx, &path, &c.id).await;
                        continue;
                    }
                    other => other.map_or(0, |m| m.len()),
                };
                if size > cx.config.container_log_max_bytes
                    && let Err(error) = rotate(&cx, &path, &c.id).await
                {
                    tracing::warn!(path = %path.display(), %error, "failed to rotate container log");
                }
            }
        }
    }
}

/// Otherwise the runtime keeps writing to the unlinked file, which can be neither read nor rotated.
async fn reopen_deleted(cx: &Context, path: &Path, id: &str) {
    // Its directory may have been deleted too. If that cannot be created, reopening fails.
    let _ = path.parent().map(fs::create_dir_all);
    let request = v1::ReopenContainerLogRequest { container_id: id.to_owned() };
    if let Err(error) = cx.runtime.reopen_container_log(request).await {
        tracing::warn!(path = %path.display(), %error, "failed to reopen deleted container log");
    }
}

async fn rotate(cx: &Context, path: &Path, id: &str) -> io::Result<()> {
    // The live file counts against the limit.
    trim(path, cx.config.container_log_max_files - 2)?;
    let rotated = rotated_name(path, cx.clock.now());
    fs::rename(path, &rotated)?;
    let request = v1::ReopenContainerLogRequest { container_id: id.to_owned() };
    if let Err(error) = cx.runtime.reopen_container_log(request).await {
        // The runtime keeps writing to the old file, so restore its name.
        fs::rename(&rotated, path)?;
        return Err(io::Error::other(error.message));
    }
    // After the rotation, so that a full disk does not prevent it.
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || compress(&path)).await?
}

/// Compresses the rotated files but the newest, which log collectors may still be reading.
fn compress(path: &Path) -> io::Result<()> {
    let mut list = rotated(path);
    list.pop();
    for plain in list.iter().filter(|file| file.extension().is_none_or(|end| end != "gz" && end != "tmp")) {
        let with = |suffix: &str| {
            let mut name = plain.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        };
        let written = gzip(plain, &with(".tmp")).and_then(|()| fs::rename(with(".tmp"), with(".gz")));
        fs::remove_file(if written.is_ok() { plain.clone() } else { with(".tmp") }).and(written)?;
    }
    Ok(())
}

/// Follows no symlink, with which a pod that can write to `/var/log` could read or overwrite any file.
fn gzip(from: &Path, to: &Path) -> io::Result<()> {
    let mut plain = isopod_dir_tree::open_regular(from, fs::File::options().read(true))?;
    // A crash may have left one.
    let _ = fs::remove_file(to);
    let file = fs::File::create_new(to)?;
    file.set_permissions(plain.metadata()?.permissions())?;
    let mut encoder = flate2::write::GzEncoder::new(file, flate2::Compression::default());
    io::copy(&mut plain, &mut encoder)?;
    encoder.finish().map(drop)
}

fn rotated_name(path: &Path, now: Timestamp) -> PathBuf {
    let stamp = now.to_zoned(jiff::tz::TimeZone::UTC).strftime("%Y%m%d-%H%M%S").to_string();
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{stamp}"));
    name.into()
}

/// Rotated files of a log, the oldest first.
fn rotated(path: &Path) -> Vec<PathBuf> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Vec::new() };
    let prefix = format!("{}.", name.to_string_lossy());
    let mut out: Vec<PathBuf> = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .filter_map(Result::ok)
        .filter(|e| e.file_name().to_string_lossy().starts_with(&prefix))
        .map(|e| e.path())
        .collect();
    out.sort();
    out
}

/// Removes all rotated files but the newest `keep`.
fn trim(path: &Path, keep: usize) -> io::Result<()> {
    let list = rotated(path);
    for old in &list[..list.len().saturating_sub(keep)] {
        fs::remove_file(old)?;
    }
    Ok(())
}

/// Removes a log with its rotated files.
pub(crate) fn remove_all(path: &Path) {
    for old in rotated(path).iter().map(PathBuf::as_path).chain([path]) {
        let _ = fs::remove_file(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trim_keeps_the_newest_rotated_logs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        for n in ["0.log", "0.log.20260101-000000", "0.log.20260102-000000", "1.log.20260101-000000"] {
            fs::write(dir.path().join(n), "").unwrap();
        }
        trim(&path, 1).unwrap();
        assert_eq!(rotated(&path), [dir.path().join("0.log.20260102-000000")]);
        remove_all(&path);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let name = rotated_name(&path, Timestamp::from_second(0).unwrap());
        assert!(name.ends_with("0.log.19700101-000000"));
    }

    #[test]
    fn compression_follows_no_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, other] = ["file", "link", "other"].map(|name| dir.path().join(name));
        fs::write(&file, "secret").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(gzip(&link, &other).is_err());
        gzip(&file, &link).unwrap();
        assert!(!link.is_symlink());
        assert_eq!(fs::read_to_string(&file).unwrap(), "secret");
    }

    #[test]
    fn rotated_logs_are_compressed_except_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["0.log", "0.log.1.gz", "0.log.2", "0.log.3"] {
            fs::write(at(name), name).unwrap();
        }
        compress(&at("0.log")).unwrap();
        assert_eq!(rotated(&at("0.log")), ["0.log.1.gz", "0.log.2.gz", "0.log.3"].map(at));
        let file = fs::File::open(at("0.log.2.gz")).unwrap();
        assert_eq!(io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap(), "0.log.2");
    }
}
