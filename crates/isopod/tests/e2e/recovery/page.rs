//! Reads the commands of a procedure from the manual.

use anyhow::{Context, Result, ensure};

/// The `sh` blocks between a heading and the next one, of which there must be `N`.
pub(crate) fn commands<const N: usize>(page: &str, heading: &str) -> Result<[String; N]> {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).context(path)?;
    let (_, rest) =
        text.split_once(&format!("# {heading}\n")).with_context(|| format!("{page} lacks {heading}"))?;
    let section = rest.split("\n##").next().unwrap_or_default();
    let blocks =
        section.split("```sh\n").skip(1).filter_map(|block| Some(block.split_once("```")?.0.to_owned()));
    let blocks: Vec<String> = blocks.collect();
    ensure!(
        blocks.len() == N,
        "{heading} in {page} has {} blocks of commands, and the test runs {N}",
        blocks.len()
    );
    blocks.try_into().ok().context("the number of blocks")
}

/// The commands with the address and the token of a real cluster.
pub(super) fn joining(commands: &str, url: &str, token: &str) -> String {
    commands.replace("https://192.0.2.1:6443", url).replace("TOKEN", token)
}
