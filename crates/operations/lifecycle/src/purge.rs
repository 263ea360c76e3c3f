//! Lists the volumes that `isopod down --purge` would delete, and asks before it does.

use anyhow::{Context, Result, ensure};
use isopod_cli::output::{self, size};
use isopod_installation::data_dir;
use isopod_kubelet::{LOCAL_VOLUME_DIR, LocalVolume};
use std::io::IsTerminal;
use std::path::Path;

/// The volumes that a purge deletes, as a table; `None` if there are none. A purge only unmounts the disks in a data
/// directory, and follows no symlink in it.
pub(super) fn volumes(data_dir: &Path) -> Result<Option<String>> {
    let Ok(data_dir) = data_dir.canonicalize() else { return Ok(None) };
    let (root, disks) = (data_dir.join(LOCAL_VOLUME_DIR), data_dir::disks(&data_dir));
    let all =
        isopod_kubelet::local_volumes(&root).with_context(|| format!("failed to list {}", root.display()))?;
    let is_deleted = |volume: &LocalVolume| {
        volume
            .path
            .canonicalize()
            .is_ok_and(|path| path.starts_with(&data_dir) && !disks.iter().any(|disk| path.starts_with(disk)))
    };
    let row = |LocalVolume { path, claim }| {
        let bytes = isopod_dir_tree::held(&path).map(|usage| size(usage.bytes.unsigned_abs()));
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        [claim, bytes.ok(), Some(name)]
            .map(|cell: Option<String>| cell.unwrap_or_else(|| "unknown".to_owned()))
    };
    let mut rows: Vec<[String; 3]> = all.into_iter().filter(is_deleted).map(row).collect();
    if rows.is_empty() {
        return Ok(None);
    }
    rows.sort();
    rows.insert(0, ["CLAIM", "SIZE", "VOLUME"].map(str::to_owned));
    let [first, second] = [0, 1].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let lines = rows.iter().map(|[claim, size, name]| format!("{claim:first$}  {size:>second$}  {name}\n"));
    Ok(Some(format!("volumes to delete in {}:\n{}", root.display(), lines.collect::<String>())))
}

/// Lists the volumes. If the standard input is a terminal and the answer `is_given` not yet, fails unless the user agrees.
pub(super) fn confirm(data_dir: &Path, is_given: bool) -> Result<()> {
    let Some(table) = volumes(data_dir)? else { return Ok(()) };
    if is_given || !std::io::stdin().is_terminal() {
        print!("{table}");
        return Ok(());
    }
    // The standard output may be redirected.
    output::remark(format_args!("{table}Delete them with all their data? [y/N] "));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("failed to read the answer")?;
    ensure!(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()), "nothing was stopped or deleted");
    Ok(())
}
