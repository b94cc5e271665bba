//! The loop devices through which DRBD uses a copy's files.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::command::Runner;
use super::error::{Error, at};

const BLOCK_DEVICES: &str = "/sys/block";

/// Sets up a loop device for `file`, and returns the device's path.
pub(super) fn attach(runner: &Runner, file: &Path) -> Result<String, Error> {
    // Direct I/O keeps writeback from needing more page cache. With this sector size it works on
    // every disk, and the two copies agree.
    let options = ["--find", "--show", "--direct-io=on", "--sector-size=4096"];
    let device = runner.run_with_path("losetup", &options, Some(file), &[])?;
    // A discard would punch a hole, which a full disk could not fill again.
    let limit = queue_setting(&device, "discard_max_bytes");
    fs::write(&limit, "0").map_err(at(&limit))?;
    Ok(device)
}

pub(super) fn detach(runner: &Runner, device: &str) -> Result<(), Error> {
    // Some kernels would keep the limit for the device's next user. The copy is unaffected.
    let _ = fs::read(queue_setting(device, "discard_max_hw_bytes"))
        .and_then(|limit| fs::write(queue_setting(device, "discard_max_bytes"), limit));
    runner.run("losetup", &["--detach", device]).map(drop)
}

/// Returns the paths of the loop devices whose files are in `dir`, even if the files are deleted.
pub(super) fn find(dir: &Path) -> Result<Vec<String>, Error> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let is_in_dir = |device: &fs::DirEntry| {
        let file = fs::read(device.path().join("loop/backing_file")).unwrap_or_default();
        Path::new(OsStr::from_bytes(&file)).parent() == Some(dir.as_path())
    };
    let devices = fs::read_dir(BLOCK_DEVICES).map_err(at(BLOCK_DEVICES))?.flatten();
    Ok(devices.filter(is_in_dir).map(|own| format!("/dev/{}", own.file_name().display())).collect())
}

fn queue_setting(device: &str, name: &str) -> String {
    format!("{BLOCK_DEVICES}/{}/queue/{name}", device.trim_start_matches("/dev/"))
}
