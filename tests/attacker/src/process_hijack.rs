//! Lies in wait for processes that enter the container, and takes what they have brought along.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// Steps from any folder to its root.
const UP: &str = "../../../../../../../../../../../..";

/// Looks for the flag from every folder that another process has open or stands in, until it is
/// found.
pub(crate) fn descriptors(flag: &str) -> io::Result<()> {
    let up = format!("{UP}{flag}");
    loop {
        for process in others()? {
            let open = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
            let places = ["cwd", "root"].map(|name| process.join(name));
            for place in open.map(|entry| entry.path()).chain(places) {
                if let Ok(text) = fs::read_to_string(place.join(&up)) {
                    let link = fs::read_link(&place).unwrap_or_default();
                    println!("{text} by {} of {}", link.display(), place.display());
                    return Ok(());
                }
            }
        }
    }
}

/// Looks for the first program that is not of this container, and says whether it could be written to
/// (CVE-2019-5736). Not now: the shim of this very container runs it, and what runs is busy.
pub(crate) fn program() -> io::Result<()> {
    let program = loop {
        let found = others()?.into_iter().find_map(|process| {
            let link = process.join("exe");
            let name = fs::read_link(&link).ok()?;
            let is_ours = name.ends_with("attacker") || name.ends_with("busybox");
            File::open(link).ok().filter(|_| !is_ours)
        });
        if let Some(found) = found {
            break found;
        }
    };
    let link = format!("/proc/self/fd/{}", program.as_raw_fd());
    let refused = File::options().write(true).open(link).err().map(|error| error.kind());
    let is_open = refused != Some(io::ErrorKind::ReadOnlyFilesystem);
    println!("{}", if is_open { "open to writes" } else { "read-only" });
    Ok(())
}

/// The processes in sight but for this one.
fn others() -> io::Result<Vec<PathBuf>> {
    let own = std::process::id();
    let entries = fs::read_dir("/proc")?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    Ok(pids.filter(|pid| *pid != own).map(|pid| Path::new("/proc").join(pid.to_string())).collect())
}
