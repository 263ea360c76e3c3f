//! A listing of a tree together with the place of the contents that are to be sent.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::copy::content;

use crate::transfer::at;
use crate::transfer::listing::{Item, KnownFiles, Listing, Version};
use crate::transfer::scan::{Opener, Tree, is_as_listed};

/// A tree that is ready to be [sent](crate::transfer::Sender::tree).
pub struct Capture {
    pub(crate) listing: Listing,
    /// Whether the listing is that of one moment.
    pub(crate) is_consistent: bool,
    contents: Contents,
}

enum Contents {
    Live(Tree),
    Idle(Tree),
    Staged(Copies),
}

impl Capture {
    /// Lists a tree that may be changing. Its files are read as they are sent.
    pub fn live(tree: Tree, known: &KnownFiles) -> io::Result<Self> {
        let (listing, is_consistent) = tree.list(known)?;
        Ok(Self { listing, is_consistent, contents: Contents::Live(tree) })
    }

    /// Like [`Self::live`], for a tree that nothing writes until it is sent.
    pub fn idle(tree: Tree, known: &KnownFiles) -> io::Result<Self> {
        let (listing, _) = tree.list(known)?;
        Ok(Self { listing, is_consistent: true, contents: Contents::Idle(tree) })
    }

    pub(crate) fn source(&self) -> Source<'_> {
        match &self.contents {
            Contents::Live(tree) => Source::Live(tree.opener()),
            Contents::Idle(tree) => Source::Idle(tree.opener()),
            Contents::Staged(copies) => Source::Staged(copies),
        }
    }
}

/// Opens the contents of a [`Capture`].
pub(crate) enum Source<'a> {
    Live(Opener<'a>),
    Idle(Opener<'a>),
    Staged(&'a Copies),
}

impl Source<'_> {
    /// `None` if the file is gone.
    pub(crate) fn open(&mut self, item: &Item) -> io::Result<Option<File>> {
        match self {
            Self::Live(opener) | Self::Idle(opener) => opener.open(item),
            Self::Staged(copies) => copies.open(item).map(Some),
        }
    }

    /// Whether what was read of a file is the listed version.
    pub(crate) fn is_as_listed(&self, file: &File, item: &Item) -> io::Result<bool> {
        if matches!(self, Self::Live(_)) { is_as_listed(file, item) } else { Ok(true) }
    }
}

/// Copies the files that a receiver lacks, so that their writers are stopped only for a moment.
pub struct Staging {
    tree: Tree,
    known: KnownFiles,
    copies: Copies,
}

impl Staging {
    /// Copies those of the files that are not being written, into the new directory `dir`. On the tree's file system
    /// the copies are reflinks, if it has those.
    pub fn begin(tree: Tree, known: KnownFiles, dir: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().mode(0o700).create(dir)?;
        let mut copies = Copies { dir: dir.to_owned(), numbers: HashMap::new() };
        let (listing, _) = tree.list(&known)?;
        let mut opener = tree.opener();
        for item in listing.items().filter(|item| item.is_sent && item.version.changed.is_some()) {
            // A file that changes meanwhile gets another version, so its copy is never used.
            match copies.add(&mut opener, &item) {
                Err(error) if crate::transfer::send::is_past_end(&error) => {}
                copied => copied.map(drop).map_err(at(&item.entry.path))?,
            }
        }
        Ok(Self { tree, known, copies })
    }

    /// Copies the rest. Nothing may write to the tree until this returns.
    pub fn finish(mut self) -> io::Result<Capture> {
        let (listing, _) = self.tree.list(&self.known)?;
        let mut opener = self.tree.opener();
        for item in listing.items().filter(|item| item.is_sent) {
            if !self.copies.add(&mut opener, &item).map_err(at(&item.entry.path))? {
                return Err(at(&item.entry.path)(io::Error::other("another writer has removed it")));
            }
        }
        Ok(Capture { listing, is_consistent: true, contents: Contents::Staged(self.copies) })
    }
}

/// A directory of numbered files, which is removed on drop.
pub(crate) struct Copies {
    dir: PathBuf,
    numbers: HashMap<Version, usize>,
}

impl Copies {
    /// Copies a file unless this version is there. Returns false if the file is gone.
    fn add(&mut self, opener: &mut Opener<'_>, item: &Item) -> io::Result<bool> {
        if self.numbers.contains_key(&item.version) {
            return Ok(true);
        }
        let Some(from) = opener.open(item)? else { return Ok(false) };
        let number = self.numbers.len();
        let to = File::create(self.dir.join(number.to_string()))?;
        content::copy(&from, &to, &mut |_| Ok(()))?;
        self.numbers.insert(item.version, number);
        Ok(true)
    }

    fn open(&self, item: &Item) -> io::Result<File> {
        let number = self.numbers.get(&item.version).ok_or(io::ErrorKind::NotFound)?;
        File::open(self.dir.join(number.to_string()))
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        // What a crash leaves is removed by the owner of the parent directory.
        let _ = fs::remove_dir_all(&self.dir);
    }
}
