//! `isopod cluster load`: copies images from Docker or Podman to the store of all local clusters.
//!
//! The engine's own client exports them, so its contexts, sockets and storage settings apply. It runs before an
//! ordinary user's command enters the user namespace, where Podman would take the user for root.

use super::progress::Progress;
use crate::image::local;
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use isopod_cri::Reference;
use isopod_local_cluster::StateDir;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Command, Stdio};

/// How much of an engine's error output is shown.
const MESSAGE_BYTES_MAX: u64 = 4096;

/// Flags of `isopod cluster load`.
#[derive(Args, Debug)]
pub(super) struct LoadArgs {
    /// Names or IDs of images in Docker or Podman
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Engine to copy from [default: docker if it has the image, else podman]
    #[arg(long, value_name = "NAME")]
    engine: Option<Engine>,
}

#[derive(ValueEnum, Debug, Clone, Copy)]
enum Engine {
    Docker,
    Podman,
}

/// An image as the user named it.
#[derive(Debug, PartialEq, Eq)]
enum Image {
    /// A name with a tag. It replaces the archive's, which from Podman may start with `localhost/`.
    Tagged(String),
    Id(String),
}

impl Image {
    fn parse(text: &str) -> Result<Self> {
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        if hex.len() >= 12 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self::Id(text.to_owned()));
        }
        let reference = Reference::parse(text).map_err(|error| anyhow::anyhow!("image {text:?}: {error}"))?;
        ensure!(
            reference.digest.is_none(),
            "image {text:?}: Docker and Podman export no digests, so name the image by a tag"
        );
        // Docker would export all tags of the repository.
        let has_tag = text.rsplit('/').next().is_some_and(|last| last.contains(':'));
        Ok(Self::Tagged(if has_tag { text.to_owned() } else { format!("{text}:latest") }))
    }

    fn as_str(&self) -> &str {
        let (Self::Tagged(text) | Self::Id(text)) = self;
        text
    }
}

/// Runs the command. No image is imported unless all could be exported. The process must have one thread.
pub(super) fn run(args: LoadArgs, state: &StateDir, progress: &Progress) -> Result<()> {
    let images = args.images.iter().map(|text| Image::parse(text)).collect::<Result<Vec<_>>>()?;
    let engines = args.engine.as_ref().map_or(Engine::value_variants(), std::slice::from_ref);
    let directory = local::create_dir(state)?;
    let export = |image: &Image| export(engines, image.as_str(), &directory, progress);
    let archives = images.iter().map(export).collect::<Result<Vec<_>>>()?;
    isopod_rootless::enter_for_local_clusters(false)?;
    for (image, archive) in images.iter().zip(archives) {
        progress.step(&format!("Unpacking {}", image.as_str()));
        let tag = matches!(image, Image::Tagged(_)).then(|| image.as_str().to_owned());
        let path = format!("/proc/self/fd/{}", archive.as_raw_fd());
        let names = local::import(state, Path::new(&path), tag);
        for name in names.with_context(|| format!("failed to import {}", image.as_str()))? {
            println!("{name}");
        }
    }
    Ok(())
}

/// The image's archive from the first engine that has it.
fn export(engines: &[Engine], image: &str, directory: &Path, progress: &Progress) -> Result<File> {
    let mut reasons = Vec::new();
    for engine in engines {
        let program = match engine {
            Engine::Docker => "docker",
            Engine::Podman => "podman",
        };
        let (mut archive, mut errors) = (unnamed_file(directory)?, unnamed_file(directory)?);
        let mut command = Command::new(program);
        command.args(["save", image]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
        let mut child = match command.spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                reasons.push(format!("{program} is not installed"));
                continue;
            }
            spawned => spawned.with_context(|| format!("failed to run {program}"))?,
        };
        let output = child.stdout.take().context("the engine has no standard output")?;
        // After a failure, the closed pipe ends the engine.
        let copied = copy(output, &mut archive, &format!("Exporting {image} from {program}"), progress);
        let status = child.wait().with_context(|| format!("failed to wait for {program}"))?;
        copied.with_context(|| format!("failed to store {image} in {}", directory.display()))?;
        if status.success() {
            return Ok(archive);
        }
        let mut message = Vec::new();
        errors.rewind()?;
        errors.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)?;
        reasons.push(format!("{program} ({status}): {}", String::from_utf8_lossy(&message).trim()));
    }
    bail!("failed to export {image}: {}", reasons.join("; "))
}

fn copy(mut from: impl Read, to: &mut File, step: &str, progress: &Progress) -> std::io::Result<()> {
    progress.step(step);
    let (mut meter, mut buffer, mut done) = (progress.meter(step, None), vec![0; 64 << 10], 0);
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length])?;
        done += length as u64;
        meter.set(done);
    }
}

/// A file that is gone however the command ends. `/tmp` may be too small for an image.
fn unnamed_file(directory: &Path) -> Result<File> {
    tempfile::tempfile_in(directory)
        .with_context(|| format!("failed to create a file in {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_names_default_to_latest_and_ids_get_no_tag() {
        let tagged = |name: &str| Some(Image::Tagged(name.to_owned()));
        for (text, want) in [
            ("app", tagged("app:latest")),
            ("localhost:5000/app", tagged("localhost:5000/app:latest")),
            ("cafe:1", tagged("cafe:1")),
            ("1ac95a4d3a0f", Some(Image::Id("1ac95a4d3a0f".to_owned()))),
            (&format!("app@sha256:{}", "a".repeat(64)), None),
            ("--output=x", None),
        ] {
            assert_eq!(Image::parse(text).ok(), want, "{text}");
        }
    }
}
