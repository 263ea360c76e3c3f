//! Makes the OOM killer choose a server or agent last, as upstream's kubelet does for itself.

use std::fs;
use std::path::Path;

/// Lowers the score of this process, if it has the privilege.
pub(crate) fn protect() {
    lower_default(Path::new("/proc/self/oom_score_adj"));
}

/// Any score but 0 is the choice of the service manager or the administrator.
fn lower_default(file: &Path) {
    if fs::read_to_string(file).is_ok_and(|score| score.trim() == "0") {
        let _ = fs::write(file, "-999");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_oom_score_is_lowered() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (score, lowered) in [("0\n", "-999"), ("-500\n", "-500\n"), ("200\n", "200\n")] {
            fs::write(&file, score).unwrap();
            lower_default(file.path());
            assert_eq!(fs::read_to_string(&file).unwrap(), lowered);
        }
    }
}
