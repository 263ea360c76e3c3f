//! Discards what the children of a finished hook or probe write to its output.
//!
//! Closing the pipe would kill a daemon that a postStart hook has started, with SIGPIPE at its next write. Reading is the
//! server's work and not the pod's, so the number of pipes and their rate are limited. A silent pipe costs no wakeup.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::unix::pipe::Receiver;
use tokio::sync::Semaphore;

/// Pipes of one container, two for each command. A probe may leave a child in every period.
const PIPES_MAX: usize = 8;
/// Bytes read at a time: a full pipe.
const READ_BYTES: usize = 64 << 10;
/// The pause after each read.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// The output pipes that processes of a container hold open after their command has returned.
#[derive(Debug)]
pub(crate) struct HeldPipes(Arc<Semaphore>);

impl Default for HeldPipes {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(PIPES_MAX)))
    }
}

impl HeldPipes {
    /// Reads the pipe in the background until its end, or closes it if there are too many.
    pub(crate) fn discard(&self, pipe: Receiver) {
        let Ok(permit) = self.0.clone().try_acquire_owned() else { return };
        tokio::spawn(async move {
            let _permit = permit;
            while pipe.readable().await.is_ok() && !discard_ready(&pipe) {
                tokio::time::sleep(READ_INTERVAL).await;
            }
        });
    }
}

/// Returns whether the pipe has ended.
fn discard_ready(pipe: &Receiver) -> bool {
    matches!(pipe.try_read_buf(&mut Vec::<u8>::with_capacity(READ_BYTES)), Ok(0))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_limited_number_of_pipes_is_read_until_they_end() {
        let (held, output) = (HeldPipes::default(), vec![0; 4 << 20]);
        let mut writers = Vec::new();
        for count in 0..=PIPES_MAX {
            let (mut writer, reader) = tokio::net::unix::pipe::pipe().unwrap();
            held.discard(reader);
            assert_eq!(writer.write_all(&output).await.is_ok(), count < PIPES_MAX);
            writers.push(writer);
        }
        drop(writers);
        drop(held.0.acquire_many(PIPES_MAX as u32).await.unwrap());
    }
}
