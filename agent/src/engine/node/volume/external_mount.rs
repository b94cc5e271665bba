//! Volumes whose files are elsewhere, on a server, in memory, on a device: they are mounted at the volume's
//! place for as long as a container has them.
//!
//! Who has one is on disk too: mounts outlive the agent. One that has other options by now is mounted anew;
//! the containers that have the old mount keep it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;
use shoal_proto::spec::volume::{Kind, Source};

use super::mount_args::Call;
use super::references::Holders;

/// Beside the volume's files: a file for each container that has it.
const HOLDERS: &str = "holders";
/// For a server to hear that it is not needed any more.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Mounts {
    holders: Holders,
    /// Held while one is mounted or unmounted: a server may take long to answer, and not keep others.
    busy: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Mounts {
    /// What an agent before this one has mounted, for volumes in that folder.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self { holders: Holders::open(dir, HOLDERS)?, busy: Mutex::default() })
    }

    fn turn(&self, volume: &str) -> Arc<Mutex<()>> {
        Arc::clone(lock(&self.busy).entry(volume.to_owned()).or_default())
    }

    /// Has it mounted at the volume's folder of files for a container. Waits for its server.
    pub(super) fn hold(
        &self,
        files: &Path,
        (volume, holder): (&str, &str),
        source: &Source,
    ) -> io::Result<()> {
        if !is_mounted(source) {
            return Ok(());
        }
        self.holders.add(volume, holder)?;
        let turn = self.turn(volume);
        let _turn = lock(&turn);
        if is_there(files) { Ok(()) } else { Call::of(source)?.mount(files) }
    }

    /// A container has ended: what nobody has any more is unmounted.
    pub(super) fn release(&self, path: impl Fn(&str) -> PathBuf, holder: &str) {
        for volume in self.holders.remove(holder) {
            let turn = self.turn(&volume);
            let _turn = lock(&turn);
            let is_free = self.holders.of(&volume).is_empty();
            if is_free && let Err(error) = detach(&path(&volume)) {
                tracing::warn!(volume, %error, "can't unmount the volume");
            }
        }
    }

    /// Lets go of what is mounted there, whoever has it: they keep it, and the next get another.
    pub(super) fn renew(&self, files: &Path, volume: &str) -> io::Result<()> {
        let turn = self.turn(volume);
        let _turn = lock(&turn);
        detach(files)
    }

    /// Who has it.
    pub(super) fn holders(&self) -> BTreeSet<String> {
        self.holders.all()
    }
}

fn is_mounted(source: &Source) -> bool {
    !matches!(source.kind, Kind::Folder | Kind::Bind)
}

/// Whether something is mounted at a folder. Its server is not asked, which may have gone.
fn is_there(files: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    match statx(CWD, files, flags, StatxFlags::empty()) {
        Ok(found) => found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
        Err(Errno::NOENT | Errno::NOTDIR) => false,
        // The folder itself can be looked at: this comes from what is mounted there.
        Err(_) => true,
    }
}

/// Without asking a server, which may not answer.
fn is_on_device(files: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    statx(CWD, files, flags, StatxFlags::empty()).is_ok_and(|found| found.stx_dev_major != 0)
}

/// Unmounts what is at a folder, if anything; containers keep theirs.
pub(super) fn detach(files: &Path) -> io::Result<()> {
    if !is_there(files) {
        return Ok(());
    }
    let (tell, told) = mpsc::channel();
    let path = files.to_owned();
    let unmount = move || {
        let disk = is_on_device(&path).then(|| fs::File::open(&path).ok()).flatten();
        let flags = MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW;
        let unmounted = umount2(&path, flags);
        // Any login can keep it mounted, by a container's /proc/PID/mountinfo; and a disk may go to another node.
        let _ = disk.map(rustix::fs::syncfs);
        // Nobody listens any more when it has taken long.
        let _ = tell.send(unmounted);
    };
    thread::Builder::new().name("unmount".to_owned()).spawn(unmount)?;
    match told.recv_timeout(PATIENCE) {
        Ok(unmounted) => Ok(unmounted?),
        // It has left its place at once. The rest is between the kernel and the server.
        Err(_) => Ok(()),
    }
}
