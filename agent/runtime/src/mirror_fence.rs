//! Keeps a container from serving stale data of a mirrored volume
//! (docs/internals/mirrors.md#fencing).
//!
//! A DRBD primary that loses its peer suspends I/O, but the container can still answer from memory
//! while the peer takes over. A watchdog process therefore polls the devices and freezes the
//! container. It depends on neither the agent nor the managers.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use crate::cgroup::Freezer;

/// The DRBD devices that a container mounts.
#[derive(Debug, Clone)]
pub struct MirrorDevices {
    /// The driver's status file, `/proc/drbd`.
    pub status_file: PathBuf,
    /// The minor numbers of the devices.
    pub minors: Vec<u32>,
    /// How long a device may be suspended before the container is frozen.
    pub grace_period: Duration,
}

/// The state of a device, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DeviceState {
    Serving,
    /// The device has lost its peer, and the managers have yet to choose a copy.
    Suspended,
    /// The device is gone, demoted, or without access to current data.
    Lost,
}

/// The state of a container's watchdog.
#[derive(Debug, Clone)]
pub(crate) struct MirrorFence {
    devices: MirrorDevices,
    freezer: Freezer,
    /// The uptime at which all devices were last serving.
    served_at: Duration,
}

impl MirrorFence {
    /// Encodes the payload of the shim request as NUL-separated values.
    pub(crate) fn encode(devices: &MirrorDevices, freezer: &Freezer) -> Vec<u8> {
        let mut numbers = vec![devices.grace_period.as_millis().to_string()];
        numbers.extend(devices.minors.iter().map(u32::to_string));
        let paths = [&devices.status_file, &freezer.file].map(|path| path.as_os_str().as_bytes());
        Vec::from_iter(paths.into_iter().chain(numbers.iter().map(String::as_bytes))).join(&0)
    }

    /// Decodes the payload for the container with the directory `dir`.
    pub(crate) fn decode(payload: &[u8], dir: &Path) -> Option<Self> {
        let mut values = payload.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let status_file = values.next()?.into();
        let freezer = Freezer { file: values.next()?.into(), dir: dir.to_owned() };
        let mut numbers = values.map(|value| value.to_str()?.parse::<u32>().ok());
        let grace_period = Duration::from_millis(numbers.next()??.into());
        let devices =
            MirrorDevices { status_file, minors: numbers.collect::<Option<_>>()?, grace_period };
        Some(Self { devices, freezer, served_at: Duration::ZERO })
    }

    /// Freezes or thaws the container as its devices require at the uptime `now`. Returns `false`
    /// if the container must be killed.
    pub(crate) fn enforce(&mut self, now: Duration) -> io::Result<bool> {
        match self.devices.state() {
            DeviceState::Serving => {
                self.served_at = now;
                self.freezer.unfence()?;
            }
            DeviceState::Suspended if now < self.served_at + self.devices.grace_period => {}
            DeviceState::Suspended => self.freezer.fence()?,
            DeviceState::Lost => return Ok(false),
        }
        Ok(true)
    }
}

impl MirrorDevices {
    /// Returns whether a device holds back I/O.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.state() == DeviceState::Suspended
    }

    /// Returns the worst state among the devices.
    fn state(&self) -> DeviceState {
        // The read can fail for lack of memory, which is no reason to kill a database.
        let Ok(status) = fs::read_to_string(&self.status_file) else {
            return DeviceState::Suspended;
        };
        let states = self.minors.iter().map(|minor| parse(&status, *minor));
        states.max().unwrap_or(DeviceState::Serving)
    }
}

/// Finds a device's state in the format of DRBD 8.4 (`drivers/block/drbd/drbd_proc.c`).
fn parse(status: &str, minor: u32) -> DeviceState {
    let prefix = format!("{minor}: ");
    let line = status.lines().find_map(|line| line.trim_start().strip_prefix(&prefix));
    let fields = Vec::from_iter(line.unwrap_or_default().split_whitespace());
    match fields[..] {
        // After a disk failure, the primary uses the disk of its peer.
        [_, roles, disks, .., flags]
            if roles.starts_with("ro:Primary/") && disks.contains("UpToDate") =>
        {
            // The first flag is `r` for running I/O, or `s` for suspended I/O.
            if flags.starts_with('r') { DeviceState::Serving } else { DeviceState::Suspended }
        }
        _ => DeviceState::Lost,
    }
}

#[cfg(test)]
mod tests {
    use super::DeviceState::{Lost, Serving, Suspended};
    use super::*;

    #[test]
    fn only_a_running_primary_with_current_data_serves() {
        for (line, expected) in [
            (" 1: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----", Serving),
            (" 1: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   r----s", Serving),
            (" 1: cs:Connected ro:Primary/Secondary ds:Diskless/UpToDate C r-----", Serving),
            (" 1: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s-----", Suspended),
            (" 1: cs:WFConnection ro:Primary/Unknown ds:Diskless/DUnknown C r-----", Lost),
            (" 1: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----", Lost),
            (" 1: cs:Unconfigured", Lost),
            ("11: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----", Lost),
        ] {
            let status = format!("version: 8.4.11 (api:1/proto:86-101)\n\n{line}\n    ns:0 nr:0\n");
            assert_eq!(parse(&status, 1), expected, "{line}");
        }
    }
}
