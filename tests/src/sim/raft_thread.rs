//! Runs each Raft member on its own thread. The log library caches the last block read in a
//! thread-local, and mixes up logs that share a thread. Calls are synchronous to keep the
//! simulation deterministic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use shoal_manager::raft::{Member, Outbox, PublishedState, RaftConfig, RaftError, Random};

type Work = Box<dyn FnOnce(&mut Member) + Send>;

pub(super) struct MemberThread {
    /// Duration of the longest call in nanoseconds.
    longest: Arc<AtomicU64>,
    work: Option<Sender<Work>>,
    thread: Option<JoinHandle<()>>,
}

impl MemberThread {
    pub(super) fn open(
        config: RaftConfig,
        outbox: Outbox,
        random: Random,
    ) -> Result<(Self, PublishedState), RaftError> {
        let (work, inbox) = channel::<Work>();
        let (opened, response) = sync_channel(1);
        let thread = std::thread::spawn(move || match Member::open(config, outbox, random) {
            Ok((mut member, published)) => {
                opened.send(Ok(published)).unwrap();
                for work in inbox {
                    work(&mut member);
                }
            }
            Err(error) => opened.send(Err(error)).unwrap(),
        });
        let published = response.recv().unwrap()?;
        let longest = Arc::default();
        Ok((Self { longest, work: Some(work), thread: Some(thread) }, published))
    }

    pub(super) fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Member) -> T + Send + 'static,
    ) -> T {
        let (done, response) = sync_channel(1);
        let longest = Arc::clone(&self.longest);
        // Wait for snapshots so that their write time cannot affect the simulation.
        let work: Work = Box::new(move |member| {
            let start = Instant::now();
            let result = work(member);
            let nanos = start.elapsed().as_nanos().try_into().unwrap_or(u64::MAX);
            longest.fetch_max(nanos, Ordering::Relaxed);
            member.finish_snapshot();
            done.send(result).unwrap();
        });
        self.work.as_ref().unwrap().send(work).unwrap();
        response.recv().expect("Raft thread should not panic")
    }

    /// Returns the longest call duration and resets it.
    pub(super) fn take_longest(&self) -> Duration {
        Duration::from_nanos(self.longest.swap(0, Ordering::Relaxed))
    }
}

impl Drop for MemberThread {
    fn drop(&mut self) {
        self.work = None;
        if let Some(thread) = self.thread.take() {
            // The thread has already printed its panic message.
            let _ = thread.join();
        }
    }
}
