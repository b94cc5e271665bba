//! TOCTOU attacks that swap path components while another process resolves them.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

/// Exchanges two paths in a tight loop.
pub(crate) fn swap(a: &str, b: &str, times: u64) -> io::Result<()> {
    for _ in 0..times {
        renameat2(AT_FDCWD, a, AT_FDCWD, b, RenameFlags::RENAME_EXCHANGE)?;
    }
    println!("swapped {times} times");
    Ok(())
}

/// Replaces each directory created in `dir` with a symlink to `target`, until `times` swaps are
/// done. The agent extracts into a staging directory first; only swaps inside that directory are
/// printed.
pub(crate) fn replace(dir: &str, target: &str, times: u64) -> io::Result<()> {
    let mut replaced = 0;
    while replaced < times {
        for entry in fs::read_dir(dir)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(".shoal-") {
                // Repeat while the staging directory exists.
                while let Ok(more) = replace_all(&entry.path().join("files"), target) {
                    if more > 0 {
                        println!("{more}");
                    }
                    replaced += more;
                }
            }
        }
        replaced += replace_all(Path::new(dir), target)?;
    }
    Ok(())
}

fn replace_all(dir: &Path, target: &str) -> io::Result<u64> {
    const GONE: &str = "gone-";
    let mut replaced = 0;
    for entry in fs::read_dir(dir)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_skipped = name.starts_with(GONE) || name.starts_with(".shoal-");
        if is_skipped || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        // The directory's creator may remove it concurrently.
        let gone = dir.join(format!("{GONE}{name}"));
        if fs::rename(entry.path(), &gone).is_ok() && symlink(target, entry.path()).is_ok() {
            let exchange = RenameFlags::RENAME_EXCHANGE;
            let swap =
                |_: &_| renameat2(AT_FDCWD, &entry.path(), AT_FDCWD, &gone, exchange).is_ok();
            // Swap an even number of times so that the symlink ends up in place.
            replaced += 1 + (0..100).take_while(swap).count() as u64;
        }
    }
    Ok(replaced)
}
