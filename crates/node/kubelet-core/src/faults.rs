//! Failures that keep a container from starting, and when each is retried.
//!
//! As upstream, failed image pulls back off exponentially. Checks that are local to the node are retried soon, because
//! an image that could not be pulled may be imported.

use jiff::{SignedDuration, Timestamp};

use crate::pod_state::{ContainerMemory, Image};

/// Retry delay after a failure that the pod's owner or the node's administrator may fix at any time.
const SHORT_RETRY: SignedDuration = SignedDuration::from_secs(10);

/// Why an image is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageFault {
    /// The image name is invalid.
    InvalidName,
    /// The runtime's `ImageStatus` call failed.
    Inspect,
    /// The image is not available to this pod, and the pull policy is `Never`.
    NeverPull,
    /// The pull failed.
    Pull,
}

impl ImageFault {
    /// The waiting reason of the container.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::InvalidName => "InvalidImageName",
            Self::Inspect => "ImageInspectError",
            Self::NeverPull => "ErrImageNeverPull",
            Self::Pull => "ErrImagePull",
        }
    }
}

/// The last failure to obtain an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageFailure {
    /// What failed.
    pub fault: ImageFault,
    /// The error message from the registry or the runtime.
    pub message: String,
    /// When it failed.
    pub at: Timestamp,
    /// When to check whether the image has appeared in another way, such as an import.
    pub look_at: Timestamp,
    /// When to try again.
    pub retry_at: Timestamp,
}

/// The step at which a container did not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaunchFault {
    /// Its configuration could not be built, because something that it refers to is invalid or missing.
    Config,
    /// The runtime did not create it.
    Create,
    /// The runtime did not start it.
    Run,
    /// Its postStart hook failed.
    PostStart,
}

impl LaunchFault {
    /// The waiting reason of the container.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Config => "CreateContainerConfigError",
            Self::Create => "CreateContainerError",
            Self::Run => "RunContainerError",
            Self::PostStart => "PostStartHookError",
        }
    }
}

/// Why a container could not be started, and when to try again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchError {
    /// What failed.
    pub fault: LaunchFault,
    /// The detail.
    pub message: String,
    /// When to try again.
    pub retry_at: Timestamp,
}

impl ContainerMemory {
    /// Records that the image for the next start is not available.
    pub fn image_failed(&mut self, fault: ImageFault, message: String, now: Timestamp) {
        let pause = match fault {
            ImageFault::Pull => {
                self.pull.next(now, now);
                self.pull.delay()
            }
            _ => SHORT_RETRY,
        };
        let (look_at, retry_at) = (after(now, SHORT_RETRY), after(now, pause));
        self.image = Image::Failed(ImageFailure { fault, message, at: now, look_at, retry_at });
        self.forget_failure();
    }

    /// Drops the waiting reason that earlier attempts left.
    pub(crate) fn forget_failure(&mut self) {
        (self.error, self.crash_message) = (None, None);
    }

    /// Records a check for the image.
    pub(crate) fn record_image_check(&mut self, now: Timestamp) {
        if let Image::Failed(failure) = &mut self.image {
            failure.look_at = after(now, SHORT_RETRY);
        }
    }

    /// Records that the container could not be started.
    pub fn launch_failed(&mut self, fault: LaunchFault, message: String, now: Timestamp) {
        // An instance that was created and has exited is also subject to the crash loop back-off.
        self.error = Some(LaunchError { fault, message, retry_at: after(now, SHORT_RETRY) });
    }

    /// Ends the delay after a configuration error, because an object that the pod refers to has changed.
    pub fn retry_config(&mut self) {
        if let Some(error) = self.error.as_mut().filter(|e| e.fault == LaunchFault::Config) {
            error.retry_at = Timestamp::MIN;
        }
    }
}

fn after(now: Timestamp, pause: SignedDuration) -> Timestamp {
    now.checked_add(pause).unwrap_or(Timestamp::MAX)
}
