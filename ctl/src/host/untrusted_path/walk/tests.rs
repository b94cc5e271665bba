use std::fs;
use std::os::unix::fs::symlink;

use rustix::fs::CWD;

use super::*;

/// A directory tree in which `app` and `app/inner` are untrusted. Each directory has a `file`
/// containing its name.
struct Host {
    _dir: tempfile::TempDir,
    top: PathBuf,
}

impl Rules for Host {
    fn is_untrusted(&self, dir: &Path, _: FileId) -> bool {
        ["app", "app/inner"].iter().any(|name| dir == self.top.join(name))
    }
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for directory in ["", "app", "app/data", "app/inner", "other"] {
            fs::create_dir_all(top.join(directory)).unwrap();
            fs::write(top.join(directory).join("file"), directory).unwrap();
        }
        Self { _dir: dir, top }
    }

    /// Creates a symlink. An absolute target is relative to the fixture's root.
    fn link(&self, name: &str, target: &str) {
        let target = target.strip_prefix('/').map_or(target.into(), |rest| self.top.join(rest));
        symlink(target, self.top.join(name)).unwrap();
    }

    /// Reads a file, or returns `None` if it is rejected as a symlink escape.
    fn read(&self, path: impl AsRef<Path>) -> Option<String> {
        match walk(&self.top.join(path), ResolveMode::Follow, self) {
            Err(error) if is_symlink_escape(&error) => None,
            found => Some(io::read_to_string(found.unwrap().read().unwrap()).unwrap()),
        }
    }
}

#[test]
fn symlinks_stay_within_their_untrusted_directory() {
    for (link, target, path, read) in [
        ("link", "other", "link/file", Some("other")),
        ("link", "/app/data", "link/../../other/file", Some("other")),
        ("app/link", "data/file", "app/link", Some("app/data")),
        ("app/link", "/app/inner", "app/link/file", Some("app/inner")),
        ("app/data/link", "..", "app/data/link/file", Some("app")),
        ("app/link", "../other", "app/link/file", None),
        ("app/link", "/other/file", "app/link", None),
        ("app/link", "/app/../file", "app/link", None),
        ("app/link", "../app/file", "app/link", None),
        ("app/link", ".", "app/link/../file", None),
        ("app/inner/link", "../file", "app/inner/link", None),
        ("app/inner/link", "/app/file", "app/inner/link", None),
    ] {
        let host = Host::new();
        host.link(link, target);
        assert_eq!(host.read(path).as_deref(), read, "{link} -> {target}");
    }
}

#[test]
fn rules_apply_through_proc_fd_paths() {
    let host = Host::new();
    host.link("app/data/out", "/file");
    let open = Handle::start("/").unwrap().child(host.top.join("app/data").as_os_str()).unwrap();
    assert_eq!(host.read(open.path().join("../file")).as_deref(), Some("app"));
    assert_eq!(host.read(open.path().join("out")), None);
}

#[test]
fn creates_no_directories_through_escaping_symlinks() {
    let host = Host::new();
    host.link("app/out", "../other");
    let make = |path: &str| walk(&host.top.join(path), ResolveMode::CreateDirs, &host);
    assert_eq!(make("app/a/b").unwrap().real, host.top.join("app/a/b"));
    let path = "app/out/new";
    assert!(is_symlink_escape(&make(path).unwrap_err()) && !host.top.join(path).exists(), "{path}");
}

#[test]
fn symlink_swap_cannot_escape() {
    let host = Host::new();
    host.link("app/link", "../other");
    let (data, other) = (host.top.join("app/data"), host.top.join("app/link"));
    std::thread::scope(|scope| {
        let swapping = scope.spawn(|| {
            for _ in 0..10_000 {
                rustix::fs::renameat_with(
                    CWD,
                    &data,
                    CWD,
                    &other,
                    rustix::fs::RenameFlags::EXCHANGE,
                )
                .unwrap();
            }
        });
        while !swapping.is_finished() {
            assert_ne!(host.read("app/data/file").as_deref(), Some("other"));
        }
    });
}

#[test]
fn fifo_in_untrusted_directory_is_not_opened() {
    let host = Host::new();
    let pipe = host.top.join("app/pipe");
    rustix::fs::mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    assert!(walk(&pipe, ResolveMode::Follow, &host).unwrap().read().is_err());
}

#[cfg(target_os = "linux")]
#[test]
fn symlink_on_nosymfollow_mount_is_not_followed() {
    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

    if shoal_prereq::lacks_root() {
        return;
    }
    // The first directory is trusted, and the second is not.
    for dir in ["other", "app"] {
        let host = Host::new();
        let at = host.top.join(dir);
        mount("tmpfs", &at, "tmpfs", MountFlags::NOSYMFOLLOW, None).unwrap();
        symlink(".", at.join("link")).unwrap();
        let [followed, itself] = [ResolveMode::Follow, ResolveMode::NoFollow]
            .map(|mode| walk(&at.join("link"), mode, &host).map(drop));
        unmount(&at, UnmountFlags::DETACH).unwrap();
        assert_eq!(Errno::from_io_error(&followed.unwrap_err()), Some(Errno::LOOP), "{dir}");
        itself.unwrap();
    }
}
