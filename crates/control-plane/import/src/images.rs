//! The images of a source. The caller provides them, since their format and their new store belong to the runtime.

use std::path::Path;

use crate::error::Error;

/// An image's name, and why it is not imported.
pub type SkippedImage = (String, String);

/// The images that a source's container runtime has.
pub trait SourceImages {
    /// How many can be imported.
    fn count(&self) -> usize;

    /// Those of which a part is missing or damaged.
    fn skipped(&self) -> &[SkippedImage];

    /// Unpacks them into the image store in `runtime_dir`. Returns those that failed.
    ///
    /// # Errors
    /// The store cannot be created.
    fn unpack(&self, runtime_dir: &Path) -> Result<Vec<SkippedImage>, Error>;
}
