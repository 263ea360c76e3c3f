//! Lets the threads of `rustic_core` read the files of one stream, each when its turn comes.

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::Arc;

use isopod_tree_transfer::{Content, Listing, Receiver};
use parking_lot::{Condvar, Mutex};

use crate::backend::Backend;

const BUFFER_BYTES: usize = 256 << 10;

/// Called with the number of bytes that were read.
type Progress = Box<dyn Fn(u64) + Send + Sync>;

/// A stream of trees that are to be saved. Clones share it.
#[derive(Clone)]
pub struct Stream(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    advanced: Condvar,
    progress: Progress,
}

struct State {
    receiver: Receiver<Box<dyn Read + Send>>,
    /// The number of the tree's file whose content comes next.
    turn: u64,
    /// The files whose readers were dropped before their end.
    abandoned: HashMap<u64, Content>,
    /// The first error, after which the stream is unusable.
    failure: Option<io::Error>,
}

impl Stream {
    /// Begins to read a stream, which should be buffered.
    pub fn new(from: impl Read + Send + 'static, progress: impl Fn(u64) + Send + Sync + 'static) -> Self {
        let from: Box<dyn Read + Send> = Box::new(from);
        let receiver = Receiver::new(from);
        let state = Mutex::new(State { receiver, turn: 0, abandoned: HashMap::new(), failure: None });
        Self(Arc::new(Shared { state, advanced: Condvar::new(), progress: Box::new(progress) }))
    }

    /// Begins the next tree.
    pub fn listing(&self) -> io::Result<Listing> {
        let mut state = self.0.state.lock();
        state.check()?;
        state.turn = 0;
        state.receiver.listing().map_err(|error| state.fail(error))
    }

    /// The reader of the tree's file with this number among those that are sent.
    pub(crate) fn file(&self, number: u64, size: u64, backend: Arc<Backend>) -> FileReader {
        FileReader { stream: self.clone(), backend, number, content: Some(Content::new(size)) }
    }

    /// Ends a tree once all its readers are dropped, and says whether it is consistent.
    pub(crate) fn end_tree(&self) -> io::Result<bool> {
        let mut state = self.0.state.lock();
        state.check()?;
        state.receiver.end_tree().map_err(|error| state.fail(error))
    }

    /// Makes the stream unusable.
    pub(crate) fn fail(&self, error: io::Error) {
        self.0.state.lock().fail(error);
        self.0.advanced.notify_all();
    }
}

impl State {
    fn check(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }

    fn fail(&mut self, error: io::Error) -> io::Error {
        let error = match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the connection was lost"),
            _ => error,
        };
        let copy = io::Error::new(error.kind(), error.to_string());
        self.failure.get_or_insert(error);
        copy
    }

    /// Reads from the file whose turn it is, and passes the turn on at its end.
    fn read(&mut self, content: &mut Content, buffer: &mut [u8]) -> io::Result<usize> {
        let read = content.read(&mut self.receiver, buffer);
        match read {
            Ok(1..) => {}
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(self.fail(error)),
            _ => self.turn += 1,
        }
        read
    }

    fn skip_abandoned(&mut self) {
        while let Some(mut content) = self.abandoned.remove(&self.turn).filter(|_| self.failure.is_none()) {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(1..) = self.read(&mut content, &mut buffer) {}
        }
    }
}

/// The content of one file.
pub(crate) struct FileReader {
    stream: Stream,
    backend: Arc<Backend>,
    number: u64,
    /// `None` after its end.
    content: Option<Content>,
}

impl Read for FileReader {
    /// Fills the buffer, since the library's Rabin chunker keeps the size of its shortest read for the rest of a file.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while let read @ 1.. = self.read_some(&mut buffer[filled..])? {
            filled += read;
        }
        Ok(filled)
    }
}

impl FileReader {
    fn read_some(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(content) = self.content.as_mut().filter(|_| !buffer.is_empty()) else { return Ok(0) };
        if self.backend.has_failed() {
            // The library would go on reading all other files.
            self.stream.fail(io::Error::other("the repository failed"));
        }
        let shared = &self.stream.0;
        let mut state = shared.state.lock();
        shared.advanced.wait_while(&mut state, |state| state.turn != self.number && state.failure.is_none());
        state.check()?;
        let read = state.read(content, buffer);
        match read {
            Ok(bytes @ 1..) => (shared.progress)(bytes as u64),
            _ => {
                self.content = None;
                state.skip_abandoned();
                shared.advanced.notify_all();
            }
        }
        read
    }
}

impl Drop for FileReader {
    fn drop(&mut self) {
        let Some(content) = self.content.take() else { return };
        if self.backend.has_failed() {
            self.stream.fail(io::Error::other("the repository failed"));
        }
        let mut state = self.stream.0.state.lock();
        if state.failure.is_none() {
            state.abandoned.insert(self.number, content);
            state.skip_abandoned();
        }
        self.stream.0.advanced.notify_all();
    }
}
