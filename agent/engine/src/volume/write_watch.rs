//! Reports which volumes hold no data, and notices the first write to each.
//!
//! Only volumes without data are watched, so a running database costs nothing. A volume counts as
//! written until it has been examined, and whenever it cannot be watched.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use shoal_files::SafeDir;
use shoal_proto::v1::VolumeCopy;
use shoal_spawn::sync::Modify as _;
use tokio::net::unix::pipe::Receiver;

use super::Volumes;
use super::identity::is_path;

/// Delay between a change and the examination, which combines the changes of one start.
const EXAMINATION_DELAY: Duration = Duration::from_millis(50);
/// Number of examinations after which a volume with ever new temporary files counts as written.
const MAX_EXAMINATIONS: u32 = 200;
/// Number of events that one update reads.
const MAX_EVENTS: usize = 100_000;

const EVENTS: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::DELETE_SELF);

/// The watches on the node's volumes.
pub(crate) struct WriteWatch {
    /// Like a pipe, the descriptor is a stream that can be polled.
    inotify: Arc<Receiver>,
    copies: BTreeMap<String, Examined>,
}

/// A copy that has been examined. It has watches unless it holds data.
#[derive(Default)]
struct Examined {
    copy_id: String,
    watches: BTreeSet<i32>,
    examinations: u32,
}

/// Keeps the inventory of `volumes` up to date. `blocking` runs [`WriteWatch::update`] on another
/// thread.
///
/// # Errors
///
/// Fails if inotify is unavailable. All volumes then count as written.
pub(crate) async fn run<F: Future<Output = io::Result<WriteWatch>>>(
    volumes: &Volumes,
    blocking: impl Fn(WriteWatch) -> F,
) -> io::Result<()> {
    let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let inotify = Arc::new(Receiver::from_owned_fd_unchecked(inotify)?);
    let mut watch = WriteWatch { inotify: Arc::clone(&inotify), copies: BTreeMap::new() };
    let mut inventory = volumes.last_inventory();
    let mut populated = volumes.populated.subscribe();

    loop {
        watch = blocking(watch).await?;
        tokio::select! {
            // The senders live as long as the volumes.
            _ = inventory.changed() => {}
            _ = populated.changed() => {}
            ready = inotify.readable() => ready?,
        }
        // Clear the readiness. The next update reads the events.
        let _ = inotify.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        tokio::time::sleep(EXAMINATION_DELAY).await;
    }
}

/// Returns whether the copy is a plain directory that the managers track.
fn is_watchable(name: &str, copy: &VolumeCopy) -> bool {
    let is_current = !copy.copy_id.is_empty() && !copy.stale && !copy.removed;
    let is_plain = !copy.portable && !copy.external_storage && copy.mirror.is_none();
    is_current && is_plain && !is_path(name)
}

impl WriteWatch {
    /// Examines the copies that are new or have changed.
    pub(crate) fn update(&mut self, volumes: &Volumes) {
        let mut changed = self.read_events();
        volumes.populated.modify_if(|names| {
            changed.append(names);
            false
        });
        let mut current = volumes.inventory.borrow().clone();
        current.retain(|name, copy| is_watchable(name, copy));

        for (name, known) in std::mem::take(&mut self.copies) {
            if current.get(&name).is_some_and(|copy| copy.copy_id == known.copy_id) {
                self.copies.insert(name, known);
            } else {
                self.unwatch(&known.watches);
                volumes.set_unwritten(&name, None);
            }
        }

        for (name, copy) in current {
            if changed.contains(&name) || !self.copies.contains_key(&name) {
                self.examine(volumes, name, copy.copy_id);
            }
        }
    }

    /// Returns the volumes that have pending events.
    fn read_events(&self) -> BTreeSet<String> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&*self.inotify, &mut buffer);
        let mut touched = BTreeSet::new();
        let mut may_have_missed = false;
        // A busy writer could refill the queue forever. Its first event suffices.
        for count in 1..=MAX_EVENTS {
            let Ok(event) = reader.next() else { break };
            may_have_missed |=
                count == MAX_EVENTS || event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            touched.insert(event.wd());
        }

        let watched = self.copies.iter().filter(|(_, known)| !known.watches.is_empty());
        let changed =
            watched.filter(|(_, known)| may_have_missed || !known.watches.is_disjoint(&touched));
        changed.map(|(name, _)| name.clone()).collect()
    }

    fn examine(&mut self, volumes: &Volumes, name: String, copy_id: String) {
        let known = self.copies.remove(&name).unwrap_or_default();
        let mut watches = known.watches;
        // Watch before reading, so that no write falls between the two.
        let add_watch = |dir: &SafeDir| {
            let path = format!("/proc/self/fd/{}", dir.as_fd().as_raw_fd());
            watches.insert(inotify::add_watch(&*self.inotify, path, EVENTS)?);
            Ok(())
        };
        let is_written = known.examinations >= MAX_EXAMINATIONS
            || volumes.check_location(&name).is_err()
            || volumes.holds_data_with(&name, add_watch);

        if is_written {
            self.unwatch(&std::mem::take(&mut watches));
        }
        volumes.set_unwritten(&name, (!is_written).then_some(&copy_id));
        let examinations = known.examinations.saturating_add(1);
        self.copies.insert(name, Examined { copy_id, watches, examinations });
    }

    fn unwatch(&self, watches: &BTreeSet<i32>) {
        for watch in watches {
            // The kernel has removed the watches of deleted directories.
            let _ = inotify::remove_watch(&*self.inotify, *watch);
        }
    }
}

impl Volumes {
    /// Reports that the copy `copy_id` of a volume holds no data, or that the volume may hold some.
    fn set_unwritten(&self, name: &str, copy_id: Option<&String>) {
        let old = match copy_id {
            Some(copy_id) => self.unwritten.lock().insert(name.to_owned(), copy_id.clone()),
            None => self.unwritten.lock().remove(name),
        };
        if old.as_ref() != copy_id {
            self.report(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_proto::v1::Mount;

    use super::*;
    use crate::volume::identity::Identity;

    #[tokio::test]
    async fn first_write_in_a_new_directory_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("v")).unwrap();
        let data = volumes.acquire("data", &Mount::default(), "task").unwrap();
        volumes.set_identity(&Identity::new("data", "copy")).unwrap();
        let mut inventory = volumes.last_inventory();

        let watching = run(&volumes, |mut watch| {
            watch.update(&volumes);
            async { Ok(watch) }
        });
        let writing = async {
            inventory.wait_for(|all| all["data"].empty).await.unwrap();
            fs::create_dir_all(data.join("a/b")).unwrap();
            fs::write(data.join("a/b/rows"), "1").unwrap();
            inventory.wait_for(|all| !all["data"].empty).await.unwrap();
        };
        tokio::select! {
            failed = watching => panic!("{failed:?}"),
            done = tokio::time::timeout(Duration::from_secs(30), writing) => done.unwrap(),
        }
    }
}
