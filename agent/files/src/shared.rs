//! Paths of the host's that lead into a folder which somebody else can write to: a container that mounts it.
//! Links on the way there are the host's, and are followed. From there on they may be his, so the rest
//! is opened beneath the folder (CVE-2017-1002101). A folder is known by what it is, however a path spells it.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat};
use rustix::io::Errno;

use crate::{Folder, split};

/// Links that are followed in one path (path_resolution(7)).
const MOST_LINKS: usize = 40;

/// A device, and an inode of it.
type Identity = (u64, u64);

/// Folders that somebody else can write to.
#[derive(Debug, Default)]
pub struct Shared {
    all: Vec<Identity>,
    /// Those that are in no other. Where the paths of the rest lead may be his choice.
    outermost: Vec<Identity>,
}

/// Where a path comes into a shared folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entrance {
    /// The folder, without links.
    pub folder: PathBuf,
    /// What is left of the path; never empty.
    pub rest: PathBuf,
}

impl Shared {
    /// Those of the paths that lead to a folder.
    pub fn of<P: AsRef<Path>>(folders: &[P]) -> Self {
        let folders = folders.iter().map(AsRef::as_ref);
        let found: Vec<_> = folders.filter_map(|path| Some((path, identity(path)?))).collect();
        let mut all: Vec<Identity> = found.iter().map(|(_, identity)| *identity).collect();
        all.sort_unstable();
        all.dedup();
        let outermost = found.iter().filter(|(path, _)| enter(path, &all).is_none());
        Self { outermost: outermost.map(|(_, identity)| *identity).collect(), all }
    }

    /// Where the path comes into the outermost of them; none when it passes through none, or only ends at one.
    ///
    /// # Errors
    /// EXDEV: it passes through one, and a link there leads back to that or to a folder around it.
    pub fn entrance(&self, path: &Path) -> io::Result<Option<Entrance>> {
        // Up to the first of all no link is his. Where that is not an outermost one, he has chosen it.
        let first = enter(path, &self.all);
        if first == enter(path, &self.outermost) { Ok(first) } else { Err(Errno::XDEV.into()) }
    }

    /// Where the path comes into each of them that it passes through.
    pub fn entrances(&self, path: &Path) -> impl Iterator<Item = Entrance> {
        self.all.iter().filter_map(|folder| enter(path, &[*folder]))
    }
}

impl Entrance {
    /// Opens what the path means, by no link that leads out of the folder (EXDEV) or that `refused` names (ELOOP).
    pub fn open(&self, flags: OFlags, refused: ResolveFlags) -> io::Result<OwnedFd> {
        Folder::at(&self.folder)?.resolve(&self.rest, flags, beneath(refused))
    }

    /// Makes it a folder, with those on the way that are missing; links as with [`Self::open`].
    pub fn make_folders(&self, refused: ResolveFlags) -> io::Result<()> {
        let top = Folder::at(&self.folder)?;
        let mut walked = PathBuf::new();
        for part in self.rest.components() {
            walked.push(part);
            let (parent, name) = split(&walked);
            if name.is_empty() {
                continue;
            }
            let parent = top.resolve(parent, OFlags::PATH, beneath(refused))?;
            match mkdirat(&parent, name, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Whether that is the error of a path which leads out of a shared folder.
#[must_use]
pub fn leads_out(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::XDEV)
}

/// Whether a path is of that folder, or passes through it.
#[must_use]
pub fn is_within(path: &Path, folder: &Path) -> bool {
    let Some(folder) = identity(folder) else { return false };
    identity(path) == Some(folder) || enter(path, &[folder]).is_some()
}

/// Whether it is one of the folders that are full of the host's own links. Who can write to one has the host anyway.
#[must_use]
pub fn is_hosts_own(folder: &Path) -> bool {
    const OWN: [&str; 8] = ["/", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/var"];
    folder.canonicalize().is_ok_and(|real| OWN.iter().any(|own| real == Path::new(own)))
}

fn beneath(refused: ResolveFlags) -> ResolveFlags {
    ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | refused
}

fn identity(path: &Path) -> Option<Identity> {
    let found = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((found.dev(), found.ino()))
}

/// Walks as the kernel does, until a name is to be looked up in one of the folders; and on through real folders for as long
/// as a `..` is to come, by which the path may leave it again.
fn enter(path: &Path, folders: &[Identity]) -> Option<Entrance> {
    if folders.is_empty() {
        return None;
    }
    let (mut here, mut rest) = (PathBuf::from("/"), std::path::absolute(path).ok()?);
    let mut entered: Option<Entrance> = None;
    let mut links = 0;
    loop {
        let mut parts = rest.components();
        let Some(next) = parts.next() else { return entered };
        let mut after = parts.as_path().to_owned();
        match next {
            Component::RootDir => here = PathBuf::from("/"),
            Component::CurDir | Component::Prefix(_) => {}
            Component::ParentDir => {
                here.pop();
                entered.take_if(|entrance| entrance.folder == here);
            }
            // Its links do not say where they lead.
            Component::Normal(_) if here == Path::new("/proc") => return entered,
            Component::Normal(name) => {
                if entered.is_none() && folders.contains(&identity(&here)?) {
                    entered = Some(Entrance { folder: here.clone(), rest: rest.clone() });
                }
                let may_leave = parts.any(|part| part == Component::ParentDir);
                match fs::read_link(here.join(name)) {
                    link if entered.is_some() && (link.is_ok() || !may_leave) => return entered,
                    Ok(_) if links == MOST_LINKS => return None,
                    Ok(target) => {
                        links += 1;
                        after = target.components().chain(after.components()).collect();
                    }
                    Err(_) => here.push(name),
                }
            }
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// With `app/data` and `other`, and a link `current` to `app`.
    fn host() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for folder in ["app/data", "other"] {
            fs::create_dir_all(top.join(folder)).unwrap();
        }
        symlink("app", top.join("current")).unwrap();
        (dir, top)
    }

    #[test]
    fn a_folder_is_entered_however_it_is_spelled() {
        let (_dir, top) = host();
        symlink(top.join("app/data"), top.join("short")).unwrap();
        let shared = Shared::of(&[top.join("current"), top.join("app/data")]);
        let rest = |path: &str| {
            let entrance = shared.entrance(&top.join(path)).unwrap()?;
            assert_eq!(entrance.folder, top.join("app"));
            Some(entrance.rest.display().to_string())
        };
        for path in [
            "app/data/x",
            "current/data/x",
            "other/../app/./data/x",
            "short/x",
            "app/data/../data/x",
        ] {
            assert_eq!(rest(path).as_deref(), Some("data/x"), "{path}");
        }
        for path in [
            "app",
            "current/",
            "current/../other",
            "missing/app/x",
            "app/data/..",
            "app/data/../../other/x",
        ] {
            assert_eq!(rest(path), None, "{path}");
        }
    }

    #[test]
    fn a_link_makes_no_folder_around_it_a_shared_one() {
        let (_dir, top) = host();
        let link = top.join("app/link");
        for target in ["..", "/", "../other"] {
            symlink(target, &link).unwrap();
            let shared = Shared::of(&[top.join("app"), link.clone()]);
            let open =
                |found: Option<Entrance>| found.unwrap().open(OFlags::PATH, ResolveFlags::empty());
            assert!(leads_out(&shared.entrance(&link).and_then(open).unwrap_err()), "{target}");
            fs::remove_file(&link).unwrap();
        }
    }

    #[test]
    fn folders_are_made_beneath_it_alone() {
        let (_dir, top) = host();
        symlink("../other", top.join("app/out")).unwrap();
        let make = |rest: &str| {
            Entrance { folder: top.join("app"), rest: rest.into() }
                .make_folders(ResolveFlags::empty())
        };
        make("data/a/b").unwrap();
        assert!(top.join("app/data/a/b").is_dir());
        assert!(leads_out(&make("out/a").unwrap_err()) && !top.join("other/a").exists());
    }
}
