//! Formats an error with its causes on one line, as Go prints a wrapped error, for statuses, events and logs.

use std::error::Error;

/// The message of `error`, followed by those of all its sources, separated by colons.
pub fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("failed to {0}")]
    struct Failed(&'static str, #[source] Box<dyn Error + Send + Sync>);

    #[test]
    fn causes_follow_the_message_from_the_outermost_on() {
        let error = Failed("start", Box::new(Failed("read", "no such file".into())));
        assert_eq!(with_causes(&error), "failed to start: failed to read: no such file");
        assert_eq!(with_causes(&std::io::Error::other("alone")), "alone");
    }
}
