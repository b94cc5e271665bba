//! The additional path of `--docker-socket`, which is a symlink to the socket in the run directory.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use rustix::io::Errno;

/// A symlink to the agent's socket. Dropping it removes the symlink, unless it was replaced.
pub(super) struct SocketSymlink {
    path: PathBuf,
    target: PathBuf,
}

impl SocketSymlink {
    /// Creates the symlink. Replaces only a dangling symlink, or a socket that has no server.
    pub(super) fn create(path: &Path, target: &Path) -> anyhow::Result<Self> {
        let inode = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        if inode(path) != inode(target) {
            check_unused(path)?;
            // If this fails, creating the symlink fails too.
            let _ = fs::remove_file(path);
            symlink(target, path).with_context(|| format!("cannot create {}", path.display()))?;
        }
        Ok(Self { path: path.to_owned(), target: target.to_owned() })
    }
}

fn check_unused(path: &Path) -> anyhow::Result<()> {
    let Ok(file) = fs::metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        bail!("{} exists and is not a socket; remove it or choose another path", path.display());
    }
    // A bound stream socket rejects a datagram socket with EPROTOTYPE. Unlike a real connection,
    // this cannot block or make systemd start a socket-activated dockerd.
    let error = UnixDatagram::unbound()?.connect(path).err();
    if error.as_ref().and_then(Errno::from_io_error) != Some(Errno::CONNREFUSED) {
        bail!(
            "another process listens on {}; if it is Docker, run \"systemctl disable --now \
             docker.socket docker.service\" and restart the agent",
            path.display()
        );
    }
    Ok(())
}

impl Drop for SocketSymlink {
    fn drop(&mut self) {
        if fs::read_link(&self.path).is_ok_and(|target| target == self.target) {
            // A dangling symlink is harmless.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use rustix::fs::{CWD, FileType, Mode, mknodat};

    use super::*;

    #[test]
    fn replaces_only_an_unused_socket() {
        let dir = tempfile::tempdir().unwrap();
        let [own, live, stale, file] = ["own", "live", "stale", "file"].map(|x| dir.path().join(x));
        let _listeners = [&own, &live].map(|path| UnixListener::bind(path).unwrap());
        mknodat(CWD, &stale, FileType::Socket, Mode::RWXU, 0).unwrap();
        fs::write(&file, "data").unwrap();
        for path in [&live, &file] {
            assert!(SocketSymlink::create(path, &own).is_err() && !path.is_symlink());
        }
        let _before_restart = SocketSymlink::create(&stale, &own).unwrap();
        assert_eq!(fs::read_link(&stale).unwrap(), own);
        drop(SocketSymlink::create(&stale, &own).unwrap());
        assert!(!stale.is_symlink());
    }
}
