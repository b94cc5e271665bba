//! Finds out whether a volume could be acquired, without changing it.

use std::{io, thread};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_proto::spec::volume::{Kind, Source, is_valid_name};
use shoal_proto::v1::Mount;

use super::external_mount::is_mount_point;
use super::mount_args::MountArgs;
use super::options::{parse, requested_options};
use super::{VolumeError, Volumes};

impl Volumes {
    /// Checks that the named volume of `mount` exists or may be created, and may have the mount's
    /// options once its present users have stopped.
    ///
    /// # Errors
    ///
    /// Returns the error that [`Self::acquire`] would return.
    pub(crate) fn check_mount(&self, mount: &Mount) -> Result<(), VolumeError> {
        let name = &mount.source;
        if !is_valid_name(name) {
            return Err(VolumeError::Name(name.clone()));
        }
        if mount.external && !self.dir(name).exists() {
            return Err(VolumeError::External(name.clone()));
        }
        let Some(wanted) = requested_options(mount) else { return Ok(()) };
        self.check_new_options(name, &self.recorded(name)?, &wanted.options)
    }

    /// Mounts the network share of `mount` for a trial, unless it is mounted already. Does nothing for
    /// any other volume: a device may admit only the present user. May block on the server.
    ///
    /// # Errors
    ///
    /// Returns an error if the share cannot be mounted.
    pub(crate) fn try_share(&self, mount: &Mount) -> Result<(), VolumeError> {
        let name = &mount.source;
        let Some(wanted) = requested_options(mount) else { return Ok(()) };
        let source = parse(name, &wanted.options)?;
        if source.kind != Kind::Shared {
            return Ok(());
        }
        if self.recorded(name)?.options == wanted.options && is_mount_point(&self.path(name)) {
            return Ok(());
        }

        let mounted = thread::scope(|scope| {
            let trial =
                thread::Builder::new().spawn_scoped(scope, || self.mount_privately(&source));
            trial?.join().unwrap_or_else(|_| Err(io::Error::other("the trial mount panicked")))
        });
        mounted.map_err(|error| VolumeError::Mount { name: name.clone(), error })
    }

    /// Mounts `source` in a mount namespace that ends with the calling thread. Even a crash then
    /// leaves no mount through which a cleanup could delete the server's files.
    fn mount_privately(&self, source: &Source) -> io::Result<()> {
        let args = MountArgs::from_source(source)?;
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        args.mount(&self.dir)
    }
}
