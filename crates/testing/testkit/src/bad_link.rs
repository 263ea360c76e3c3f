//! A link with latency and packet loss, for kernels without netem: threads copy frames between two TAP devices.
#![allow(unsafe_code, reason = "the ioctl that creates a TAP device")]

use anyhow::{Context, Result};
use nix::libc;
use nix::poll::{PollFd, PollFlags, poll};
use std::collections::VecDeque;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Frames that may be under way in one direction. Further ones are lost.
const FRAMES_MAX: usize = 100_000;

/// Two TAP devices. Dropping it removes them.
pub struct BadLink {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

fn tap(name: &str) -> Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun").context("open /dev/net/tun")?;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    ifr_name.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte as libc::c_char);
    let ifr_ifru =
        libc::__c_anonymous_ifr_ifru { ifru_flags: (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short };
    // SAFETY: the request takes an `ifreq`, which outlives the call.
    let result =
        unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &mut libc::ifreq { ifr_name, ifr_ifru }) };
    nix::errno::Errno::result(result).context("create a TAP device")?;
    Ok(file)
}

impl BadLink {
    /// Creates the devices in this thread's network namespace. The delay and the loss apply to each direction.
    pub(crate) fn new(names: [&str; 2], delay: Duration, loss_percent: u64) -> Result<Self> {
        let (one, other, stop) =
            (Arc::new(tap(names[0])?), Arc::new(tap(names[1])?), Arc::<AtomicBool>::default());
        let copy = |(from, to): (Arc<File>, Arc<File>)| {
            let stop = stop.clone();
            std::thread::spawn(move || {
                let (random, mut buffer) = (RandomState::new(), [0; 2048]);
                let mut frames = VecDeque::<(Instant, Vec<u8>)>::new();
                while !stop.load(Ordering::Relaxed) {
                    if poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], 2u8) == Ok(1)
                        && let Ok(length) = (&*from).read(&mut buffer)
                        && random.hash_one(Instant::now()) % 100 >= loss_percent
                        && frames.len() < FRAMES_MAX
                    {
                        frames.push_back((Instant::now() + delay, buffer[..length].to_vec()));
                    }
                    while let Some((_, frame)) = frames.pop_front_if(|(due, _)| *due <= Instant::now()) {
                        // The device may not be up yet.
                        let _ = (&*to).write(&frame);
                    }
                }
            })
        };
        let threads = [(one.clone(), other.clone()), (other, one)].map(copy).into();
        Ok(Self { stop, threads })
    }
}

impl Drop for BadLink {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
