//! Configures a copy's DRBD resource with drbdsetup(8).
//!
//! Each attachment is a new resource, whose name ends with the attachment ID. The kernel thus keeps
//! the ID for exactly as long as it is valid. The peer never sees the name.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use shoal_proto::v1::{MirrorConnection, MirrorReport};
use shoal_proto::volume::mirror::{PING_INTERVAL, PING_TIMEOUT};

use super::command::Runner;
use super::error::{Error, at};
use super::status;
use super::storage::Disks;
use crate::{Link, Promotion};

/// Lower minor numbers are left to the host's own resources.
const FIRST_MINOR: u32 = 10_000;
const MINOR_COUNT: u32 = 50_000;
const RANDOM_UUID: &str = "/proc/sys/kernel/random/uuid";
/// Suspends a primary that loses its peer.
const FENCING: &str = "--fencing=resource-and-stonith";
const DISK_OPTIONS: [&str; 2] = [FENCING, "--on-io-error=detach"];
const RESYNC_OPTIONS: [&str; 5] = [
    // A resync adapts to the link, and yields to the volume's users only above the minimum rate.
    // With a low minimum, comparing all blocks of a busy volume would take days.
    "--resync-rate=2M",
    "--c-min-rate=40M",
    "--c-max-rate=400M",
    // Writes queue behind the resync, so limit its data in flight to 0.2 s of the link's rate.
    "--c-fill-target=0",
    "--c-delay-target=2",
];
/// A verification is not urgent. Below the minimum rate it does not yield, and so blocks writes to
/// each 16 MiB extent until it has passed it. These limits last until the next `connect`.
const VERIFICATION_OPTIONS: [&str; 2] = ["--c-min-rate=1M", "--c-max-rate=20M"];
/// DRBD refuses a peer with other algorithms, so nodes of all releases must agree on them.
const CHECKSUM_OPTIONS: [&str; 2] = ["--csums-alg=sha256", "--verify-alg=sha256"];
const NET_OPTIONS: [&str; 7] = [
    "--protocol=C",
    "--cram-hmac-alg=sha256",
    "--max-buffers=8000",
    "--connect-int=2",
    // In tenths of a second. By default, each handshake pauses for the whole ping timeout.
    "--socket-check-timeout=5",
    // Drops a peer that responds to pings, but has not completed a write in three times 6 s.
    "--timeout=60",
    "--ko-count=3",
];

#[derive(Debug, Clone, PartialEq, Eq)]
struct Attachment {
    id: String,
    /// `None` if the resource's creation was interrupted.
    minor: Option<u32>,
}

/// The kernel's resource for one copy, which may or may not exist.
pub(super) struct Resource {
    runner: Runner,
    /// The name without the attachment ID.
    prefix: String,
    preferred_minor: u32,
    attachment: Option<Attachment>,
    /// Whether `attachment` is current, and no command is still running.
    is_known: bool,
    /// Whether this process has replaced the secret since the last `connect`.
    has_random_secret: bool,
}

impl Resource {
    pub(super) fn new(dir: &Path, id: &str) -> Self {
        // An agent with another data directory, as in a drill, must not find this resource.
        let hash = crc32fast::hash(dir.as_os_str().as_bytes());
        Self {
            runner: Runner::for_device(dir),
            prefix: format!("shoal_{id}_{hash:08x}_"),
            preferred_minor: FIRST_MINOR + hash % MINOR_COUNT,
            attachment: None,
            is_known: false,
            has_random_secret: false,
        }
    }

    /// Returns DRBD's state with the attachment ID, or `None` if the resource does not exist.
    pub(super) fn status(&mut self) -> Result<Option<MirrorReport>, Error> {
        let Some(Attachment { id, minor }) = self.attachment()? else { return Ok(None) };
        let mut all = status::all()?;
        let device = minor.and_then(|minor| all.remove(&minor));
        // If the device has disappeared, look up the attachment again next time.
        self.is_known = device.is_some();
        Ok(Some(MirrorReport { attachment_id: id, ..device.unwrap_or_else(status::unconfigured) }))
    }

    pub(super) fn minor(&mut self) -> Result<u32, Error> {
        self.attachment()?.and_then(|attachment| attachment.minor).ok_or(Error::NoDevice)
    }

    /// Creates the resource as a disconnected secondary on `disks`, with the attachment ID `id`.
    pub(super) fn create(&mut self, id: &str, disks: &Disks) -> Result<(), Error> {
        let name = format!("{}{id}", self.prefix);
        let used = status::all()?;
        let mut minor = self.preferred_minor;
        while used.contains_key(&minor) {
            minor += 1;
        }
        self.is_known = false;
        self.run(&["new-resource", &name])?;
        self.run(&["new-minor", &name, &minor.to_string(), "0"])?;
        let disks = [disks.data.as_str(), disks.metadata.as_str(), "flexible"];
        self.run_on_minor("attach", &[&disks[..], &DISK_OPTIONS, &RESYNC_OPTIONS].concat())
    }

    /// Removes the resource, if it exists. It must not be in use.
    pub(super) fn remove(&mut self) -> Result<(), Error> {
        // `down` would negotiate with a primary, which would then continue without being suspended.
        self.disconnect()?;
        if self.attachment()?.is_some() {
            let name = self.name()?;
            self.is_known = false;
            self.run(&["down", &name])?;
        }
        Ok(())
    }

    /// Starts connecting. A resync stays paused until [`Self::forbid_reconnection`].
    pub(super) fn connect(&mut self, link: &Link<'_>) -> Result<(), Error> {
        self.has_random_secret = false;
        self.run_on_minor("disk-options", &[&[FENCING][..], &RESYNC_OPTIONS].concat())?;
        // The pause outlasts a connection, and DRBD refuses to set it twice.
        if !self.pauses_resync()? {
            self.run_on_minor("pause-sync", &[])?;
        }

        let link_args = [
            self.name()?,
            format_address(link.local),
            format_address(link.peer),
            // drbdsetup accepts the secret only as an argument, which local users can see. The
            // firewall keeps them from using it.
            format!("--shared-secret={}", link.secret),
            format!("--ping-int={}", PING_INTERVAL.as_secs()),
            // In tenths of a second.
            format!("--ping-timeout={}", PING_TIMEOUT.as_millis() / 100),
        ];
        let mut args = vec!["connect"];
        args.extend(link_args.iter().map(String::as_str));
        args.extend(NET_OPTIONS);
        args.extend(CHECKSUM_OPTIONS);
        self.run(&args).map(drop)
    }

    /// Makes every later handshake fail until the next [`Self::connect`], and then lets the resync
    /// run. Starts no process if that is already done, or if the device is standalone.
    pub(super) fn forbid_reconnection(&mut self) -> Result<(), Error> {
        if self.is_standalone()? {
            return Ok(());
        }

        if !self.has_random_secret {
            // Without addresses, DRBD has just given up the connection.
            let Some([local, peer]) = self.addresses()? else { return Ok(()) };
            // Only a handshake uses the secret, so the established connection is unaffected.
            let secret = format!("--shared-secret={}", random_uuid()?);
            self.run(&["net-options", &local, &peer, &secret])?;
            self.has_random_secret = true;
        }
        if self.pauses_resync()? {
            self.run_on_minor("resume-sync", &[])?;
        }
        Ok(())
    }

    /// Drops the connection. Succeeds only if the device is standalone afterwards, which DRBD
    /// reports only once it has saved its metadata.
    pub(super) fn disconnect(&mut self) -> Result<(), Error> {
        if self.is_standalone()? {
            return Ok(());
        }
        let result = match self.addresses()? {
            Some([local, peer]) => self.run(&["disconnect", &local, &peer, "--force=yes"]),
            None => Ok(String::new()),
        };
        // DRBD may have given up the connection by itself, which fails the command.
        if self.is_standalone()? {
            return Ok(());
        }
        let message = "the connection is still configured".to_owned();
        result.and(Err(Error::Command { program: "drbdsetup", message }))
    }

    pub(super) fn resume(&mut self) -> Result<(), Error> {
        self.run_on_minor("resume-io", &[])
    }

    /// Gives a standalone primary a new current UUID. DRBD still recognizes a peer with one of the
    /// three previous UUIDs, and resyncs it in full unless it has the last.
    pub(super) fn begin_generation(&mut self) -> Result<(), Error> {
        // `resume` would add another UUID and forget the peer's, which DRBD takes for a split brain.
        status::ensure_running(self.minor()?)?;
        self.run_on_minor("new-current-uuid", &[])
    }

    /// Marks every block of a standalone primary as out of sync, whatever it knows about its peer.
    pub(super) fn mark_all_blocks(&mut self) -> Result<(), Error> {
        self.run_on_minor("invalidate-remote", &[])
    }

    /// Starts a throttled verification of all blocks.
    pub(super) fn start_verification(&mut self) -> Result<(), Error> {
        self.run_on_minor("disk-options", &VERIFICATION_OPTIONS)?;
        // By default, DRBD continues where an interrupted verification has stopped.
        self.run_on_minor("verify", &["--start=0"])
    }

    /// Detaches the disk of a suspended device. The kernel panics if the disk completes a request
    /// after this.
    pub(super) fn force_detach(&mut self) -> Result<(), Error> {
        self.run_on_minor("detach", &["--force=yes"])
    }

    pub(super) fn promote(&mut self, promotion: Promotion) -> Result<(), Error> {
        let options: &[&str] = match promotion {
            Promotion::Connected => return self.run_on_minor("primary", &[]),
            Promotion::Alone => &[],
            Promotion::Forced => &["--force=yes"],
        };
        // Without a peer, fencing would prevent the promotion. Restore it even after a failure.
        self.run_on_minor("disk-options", &["--fencing=dont-care"])?;
        let promoted = self.run_on_minor("primary", options);
        promoted.and(self.run_on_minor("disk-options", &[FENCING]))
    }

    pub(super) fn demote(&mut self) -> Result<(), Error> {
        // The command would wait for suspended writes while it holds the lock that `resume` needs.
        status::ensure_running(self.minor()?)?;
        self.run_on_minor("secondary", &[])
    }

    /// Makes a disconnected device notice its larger disks. A secondary keeps its size until it
    /// connects, because DRBD would refuse a primary that has failed to grow.
    pub(super) fn resize(&mut self, is_primary: bool) -> Result<(), Error> {
        const FORCE: &str = "--assume-peer-has-space=yes";
        if !is_primary {
            return self.run_on_minor("resize", &[]);
        }

        // DRBD accepts the option only if its last attempt to connect has reached the peer. Without
        // it, the next resync also compares the new blocks.
        match self.run_on_minor("resize", &[FORCE, "--assume-clean=yes"]) {
            Err(Error::Command { .. }) => self.run_on_minor("resize", &[FORCE]),
            resized => resized,
        }
    }

    fn is_standalone(&mut self) -> Result<bool, Error> {
        Ok(self.status()?.is_none_or(|device| device.connection() == MirrorConnection::Standalone))
    }

    fn pauses_resync(&mut self) -> Result<bool, Error> {
        Ok(status::activity(self.minor()?)?.pauses_resync)
    }

    /// Returns the local address and the peer's, by which drbdsetup identifies the connection.
    fn addresses(&mut self) -> Result<Option<[String; 2]>, Error> {
        let name = self.name()?;
        let configuration = self.run(&["show", &name])?;
        let address = |section| parse_address(&configuration, section);
        Ok(address("_this_host").zip(address("_remote_host")).map(Into::into))
    }

    fn name(&mut self) -> Result<String, Error> {
        let attachment = self.attachment()?.ok_or(Error::NoDevice)?;
        Ok(format!("{}{}", self.prefix, attachment.id))
    }

    /// Returns the cached attachment, and queries drbdsetup first if the cache may be outdated.
    fn attachment(&mut self) -> Result<Option<Attachment>, Error> {
        if !self.is_known {
            self.attachment = None;
            // Otherwise drbdsetup would load the module, or fail.
            if super::host::may_have_devices() {
                let events = self.run(&["events2", "--now", "all"])?;
                self.attachment = parse_attachment(&events, &self.prefix);
            }
            self.is_known = true;
        }
        Ok(self.attachment.clone())
    }

    fn run_on_minor(&mut self, command: &str, options: &[&str]) -> Result<(), Error> {
        let minor = self.minor()?.to_string();
        self.run(&[&[command, minor.as_str()][..], options].concat()).map(drop)
    }

    /// Runs drbdsetup. A failure invalidates the cached attachment.
    fn run(&mut self, args: &[&str]) -> Result<String, Error> {
        let result = self.runner.run("drbdsetup", args);
        self.is_known &= result.is_ok();
        result
    }
}

pub(super) fn new_attachment_id() -> Result<String, Error> {
    random_uuid()
}

fn random_uuid() -> Result<String, Error> {
    Ok(std::fs::read_to_string(RANDOM_UUID).map_err(at(RANDOM_UUID))?.trim().to_owned())
}

fn format_address(address: SocketAddr) -> String {
    format!("{}:{address}", if address.is_ipv4() { "ipv4" } else { "ipv6" })
}

/// Finds the address of `section` in the output of `drbdsetup show`.
fn parse_address(configuration: &str, section: &str) -> Option<String> {
    let words = configuration.split_whitespace().skip_while(|word| *word != section);
    let address = words.skip_while(|word| *word != "address").nth(2)?;
    address.trim_end_matches(';').parse().ok().map(format_address)
}

/// Finds the resource whose name starts with `prefix` in the output of `drbdsetup events2`.
fn parse_attachment(events: &str, prefix: &str) -> Option<Attachment> {
    let objects = events.lines().filter_map(|line| {
        let field = |key: &str| line.split_whitespace().find_map(|word| word.strip_prefix(key));
        let id = field("name:")?.strip_prefix(prefix)?.to_owned();
        Some(Attachment { id, minor: field("minor:").and_then(|minor| minor.parse().ok()) })
    });
    // The resource has several lines. Prefer the one of its device, which has the minor number.
    objects.max_by_key(|attachment| attachment.minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_the_resource_of_its_own_directory() {
        let prefix = |dir: &str| Resource::new(Path::new(dir), "m1").prefix;
        let (own, partial) = (prefix("/own"), prefix("/partial"));
        let events = format!(
            "exists resource name:{own}a role:Primary suspended:no
exists device name:{own}a volume:0 minor:10090 disk:UpToDate
exists peer-device name:{own}a peer-node-id:0 conn-name:peer volume:0 replication:Off
exists resource name:{partial}b role:Secondary suspended:no
exists -"
        );
        let attachment = |id: &str, minor| Some(Attachment { id: id.to_owned(), minor });
        assert_eq!(parse_attachment(&events, &own), attachment("a", Some(10090)));
        assert_eq!(parse_attachment(&events, &partial), attachment("b", None));
        assert_eq!(parse_attachment(&events, &prefix("/drill")), None);
    }

    #[test]
    fn reads_the_addresses_of_a_connection() {
        let shown = "resource r {\n _remote_host {\n address\t\tipv4 169.254.192.2:700;\n }\n \
                     _this_host {\n address\t\tipv4 169.254.192.1:700;\n volume 0 {\n }\n }\n}";
        assert_eq!(parse_address(shown, "_this_host").unwrap(), "ipv4:169.254.192.1:700");
        assert_eq!(parse_address(shown, "_remote_host").unwrap(), "ipv4:169.254.192.2:700");
        assert_eq!(parse_address("resource r { _this_host { } }", "_this_host"), None);
    }
}
