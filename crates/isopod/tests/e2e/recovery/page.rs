//! Reads the commands of a procedure from the manual.

use anyhow::{Context, Result, ensure};

/// The `sh` blocks between a heading and the next one, of which there must be `N`.
///
/// A block in a list item is returned without the indentation of its fence.
pub(crate) fn commands<const N: usize>(page: &str, heading: &str) -> Result<[String; N]> {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).context(path)?;
    let (_, rest) =
        text.split_once(&format!("# {heading}\n")).with_context(|| format!("{page} lacks {heading}"))?;
    let section = rest.split("\n##").next().unwrap_or_default();
    let (mut lines, mut blocks) = (section.lines(), Vec::new());
    while let Some(fence) = lines.find(|line| line.trim_start() == "```sh") {
        let indentation = fence.trim_end_matches("```sh");
        let mut block = String::new();
        for line in lines.by_ref().take_while(|line| line.trim_start() != "```") {
            block.push_str(line.strip_prefix(indentation).unwrap_or(line));
            block.push('\n');
        }
        blocks.push(block);
    }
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
