//! `isopod image`: manages the node's images directly in the image store.

use crate::data_dir::RUNTIME;
use crate::flags::Directories;
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use isopod_runtime::images::{ImageStore, ImportOptions, PackOptions, pack_binary};
use std::path::{Path, PathBuf};

/// Flags of `isopod image`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ImageArgs {
    #[command(flatten)]
    pub(crate) directories: Directories,
    #[command(subcommand)]
    pub(crate) command: ImageCommand,
}

/// Subcommands of `isopod image`.
#[derive(Subcommand, Debug, Clone)]
pub(crate) enum ImageCommand {
    /// Import images from a Docker or OCI archive
    Import {
        /// Archive from `docker save` or of an OCI image layout, uncompressed or gzipped
        file: PathBuf,
        /// Name for the image of a single-image archive, e.g. if the archive has none
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
    },
    /// List images with their names, IDs and sizes
    #[command(alias = "ls")]
    List,
    /// Remove images
    Rm {
        /// Image names or IDs
        #[arg(required = true)]
        names: Vec<String>,
    },
}

fn require_built_in_runtime(data_dir: &Path) -> Result<()> {
    if let Some(endpoint) = crate::agent::external_runtime(data_dir) {
        bail!(
            "this node's images are stored by {endpoint}: manage them with that runtime's tools, such as ctr"
        );
    }
    Ok(())
}

fn open(directories: &Directories) -> Result<ImageStore> {
    let root = directories.data_dir.join(RUNTIME);
    ImageStore::open(&root).with_context(|| format!("failed to open the image store in {}", root.display()))
}

/// Runs the subcommand.
pub(crate) fn run(args: ImageArgs) -> Result<()> {
    let data_dir = &args.directories.data_dir;
    crate::data_dir::require_entry(data_dir)?;
    require_built_in_runtime(data_dir)?;
    if let ImageCommand::Import { .. } = args.command {
        // Images can be imported before the server's first start.
        crate::data_dir::prepare(data_dir)?;
    } else if !data_dir
        .join(RUNTIME)
        .try_exists()
        .with_context(|| format!("failed to stat {}", data_dir.display()))?
    {
        bail!("{} has no images and was never used by a node (--data-dir)", data_dir.display());
    }
    let store = open(&args.directories)?;
    match args.command {
        ImageCommand::Import { file, name } => {
            // Pinned, since there may be no registry to pull it from after garbage collection.
            let options = ImportOptions { tag: name, pinned: true };
            let names = store
                .import(&file, &options)
                .with_context(|| format!("failed to import {}", file.display()))?;
            for name in names {
                println!("{name}");
            }
        }
        ImageCommand::List => list(&store)?,
        ImageCommand::Rm { names } => {
            for name in names {
                if !store.remove(&name).with_context(|| format!("failed to remove {name}"))? {
                    bail!("image {name} not found");
                }
                println!("{name}");
            }
        }
    }
    Ok(())
}

fn list(store: &ImageStore) -> Result<()> {
    println!("{:<60} {:<14} {:>10}", "IMAGE", "ID", "SIZE");
    for image in store.list()? {
        let id = image.id.trim_start_matches("sha256:").chars().take(12).collect::<String>();
        let size = format!("{:.1} MB", image.bytes as f64 / 1e6);
        if image.tags.is_empty() {
            println!("{:<60} {id:<14} {size:>10}", "<none>");
        }
        for tag in &image.tags {
            println!("{tag:<60} {id:<14} {size:>10}");
        }
    }
    Ok(())
}

/// Packs this binary as the demo's image, unless the same is there already.
pub(crate) fn ensure_demo_image(directories: &Directories) -> Result<()> {
    require_built_in_runtime(&directories.data_dir).context("the demo needs the built-in runtime")?;
    let store = open(directories)?;
    let exe = std::env::current_exe().context("failed to find the isopod binary")?;
    pack(&store, &exe)
}

fn pack(store: &ImageStore, exe: &Path) -> Result<()> {
    let options = PackOptions {
        tag: crate::demo::IMAGE.to_owned(),
        target: "/isopod".to_owned(),
        entrypoint: vec!["/isopod".to_owned()],
        cmd: vec!["demo-server".to_owned()],
        links: Vec::new(),
        user: "65532:65532".to_owned(),
        pinned: true,
    };
    pack_binary(store, exe, &options).context("failed to build an image from the isopod binary")?;
    Ok(())
}
