//! The cluster's network encryption: changes of the setting, their progress, and key distribution.
//!
//! Encryption goes from off through verifying to on. Nodes keep sending plaintext while they verify
//! their handshakes, so a failed attempt does not affect traffic. All progress is in the store, and
//! a new leader continues from there.
//!
//! A new cluster starts with encryption on, and needs WireGuard from its first join. An upgraded cluster
//! whose admins never chose a mode repeats the verification until it passes.

use shoal_proto::net::WIREGUARD_PORT;
use shoal_proto::net::encryption::MAX_UNVERIFIED_PEERS;
use shoal_proto::v1::{
    ClusterEncryption, EncryptionBlocker, EncryptionMode, HostFeature, NodeEncryption, NodeState,
    PeerEncryption, TaskSpec, WireguardKind,
};

use super::{host_features, version};
use crate::store::text::{MAX_NAME_LEN, MAX_TEXT_LEN, truncate};
use crate::store::{Node, Store};

/// Maximum number of nodes that [`blockers`] returns.
const MAX_BLOCKERS: usize = 16;
/// Length of a public key in bytes.
const KEY_LEN: usize = 32;

/// A request that the cluster's state does not allow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// The request needs encryption.
    #[error("network encryption is off; turn it on with \"ctl cluster update --encryption on\"")]
    Off,
    /// The named network requires encryption.
    #[error(
        "cannot turn encryption off: network {0} has the \"encrypted\" option; remove the option \
         or the network first"
    )]
    Required(String),
    /// The named volume is replicated, and DRBD has no encryption of its own.
    #[error(
        "cannot turn encryption off: volume {0} is mirrored over the encrypted network; deploy it \
         without x-shoal-mirror, or remove it"
    )]
    Mirrored(String),
    /// The host that wants to join has no WireGuard.
    #[error(
        "the cluster encrypts the traffic between nodes, but this host has no WireGuard; install \
         the kernel module or the package wireguard-go, or run \"ctl cluster update --encryption \
         off\" on a manager"
    )]
    JoinerLacksWireguard,
    /// The named node, which has been the only one, has no WireGuard.
    #[error(
        "the cluster encrypts the traffic between nodes, but its node {0} has no WireGuard; install \
         the kernel module or the package wireguard-go there and run \"ctl node check\", or run \
         \"ctl cluster update --encryption off\""
    )]
    FounderLacksWireguard(String),
}

fn stored(store: &Store) -> Option<&ClusterEncryption> {
    store.cluster()?.state.encryption.as_ref()
}

/// Returns the cluster's setting.
#[must_use]
pub fn setting(store: &Store) -> ClusterEncryption {
    stored(store).cloned().unwrap_or_default()
}

/// Returns whether nodes must encrypt.
#[must_use]
pub fn is_on(store: &Store) -> bool {
    stored(store).is_some_and(|setting| setting.mode() == EncryptionMode::On)
}

/// Returns whether nodes need WireGuard. A single node has no traffic to encrypt.
pub(crate) fn is_in_use(store: &Store) -> bool {
    is_on(store) && store.nodes().nth(1).is_some()
}

/// Checks that a host can exchange traffic with the cluster once it has joined.
///
/// # Errors
///
/// Fails if encryption is on, and the host or the cluster's only node has no WireGuard.
pub fn check_join(store: &Store, lacks_wireguard: bool) -> Result<(), EncryptionError> {
    if !is_on(store) {
        return Ok(());
    }
    let founder = store.nodes().next().filter(|_| !is_in_use(store));
    if let Some(node) = founder.filter(|node| host_features::lacks(node, HostFeature::Wireguard)) {
        return Err(EncryptionError::FounderLacksWireguard(node.spec.name.clone()));
    }
    if lacks_wireguard { Err(EncryptionError::JoinerLacksWireguard) } else { Ok(()) }
}

/// Returns whether encryption is off although no admin has chosen that.
#[must_use]
pub fn is_overdue(store: &Store) -> bool {
    stored(store).is_some_and(|setting| setting.automatic && setting.mode() != EncryptionMode::On)
}

/// Returns the next state of an [overdue](is_overdue) cluster: a verification, or the reason why it
/// must wait. Returns `None` during an upgrade, a recovery or a verification.
#[must_use]
pub fn attempt(store: &Store) -> Option<ClusterEncryption> {
    let old = stored(store).filter(|old| old.automatic && old.mode() == EncryptionMode::Off)?;
    let is_upgraded =
        store.nodes().all(|node| version::supports(node, shoal_proto::PROTOCOL_VERSION));
    if !is_upgraded || store.is_paused() {
        return None;
    }

    // A node that missed the verification could be cut off when it returns.
    let absent = store.nodes().filter(|node| node.status.state() != NodeState::Ready);
    let absent = absent.take(MAX_BLOCKERS).map(|node| EncryptionBlocker {
        node: node.spec.name.clone(),
        reason: "is not ready; start it or remove it".to_owned(),
    });
    let failures: Vec<_> = absent.collect();
    if !failures.is_empty() {
        return Some(ClusterEncryption { failures, ..old.clone() });
    }

    // The earlier failures stay, so that their alert lasts through the verification.
    let mode = EncryptionMode::Verifying.into();
    Some(ClusterEncryption { mode, key_generation: old.key_generation + 1, ..old.clone() })
}

/// Creates a setting without failures.
#[must_use]
pub fn new_setting(mode: EncryptionMode, key_generation: u64) -> ClusterEncryption {
    ClusterEncryption { mode: mode.into(), key_generation, ..ClusterEncryption::default() }
}

/// Returns the setting after a request to turn encryption on or off.
///
/// # Errors
///
/// Refuses to turn encryption off while a network or a mirrored volume requires it.
pub fn switch(store: &Store, on: bool) -> Result<ClusterEncryption, EncryptionError> {
    let old = setting(store);
    if !on && let Some(volume) = store.mirrored_volumes().find(|volume| volume.standby().is_some())
    {
        return Err(EncryptionError::Mirrored(volume.name.clone()));
    }

    match (on, old.mode()) {
        // New keys invalidate the reports from earlier attempts.
        (true, EncryptionMode::Off) => {
            let verifying = new_setting(EncryptionMode::Verifying, old.key_generation + 1);
            Ok(ClusterEncryption { automatic: old.automatic, ..verifying })
        }
        (true, _) => Ok(old),
        (false, _) => match store.networks().find(|network| network.spec.encrypted) {
            Some(network) => Err(EncryptionError::Required(network.spec.name.clone())),
            None => Ok(new_setting(EncryptionMode::Off, old.key_generation)),
        },
    }
}

/// Returns the setting that makes all nodes replace their keys.
///
/// # Errors
///
/// Fails unless encryption is on.
pub fn rotate(store: &Store) -> Result<ClusterEncryption, EncryptionError> {
    let next = new_setting(EncryptionMode::On, setting(store).key_generation + 1);
    is_on(store).then_some(next).ok_or(EncryptionError::Off)
}

/// Returns the outcome of the running verification, or `None` if there is none yet.
#[must_use]
pub fn conclude(store: &Store, has_timed_out: bool) -> Option<ClusterEncryption> {
    let old = stored(store).filter(|old| old.mode() == EncryptionMode::Verifying)?;
    let errors = collect(store, |node| {
        current_report(old, node)
            .map(|report| report.error.clone())
            .filter(|error| !error.is_empty())
    });
    let is_final = has_timed_out || !errors.is_empty();
    let failures = if errors.is_empty() { blockers(store) } else { errors };

    if failures.is_empty() {
        // Without a ready node, nothing has been verified.
        let is_verified = store.nodes().any(|node| node.status.state() == NodeState::Ready);
        return is_verified.then(|| new_setting(EncryptionMode::On, old.key_generation));
    }
    let off = new_setting(EncryptionMode::Off, old.key_generation);
    is_final.then_some(ClusterEncryption { failures, automatic: old.automatic, ..off })
}

/// Returns some of the ready nodes that have not completed the last change.
#[must_use]
pub fn blockers(store: &Store) -> Vec<EncryptionBlocker> {
    let setting = setting(store);
    collect(store, |node| match current_report(&setting, node) {
        None if setting.mode() == EncryptionMode::Off && node.status.encryption.is_none() => None,
        Some(report) if report.verified || !report.error.is_empty() => None,
        Some(report) if !report.unverified_peers.is_empty() => Some(format!(
            "no handshake with {}; open UDP port {WIREGUARD_PORT} between the nodes",
            report.unverified_peers.join(", ")
        )),
        _ => Some("has not applied the change; check the agent's log".to_owned()),
    })
}

fn collect(store: &Store, reason: impl Fn(&Node) -> Option<String>) -> Vec<EncryptionBlocker> {
    let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
    let blockers = ready.filter_map(|node| {
        Some(EncryptionBlocker { reason: reason(node)?, node: node.spec.name.clone() })
    });
    blockers.take(MAX_BLOCKERS).collect()
}

/// Returns the node's report if it refers to `setting`.
fn current_report<'a>(setting: &ClusterEncryption, node: &'a Node) -> Option<&'a NodeEncryption> {
    let report = node.status.encryption.as_ref();
    report.filter(|report| {
        (report.mode, report.key_generation) == (setting.mode, setting.key_generation)
    })
}

/// Validates a node's report and returns the value to store.
pub(crate) fn sanitize(store: &Store, node: &Node, new: &NodeEncryption) -> Option<NodeEncryption> {
    if new.mode() == EncryptionMode::Off {
        return None;
    }
    let has_key = |node: &Node| {
        node.status.encryption.as_ref().is_some_and(|old| old.public_key == new.public_key)
    };
    // WireGuard identifies peers by key, so a copied key would disconnect its owner.
    let is_valid = new.public_key.len() == KEY_LEN
        && (has_key(node) || !store.nodes().any(|other| has_key(other)));
    let error = match new.error.as_str() {
        "" if !is_valid => "invalid or duplicate key; run \"ctl cluster rotate-network-keys\"",
        error => error,
    };

    let peers = new.unverified_peers.iter().take(MAX_UNVERIFIED_PEERS);
    Some(NodeEncryption {
        public_key: if is_valid { new.public_key.clone() } else { Vec::new() },
        unverified_peers: peers.map(|peer| truncate(peer, MAX_NAME_LEN)).collect(),
        error: truncate(error, MAX_TEXT_LEN),
        ..*new
    })
}

/// Returns what other nodes need to encrypt traffic to `node`.
pub(crate) fn peer(store: &Store, node: &Node) -> Option<PeerEncryption> {
    let setting = stored(store).filter(|setting| setting.mode() != EncryptionMode::Off)?;
    let report = node.status.encryption.as_ref().filter(|report| report.error.is_empty());
    Some(PeerEncryption {
        mode: setting.mode,
        key_generation: setting.key_generation,
        public_key: report.map(|report| report.public_key.clone()).unwrap_or_default(),
        key_outdated: report.is_some_and(|report| report.key_generation != setting.key_generation),
        address_since: node.status.address_changed_at.or(Some(node.meta.created_at)),
    })
}

/// Returns whether tasks with this spec can only run on nodes that can encrypt.
pub(crate) fn is_needed_by(store: &Store, spec: &TaskSpec) -> bool {
    let attached = spec.networks.iter();
    let mut networks =
        attached.filter_map(|attachment| store.network(attachment.network_id.parse().ok()?));
    is_in_use(store) && networks.any(|network| network.spec.lan.is_none())
}

/// Returns whether the node can encrypt. Before its first report, its description decides.
pub(crate) fn is_available_on(node: &Node) -> bool {
    match &node.status.encryption {
        Some(report) => report.error.is_empty(),
        None => node.description.wireguard() != WireguardKind::None,
    }
}

#[cfg(test)]
mod tests;
