//! The tunnel's network namespace. A bind mount keeps it alive while the agent is stopped.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::Handle;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use super::netlink::Client;
use crate::error::NetworkError;
use crate::kernel::{link, rtnl};

/// An open network namespace.
pub(super) struct Namespace {
    pub(super) file: File,
    pub(super) netlink: Handle,
    /// Name of the WireGuard interface. It is unique on the machine, because wireguard-go derives
    /// the path of its control socket from it.
    pub(super) device: String,
}

impl Namespace {
    /// Opens the namespace that is mounted at `path`, and creates it if necessary.
    pub(super) fn open(path: &Path) -> Result<Self, NetworkError> {
        let opened = on_own_thread(|| {
            let has_entered = File::open(path).and_then(|file| enter(&file)).is_ok();
            if !has_entered {
                File::create(path)?;
                unshare(CloneFlags::CLONE_NEWNET)?;
                mount_bind("/proc/thread-self/ns/net", path)?;
            }
            let file = File::open(path)?;
            let device = format!("shoalwg{:08x}", file.metadata()?.ino() as u32);
            Ok(Self { file, netlink: link::connect().map_err(io::Error::other)?, device })
        });
        opened.map_err(NetworkError::io(path))
    }

    /// Connects to the kernel's WireGuard in this namespace. Fails if the kernel lacks it.
    pub(super) fn wireguard(&self) -> io::Result<Client> {
        on_own_thread(|| enter(&self.file).and_then(|()| Client::open()))
    }
}

/// Unmounts the namespace at `path`. The kernel destroys it once it is no longer open.
pub(super) fn remove(path: &Path) -> Result<(), NetworkError> {
    // If the file is still a mount point, its removal reports the error.
    let _ = unmount(path, UnmountFlags::DETACH);
    fs::remove_file(path).map_err(NetworkError::io(path))
}

fn enter(namespace: &File) -> io::Result<()> {
    Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
}

/// Runs `work` on a temporary thread, which may change its namespace.
fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::current();
    let work = move || {
        let _context = runtime.enter();
        work()
    };
    rtnl::call(|| {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
            thread.join().map_err(|_| io::Error::other("the thread exited unexpectedly"))?
        })
    })
}
