//! The loop devices through which DRBD uses a copy's files.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::command::Runner;
use super::error::{Error, at};

const BLOCK_DEVICES: &str = "/sys/block";
/// A copy has one loop device for its blocks, and one for DRBD's metadata.
pub(super) const PER_COPY: usize = 2;
/// The fields of a device's `stat` file that count completed reads, writes, discards and flushes.
const COMPLETED_FIELDS: [usize; 4] = [0, 4, 11, 15];
const IN_FLIGHT_FIELD: usize = 8;

/// Numbers of block requests.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) in_flight: u64,
    pub(super) completed: u64,
}

impl Requests {
    fn add(&mut self, stat: &str) {
        let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        self.in_flight += field(IN_FLIGHT_FIELD).unwrap_or_default();
        self.completed += COMPLETED_FIELDS.into_iter().filter_map(field).sum::<u64>();
    }
}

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
    find_canonical(&dir.canonicalize().unwrap_or_else(|_| dir.to_owned()))
}

/// Like [`find`], but for a canonical path, so that it does not access the disk.
pub(super) fn find_canonical(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = fs::read_dir(BLOCK_DEVICES).map_err(at(BLOCK_DEVICES))?.flatten();
    let devices = entries.map(|entry| format!("/dev/{}", entry.file_name().display()));
    Ok(devices.filter(|device| is_in_dir(device, dir)).collect())
}

/// Returns whether `device` is a loop device for a file in the canonical path `dir`.
pub(super) fn is_in_dir(device: &str, dir: &Path) -> bool {
    let file = fs::read(attribute(device, "loop/backing_file")).unwrap_or_default();
    Path::new(OsStr::from_bytes(&file)).parent() == Some(dir)
}

/// Returns the minor number of the DRBD device that has attached `device`.
pub(super) fn drbd_minor(device: &str) -> Option<u32> {
    let mut holders = fs::read_dir(attribute(device, "holders")).ok()?.flatten();
    holders.find_map(|holder| holder.file_name().to_str()?.strip_prefix("drbd")?.parse().ok())
}

/// Returns the sum of the requests of `devices`.
pub(super) fn requests(devices: &[String]) -> Requests {
    let mut requests = Requests::default();
    for device in devices {
        requests.add(&fs::read_to_string(attribute(device, "stat")).unwrap_or_default());
    }
    requests
}

/// Waits until `device` has completed the flushes that were sent to it, with whatever result.
pub(super) fn await_flushes(device: &str) -> Result<(), Error> {
    let _ = fs::File::open(device).map_err(at(device))?.sync_all();
    Ok(())
}

fn attribute(device: &str, name: &str) -> String {
    format!("{BLOCK_DEVICES}/{}/{name}", device.trim_start_matches("/dev/"))
}

fn queue_setting(device: &str, name: &str) -> String {
    attribute(device, &format!("queue/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_reads_writes_discards_and_flushes() {
        let mut requests = Requests::default();
        requests.add("  1 9 9 9   20 9 9 9   2 9 9   300 9 9 9   4000 9\n");
        requests.add("");
        assert_eq!((requests.completed, requests.in_flight), (4321, 2));
    }
}
