//! Floating addresses on one node (docs/internals/ingress.md#floating-addresses).
//!
//! The keeper is a process that adds, announces and releases the addresses. It outlives the agent,
//! so that an address neither disappears with the agent nor stays after another node has taken it.
//!
//! May depend on `kernel`.

mod claim;
mod connections;
mod frame;
mod interfaces;
mod keeper;
mod neighbors;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message as _;
use shoal_proto::v1::{AddressAssignment, AddressReport, IngressSettings, Inventory};
use shoal_proxy_process::{Confine, Profile, Supervisor};
use tokio::time::timeout;

const PROFILE: Profile = Profile {
    name: "shoal-address",
    id: shoal_proxy_process::ADDRESS_KEEPER_ID,
    seccomp: include_str!("floating/seccomp.json"),
    is_oom_protected: true,
    configures_network: true,
};
/// Request with the assignments, as [`IngressSettings`]. Only this node's own have a node ID. The
/// response has the reports, as an [`Inventory`].
const ASSIGN: u8 = b'A';
/// Time after which a keeper that does not respond is replaced.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the keeper and exits if this process was started as the keeper, and returns otherwise.
/// Must be called first in `main`.
pub fn run_if_keeper(confine: Confine) {
    PROFILE.run_if_selected(confine, keeper::run);
}

/// The agent's handle to the keeper, which keeps its addresses when the handle is dropped.
pub struct AddressKeeper(Supervisor);

impl AddressKeeper {
    /// Adopts the previous agent's keeper, if any. `dir` must not survive a reboot.
    ///
    /// # Errors
    ///
    /// Returns an error if `dir` cannot be used.
    pub async fn open(program: PathBuf, dir: PathBuf) -> io::Result<Self> {
        Ok(Self(Supervisor::adopt(PROFILE, program, dir).await?.0))
    }

    /// Holds the addresses that are assigned to `node_id`, releases the others and reports on all.
    ///
    /// # Errors
    ///
    /// Returns an error if the keeper fails even after a restart.
    pub async fn apply(
        &mut self,
        node_id: &str,
        mut assignments: Vec<AddressAssignment>,
    ) -> io::Result<Vec<AddressReport>> {
        if assignments.is_empty() {
            self.release_all().await;
            return Ok(Vec::new());
        }
        for other in assignments.iter_mut().filter(|assignment| assignment.node_id != node_id) {
            other.node_id.clear();
        }
        let request = IngressSettings { address_assignments: assignments, ..Default::default() };
        let request = request.encode_to_vec();
        match self.assign(&request).await {
            Ok(reports) => Ok(reports),
            Err(_) => {
                self.0.discard().await;
                self.assign(&request).await
            }
        }
    }

    /// Releases all addresses and ends the keeper.
    pub async fn release_all(&mut self) {
        if self.0.current().is_some() {
            // If this fails, the addresses expire.
            let _ = self.assign(&[]).await;
        }
        self.0.kill_all().await;
    }

    async fn assign(&mut self, request: &[u8]) -> io::Result<Vec<AddressReport>> {
        let response =
            timeout(RESPONSE_TIMEOUT, self.0.start()?.request(ASSIGN, request)).await??;
        self.0.drain_outdated().await;
        Ok(Inventory::decode(response.as_slice()).map_err(io::Error::other)?.floating_addresses)
    }
}
