//! Whether root alone decides what is in the agent's folders. It takes that for its own, containers with all rights among it:
//! who could write there, or put another folder in the place of one, would be root.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use rustix::io::Errno;

use crate::host::user;

/// How many are followed at the most, as by the kernel (path_resolution(7)).
const LINKS: usize = 40;
/// What the group and all others may.
const OTHERS_WRITE: u32 = 0o022;
/// Names in it are taken away and changed by their owners alone (inode(7)).
const STICKY: u32 = 0o1000;

/// Looks at a folder that is there, and at all on the way to it. `flag` is what gives the agent another.
///
/// # Errors
/// Somebody else than root could change it.
pub(crate) fn check(folder: &Path, flag: &str) -> anyhow::Result<()> {
    let look = || format!("can't look at {}", folder.display());
    let (way, end) = way(folder).with_context(look)?;
    for step in way {
        let found = fs::symlink_metadata(&step).with_context(look)?;
        let is_open = !found.is_symlink() && found.mode() & OTHERS_WRITE != 0;
        let wrong = match found.uid() {
            0 if !is_open || found.mode() & STICKY != 0 && step != end => continue,
            0 => "can be written to by others than root".to_owned(),
            owner => format!("belongs to {}", user::name(owner)),
        };
        bail!(
            "{} {wrong}, who would be root by what the agent finds in {}; give it folders that root alone can change, with \
             all above them ({flag})",
            step.display(),
            folder.display()
        );
    }
    Ok(())
}

/// Each folder and link that the kernel goes through on the way to a folder, and where that is.
fn way(folder: &Path) -> io::Result<(Vec<PathBuf>, PathBuf)> {
    let names = |path: &Path| {
        let names = path.components().rev().map(|name| name.as_os_str().to_owned());
        names.collect::<Vec<_>>()
    };
    let (mut way, mut at, mut links) = (Vec::new(), PathBuf::new(), 0);
    let mut left = names(folder);
    while let Some(name) = left.pop() {
        if name == ".." {
            at.pop();
            continue;
        }
        // The root takes the place of all before it.
        let next = at.join(name);
        way.push(next.clone());
        match fs::read_link(&next) {
            Ok(target) => {
                links += 1;
                if links > LINKS {
                    return Err(Errno::LOOP.into());
                }
                left.extend(names(&target));
            }
            // It is no link.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => at = next,
            Err(error) => return Err(error),
        }
    }
    Ok((way, at))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_on_the_way_with_the_folders_that_they_lead_through() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("a/data")).unwrap();
        symlink("../a/./data", top.join("a/near")).unwrap();
        symlink(top.join("a/near"), top.join("far")).unwrap();
        let (way, end) = way(&top.join("a/../far")).unwrap();
        assert_eq!(end, top.join("a/data"));
        let below: Vec<_> = way.iter().filter_map(|step| step.strip_prefix(&top).ok()).collect();
        let expected = ["", "a", "far", "", "a", "a/near", "a", "a/data"].map(Path::new);
        assert_eq!(below, expected);
        assert!(way.starts_with(&["/".into()]));
        symlink("loop", top.join("loop")).unwrap();
        assert!(super::way(&top.join("loop")).is_err());
    }
}
