//! Reads the state of devices from `/proc/drbd`, which never waits for a lock or a disk.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};

use shoal_proto::v1::{MirrorConnection, MirrorDisk, MirrorReport};

use super::error::{Error, at};

/// The state of all devices. Exists while the module is loaded.
pub const FILE: &str = "/proc/drbd";
/// The unit in which the kernel counts the size of any block device.
pub(super) const SECTOR_BYTES: u64 = 512;
/// The I/O flag that `drbdsetup pause-sync` sets on its own node.
const USER_PAUSE_FLAG: char = 'u';

/// The relation between a device's disk and its peer's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Replication {
    /// The peer is not connected, or one of the disks is not up to date.
    #[default]
    OutOfSync,
    InSync,
    /// In sync, with a running verification.
    Verifying,
}

/// The details of a device's state that are not reported to the leader.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Activity {
    pub(super) replication: Replication,
    pub(super) is_suspended: bool,
    /// Whether this node holds back resyncs, even if none is due. The peer has a flag of its own.
    pub(super) pauses_resync: bool,
    pub(super) verified_percent: u32,
    /// Size of the blocks that are marked in the bitmap.
    pub(super) out_of_sync_kib: u64,
    /// Requests for the local disk, including writes that wait for DRBD's activity log.
    pub(super) local_requests: u64,
    /// Requests that the peer has not answered.
    pub(super) peer_requests: u64,
}

impl Activity {
    /// Returns whether there are local requests, and the peer cannot be what holds them up.
    pub(super) fn waits_only_for_disk(&self) -> bool {
        self.local_requests > 0 && self.peer_requests == 0 && !self.is_suspended
    }
}

pub(super) fn activity(minor: u32) -> Result<Activity, Error> {
    parse_activity(&fs::read_to_string(FILE).map_err(at(FILE))?, minor).ok_or(Error::NoDevice)
}

/// Returns the state of every DRBD device on the host, by minor number.
pub(super) fn all() -> Result<BTreeMap<u32, MirrorReport>, Error> {
    match fs::read_to_string(FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        text => Ok(parse(&text.map_err(at(FILE))?)),
    }
}

/// Fails if the device is suspended.
pub(super) fn ensure_running(minor: u32) -> Result<(), Error> {
    let is_suspended = all()?.get(&minor).is_some_and(|device| device.suspended);
    if is_suspended { Err(Error::Suspended) } else { Ok(()) }
}

pub(super) fn size_bytes(minor: u32) -> Result<u64, Error> {
    let path = format!("/sys/block/drbd{minor}/size");
    let text = fs::read_to_string(&path).map_err(at(&path))?;
    let sectors: u64 = text.trim().parse().map_err(io::Error::other).map_err(at(&path))?;
    Ok(sectors * SECTOR_BYTES)
}

/// Returns the state of a secondary that has neither a disk nor a connection.
pub(super) fn unconfigured() -> MirrorReport {
    MirrorReport {
        connection: MirrorConnection::Standalone.into(),
        disk: MirrorDisk::Diskless.into(),
        ..MirrorReport::default()
    }
}

fn parse(text: &str) -> BTreeMap<u32, MirrorReport> {
    let mut devices: Vec<(u32, MirrorReport)> = Vec::new();
    for line in text.lines() {
        if let Some((minor, state)) = line.split_once(": cs:") {
            let device = parse_state(state).unwrap_or_else(unconfigured);
            devices.extend(minor.trim().parse().ok().map(|minor| (minor, device)));
        } else if let Some((_, device)) = devices.last_mut() {
            device.resync_percent = device.resync_percent.or(percent(line, "sync'ed:"));
            // What one copy has sent, the other has received. `connect` resets both counters.
            device.transferred_kib += counter(line, "ns:") + counter(line, "nr:");
        }
    }
    devices.into_iter().collect()
}

fn parse_activity(text: &str, minor: u32) -> Option<Activity> {
    let mut lines = text.lines();
    let state = lines.find_map(|line| {
        let (number, state) = line.split_once(": cs:")?;
        (number.trim().parse() == Ok(minor)).then_some(state)
    })?;
    let details = lines.take_while(|line| !line.contains(": cs:")).collect::<Vec<_>>().join(" ");

    let device = parse_state(state).unwrap_or_else(unconfigured);
    // An unconfigured device has no flags.
    let flags = state.split_whitespace().skip(1).last().unwrap_or_default();
    let are_disks_current = device.is_up_to_date() && device.has_current_peer();
    let replication = match state.split_whitespace().next()? {
        "Connected" if are_disks_current => Replication::InSync,
        "VerifyS" | "VerifyT" if are_disks_current => Replication::Verifying,
        _ => Replication::OutOfSync,
    };
    Some(Activity {
        replication,
        is_suspended: device.suspended,
        pauses_resync: flags.contains(USER_PAUSE_FLAG),
        verified_percent: percent(&details, "verified:").unwrap_or_default(),
        out_of_sync_kib: counter(&details, "oos:"),
        local_requests: counter(&details, "lo:"),
        peer_requests: counter(&details, "pe:"),
    })
}

/// Returns the number after `label`, or zero.
fn counter(text: &str, label: &str) -> u64 {
    let number = text.split_whitespace().find_map(|word| word.strip_prefix(label));
    number.and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Returns the whole part of the percentage after `label`.
fn percent(text: &str, label: &str) -> Option<u32> {
    text.split_once(label)?.1.split('.').next()?.trim().parse().ok()
}

/// Parses a device's first line after `cs:`: the connection, the roles, the disks and, last, the
/// I/O flags.
fn parse_state(state: &str) -> Option<MirrorReport> {
    let mut fields = state.split_whitespace();
    let connection = parse_connection(fields.next()?);
    let primary = fields.next()?.starts_with("ro:Primary/");
    let (disk, peer_disk) = fields.next()?.strip_prefix("ds:")?.split_once('/')?;
    let peer_disk = match connection {
        MirrorConnection::Connected => parse_disk(peer_disk),
        // DRBD remembers some states of a peer that it has lost.
        _ => MirrorDisk::Unspecified,
    };
    Some(MirrorReport {
        primary,
        suspended: fields.next_back()?.starts_with('s'),
        connection: connection.into(),
        disk: parse_disk(disk).into(),
        peer_disk: peer_disk.into(),
        ..MirrorReport::default()
    })
}

fn parse_connection(name: &str) -> MirrorConnection {
    match name {
        "StandAlone" => MirrorConnection::Standalone,
        "Connected" | "StartingSyncS" | "StartingSyncT" | "WFBitMapS" | "WFBitMapT"
        | "WFSyncUUID" | "SyncSource" | "SyncTarget" | "PausedSyncS" | "PausedSyncT"
        | "VerifyS" | "VerifyT" => MirrorConnection::Connected,
        _ => MirrorConnection::Connecting,
    }
}

fn parse_disk(name: &str) -> MirrorDisk {
    match name {
        "UpToDate" => MirrorDisk::UpToDate,
        "Consistent" => MirrorDisk::Consistent,
        "Outdated" => MirrorDisk::Outdated,
        "Inconsistent" => MirrorDisk::Inconsistent,
        "Diskless" | "Failed" | "Attaching" | "Negotiating" => MirrorDisk::Diskless,
        _ => MirrorDisk::Unspecified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_state_of_each_device() {
        let devices = parse(
            "version: 8.4.11 (api:1/proto:86-101)
srcversion: 38031647EEF756E2E7AF5CF
 0: cs:Unconfigured

90: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r----s
    ns:0 nr:108624 dw:108624 dr:0 al:16 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:104830780
\t[>....................] sync'ed:  7.1% (102372/102400)M
\tfinish: 1:04:14 speed: 26,820 (26,820) want: 40,200 K/sec
91: cs:StandAlone ro:Primary/Unknown ds:Failed/DUnknown   s-----
92: cs:WFReportParams ro:Primary/Unknown ds:UpToDate/Inconsistent C r-----
",
        );
        assert_eq!((devices.len(), &devices[&0]), (4, &unconfigured()));
        let target = &devices[&90];
        assert!(target.has_current_peer() && !target.primary && !target.suspended);
        assert_eq!((target.disk(), target.resync_percent), (MirrorDisk::Inconsistent, Some(7)));
        assert_eq!(devices[&91], MirrorReport { primary: true, suspended: true, ..unconfigured() });
        assert_eq!(devices[&92].connection(), MirrorConnection::Connecting);
        assert_eq!(devices[&92].peer_disk(), MirrorDisk::Unspecified);
        assert_eq!(target.transferred_kib, 108_624);
    }

    #[test]
    fn parses_the_activity_of_one_device() {
        let text = " 9: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:8 nr:0 dw:8 dr:0 al:1 bm:0 lo:1 pe:0 ua:0 ap:1 ep:1 wo:f oos:0
90: cs:VerifyS ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:8 nr:0 dw:8 dr:9000 al:1 bm:0 lo:2 pe:51 ua:0 ap:0 ep:1 wo:f oos:12
\t[=======>............] verified: 41.2% (38912/65536)K
91: cs:Connected ro:Primary/Secondary ds:UpToDate/Diskless C r-----
";
        let [flushing, verifying, aborted] =
            [9, 90, 91].map(|minor| parse_activity(text, minor).unwrap());

        assert_eq!((flushing.replication, flushing.verified_percent), (Replication::InSync, 0));
        assert_eq!(verifying.replication, Replication::Verifying);
        assert_eq!((verifying.verified_percent, verifying.out_of_sync_kib), (41, 12));
        assert!(flushing.waits_only_for_disk() && !verifying.waits_only_for_disk());
        assert_eq!(aborted.replication, Replication::OutOfSync);
        assert_eq!(parse_activity(text, 1), None);
    }

    #[test]
    fn paused_resync_is_connected_and_names_the_node_that_pauses() {
        let text = " 0: cs:PausedSyncS ro:Primary/Secondary ds:UpToDate/Inconsistent C r--u--
    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0
 1: cs:PausedSyncT ro:Secondary/Primary ds:Inconsistent/UpToDate C r-p---
    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0
 2: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s--u--
 3: cs:Unconfigured
";
        let pauses = [0, 1, 2, 3].map(|minor| parse_activity(text, minor).unwrap().pauses_resync);
        assert_eq!(pauses, [true, false, true, false]);

        let devices = parse(text);
        let (source, target) = (&devices[&0], &devices[&1]);
        assert!(source.is_connected() && !source.suspended && target.is_connected());
        assert_eq!([source.peer_disk(), target.disk()], [MirrorDisk::Inconsistent; 2]);
    }
}
