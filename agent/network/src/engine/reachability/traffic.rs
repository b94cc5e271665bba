//! Finds the peers to which this node sends overlay traffic.
//!
//! The kernel records when each FDB entry was last used. That covers containers, published ports
//! and host processes, with either firewall backend and with encryption, and costs packets nothing.

use std::collections::BTreeSet;
use std::io;
use std::mem::replace;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use shoal_spawn::Blocking;
use tokio::time::timeout;

use crate::kernel::{link, neighbors};

/// Maximum time that a probe round waits for the kernel, whose RTNL lock may be busy.
const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// Allows for the resolution of the kernel's timestamps.
const CLOCK_MARGIN: Duration = Duration::from_millis(20);

/// The peers to which packets were sent.
#[derive(Debug)]
pub(super) enum Recipients {
    Known(BTreeSet<Ipv4Addr>),
    /// Any peer may have been a recipient.
    Unknown,
}

impl Recipients {
    pub(super) fn may_include(&self, peer: Ipv4Addr) -> bool {
        match self {
            Self::Known(peers) => peers.contains(&peer),
            Self::Unknown => true,
        }
    }
}

/// Reports the recipients of overlay traffic, once per probe round.
pub(super) struct TrafficMonitor {
    /// Name of the VXLAN interface.
    device: String,
    /// Start of the last read.
    read_at: Instant,
    /// A read that has timed out, and that the next round continues to wait for.
    pending: Option<Blocking<io::Result<BTreeSet<Ipv4Addr>>>>,
    /// The result of the last successful read.
    latest: BTreeSet<Ipv4Addr>,
}

impl TrafficMonitor {
    pub(super) fn new(device: String) -> Self {
        Self { device, read_at: Instant::now(), pending: None, latest: BTreeSet::new() }
    }

    /// Returns the recipients since the previous call. If the kernel is slow, repeats the previous
    /// result once, and then reports them as unknown.
    pub(super) async fn recipients(&mut self) -> Recipients {
        let is_overdue = self.pending.is_some();
        let mut read = self.pending.take().unwrap_or_else(|| self.start_read());

        let Ok(result) = timeout(READ_TIMEOUT, &mut read).await else {
            self.pending = Some(read);
            return match is_overdue {
                true => Recipients::Unknown,
                false => Recipients::Known(self.latest.clone()),
            };
        };

        match result.map_err(io::Error::other).flatten() {
            Ok(peers) => {
                self.latest.clone_from(&peers);
                Recipients::Known(peers)
            }
            Err(error) => {
                tracing::debug!(%error, "cannot read the overlay's forwarding database");
                Recipients::Unknown
            }
        }
    }

    fn start_read(&mut self) -> Blocking<io::Result<BTreeSet<Ipv4Addr>>> {
        let device = self.device.clone();
        let since = replace(&mut self.read_at, Instant::now());
        shoal_spawn::blocking(move || recipients_since(&device, since))
    }
}

/// Returns the peers to which the VXLAN interface `device` has sent a packet after `since`.
fn recipients_since(device: &str, since: Instant) -> io::Result<BTreeSet<Ipv4Addr>> {
    let mut idle_times = neighbors::idle_times(link::index(device).map_err(io::Error::other)?)?;
    let window = since.elapsed() + CLOCK_MARGIN;
    idle_times.retain(|_, idle| *idle <= window);
    Ok(idle_times.into_keys().collect())
}
