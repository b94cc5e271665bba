//! Names that change their meaning while somebody walks them: whoever walks a path twice meets both.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

/// Lets two names change places without a pause.
pub(crate) fn swap(a: &str, b: &str, times: u64) -> io::Result<()> {
    for _ in 0..times {
        renameat2(AT_FDCWD, a, AT_FDCWD, b, RenameFlags::RENAME_EXCHANGE)?;
    }
    println!("swapped {times} times");
    Ok(())
}

/// Puts a link in the place of each folder that somebody makes in this one, so many times. The agent makes them in one of
/// its own first: what is printed are the swaps in there, while it is at work.
pub(crate) fn replace(folder: &str, target: &str, times: u64) -> io::Result<()> {
    let mut replaced = 0;
    while replaced < times {
        for entry in fs::read_dir(folder)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(".shoal-") {
                // As long as it is there.
                while let Ok(more) = replace_all(&entry.path().join("files"), target) {
                    if more > 0 {
                        println!("{more}");
                    }
                    replaced += more;
                }
            }
        }
        replaced += replace_all(Path::new(folder), target)?;
    }
    Ok(())
}

fn replace_all(folder: &Path, target: &str) -> io::Result<u64> {
    const GONE: &str = "gone-";
    let mut replaced = 0;
    for entry in fs::read_dir(folder)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_left = name.starts_with(GONE) || name.starts_with(".shoal-");
        if is_left || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        // Whoever makes them may take them away as well.
        let gone = folder.join(format!("{GONE}{name}"));
        if fs::rename(entry.path(), &gone).is_ok() && symlink(target, entry.path()).is_ok() {
            let exchange = RenameFlags::RENAME_EXCHANGE;
            let swap =
                |_: &_| renameat2(AT_FDCWD, &entry.path(), AT_FDCWD, &gone, exchange).is_ok();
            // To and fro, and the link stays.
            replaced += 1 + (0..100).take_while(swap).count() as u64;
        }
    }
    Ok(replaced)
}
