//! Which of the node's containers have which addresses, for those who may still mean an earlier holder: the kernel's flows,
//! and nodes that hear nothing from the managers. Kept in a file, as both outlive an engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::desired::{Desired, Network};

/// Addresses, each with its container's id.
type Held = BTreeSet<(IpAddr, String)>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Kept {
    held: Held,
    /// What was held when each silent node became so.
    heard: BTreeMap<Ipv4Addr, Held>,
}

pub(super) struct Holders {
    file: PathBuf,
    kept: Kept,
    /// What an engine before this one had, and this one has not been told of.
    left: Held,
}

impl Holders {
    pub(super) fn open(file: PathBuf) -> Self {
        let kept: Kept =
            serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
        Self { file, left: kept.held.clone(), kept }
    }

    /// Notes who has what now. Returns the addresses that have another holder than under the engine before this one.
    pub(super) fn follow(&mut self, desired: &Desired) -> BTreeSet<IpAddr> {
        let now = held(desired, |_| true);
        let is_held = |address: &IpAddr| now.iter().any(|(one, _)| one == address);
        let taken_over = self.left.difference(&now).map(|(address, _)| *address);
        let taken_over = taken_over.filter(is_held).collect();
        self.left.retain(|(address, _)| !is_held(address));

        let mut heard = self.kept.heard.clone();
        // An engine that starts anew is told of its own containers first.
        if let Some(overlay) = &desired.overlay {
            let silent = overlay.peers.iter().filter(|(_, peer)| peer.is_silent);
            let mut known = |node| heard.remove(&node).unwrap_or_else(|| self.kept.held.clone());
            heard = silent.map(|(node, _)| (*node, known(*node))).collect();
        }
        let kept = Kept { held: &now | &self.left, heard };
        if kept != self.kept {
            let text = serde_json::to_vec(&kept).expect("texts and addresses are JSON");
            let new = self.file.with_extension("new");
            if let Err(error) = fs::write(&new, text).and_then(|()| fs::rename(&new, &self.file)) {
                tracing::warn!(%error, "an agent that starts anew won't know who had which address");
            }
            self.kept = kept;
        }
        taken_over
    }

    /// Silent nodes, each with an address here that has got its holder since. Their rules and their proxy may lead there for the one before.
    pub(super) fn unheard(&self, desired: &Desired) -> BTreeSet<(Ipv4Addr, IpAddr)> {
        let now = held(desired, |network| network.id != Network::OWN);
        let mut unheard = BTreeSet::new();
        for (node, known) in &self.kept.heard {
            unheard.extend(now.difference(known).map(|(address, _)| (*node, *address)));
        }
        unheard
    }
}

fn held(desired: &Desired, counts: impl Fn(&Network) -> bool) -> Held {
    let networks = desired.networks.iter().filter(|network| counts(network));
    let networks: BTreeMap<&str, &Network> = networks.map(|one| (one.id.as_str(), one)).collect();
    let mut held = Held::new();
    for container in &desired.containers {
        for place in &container.attachments {
            let addresses = networks.get(place.network.as_str()).map(|one| one.both(place.address));
            held.extend(addresses.into_iter().flatten().map(|one| (one, container.id.clone())));
        }
    }
    held
}
