//! What somebody else has changed or taken away of the engine's is made anew: firewalls are restarted and flush all
//! rules, and network managers forget what they have not made themselves.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::Instant;

use super::{Applied, Engine, Shared};
use crate::endpoint::{interface_state, veth};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::desired::{Desired, Network};

/// Looking at routes takes no more of the time than one part in as many: a host may have very many of them.
const REST: u32 = 100;
/// It is looked again after this at the latest: on a busy host a look takes long, whatever it finds.
const LONGEST_REST: Duration = Duration::from_secs(20);

impl Engine {
    /// Looks once.
    pub(crate) async fn guard(&self) {
        self.try_ports(|next| next <= Instant::now()).await;
        let mut applied = self.shared.applied.lock().await;
        let begin = Instant::now();
        if applied.next_look.is_none_or(|next| next <= begin) {
            self.keep_ways(&mut applied).await;
            let rest = (begin.elapsed() * REST).min(LONGEST_REST);
            applied.next_look = Some(Instant::now() + rest);
        }
        if let Err(error) = self.keep_rules(&mut applied).await {
            tracing::error!(%error, "the rules were changed and stay so");
        }
        let families = applied.families.clone();
        if let Some(coexist) = self.shared.coexist.as_ref().filter(|_| !families.is_empty()) {
            // Changes don't wait while it looks; only the end of the last network does, so that what that
            // takes away stays away.
            let mut coexist = coexist.lock().await;
            drop(applied);
            coexist.look(&families).await;
        }
    }

    /// Fails while the rules are known to be gone: a container would reach everything.
    pub(super) async fn require_rules(&self) -> Result<(), NetworkError> {
        match self.shared.are_rules_lost.load(Ordering::Relaxed) {
            true => self.keep_rules(&mut *self.shared.applied.lock().await).await,
            false => Ok(()),
        }
    }

    async fn keep_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        let restored = applied.firewall.restore().await;
        self.shared.are_rules_lost.store(restored.is_err(), Ordering::Relaxed);
        if restored? {
            tracing::warn!("somebody had changed the rules; they are made anew");
            self.shared.flows.look_at_all();
        }
        Ok(())
    }

    /// Ports that somebody else had are tried again, if their next try is one of now.
    pub(super) async fn try_ports(&self, is_now: impl FnOnce(Instant) -> bool) {
        let applied = self.shared.applied.lock().await;
        if applied.next_try.is_some_and(is_now)
            && let Some(desired) = applied.desired.clone()
            && let Err(error) = self.bring_about(applied, desired).await
        {
            tracing::error!(%error, "ports that were taken can't be tried again");
        }
    }

    async fn keep_ways(&self, applied: &mut Applied) {
        let Shared { netlink, names, .. } = &*self.shared;
        let was_told = applied.overlay.is_incomplete();
        match applied.overlay.restore(netlink, &names.overlay()).await {
            Ok(false) => {}
            Ok(true) if was_told => {
                tracing::info!("containers on other nodes can be reached again");
            }
            Ok(true) => {
                tracing::warn!("somebody had taken away ways to other nodes; they are made anew");
            }
            Err(_) if was_told => {}
            Err(error) => tracing::error!(%error, "the ways to other nodes are gone"),
        }
        let Some(desired) = applied.desired.clone().filter(|one| !one.networks.is_empty()) else {
            return;
        };
        match self.keep_containers(&desired).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!("somebody had taken away ways to containers; they are made anew")
            }
            Err(error) => tracing::error!(%error, "ways to containers are gone"),
        }
    }

    /// Whether there was something to do.
    async fn keep_containers(&self, desired: &Desired) -> Result<bool, NetworkError> {
        let mut lacked = self.ensure_gateways(&desired.networks).await?;
        let Shared { netlink, names, .. } = &*self.shared;
        let there: BTreeSet<(IpNet, u32)> = link::routes(netlink).await?.into_iter().collect();
        let anchor = link::index(&names.anchor())?;
        let gateways = desired.networks.iter().flat_map(Network::gateways);
        for gateway in gateways.filter(|one| !there.contains(&(one.trunc(), anchor))) {
            link::add_subnet(netlink, anchor, gateway).await?;
            lacked = true;
        }
        let mut ways = Vec::new();
        for container in &desired.containers {
            // One that is not attached yet, or not any more, has none.
            let Ok(record) = fs::read_to_string(self.record(&container.id)) else { continue };
            let interfaces = interface_state::parse(&record);
            for place in &container.attachments {
                let device = interfaces.iter().find(|one| one.network == place.network);
                let Some(device) = device.and_then(|one| link::index(&one.outer).ok()) else {
                    continue;
                };
                let network = desired.networks.iter().find(|one| one.id == place.network);
                let own = network.into_iter().flat_map(|network| network.both(place.address));
                ways.extend(own.map(|address| (address, device)));
            }
        }
        for (address, device) in missing(&ways, &there) {
            veth::lead_to(netlink, device, address).await?;
            lacked = true;
        }
        Ok(lacked)
    }
}

/// Ways to containers that are not there. While the kernel takes the devices of one apart that has gone, another may
/// have its address already: the way there is to stay, and not to lead back.
fn missing(ways: &[(IpAddr, u32)], there: &BTreeSet<(IpNet, u32)>) -> Vec<(IpAddr, u32)> {
    let is_there =
        |(address, device): &&(IpAddr, u32)| there.contains(&(IpNet::from(*address), *device));
    let led: BTreeSet<IpAddr> = ways.iter().filter(is_there).map(|(address, _)| *address).collect();
    ways.iter().filter(|(address, _)| !led.contains(address)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_somebody_has_taken_over_stays_with_it() {
        let [one, other] = [[10, 0, 0, 2], [10, 0, 0, 3]].map(IpAddr::from);
        let (gone, next, last) = (7, 8, 9);
        let ways = [(one, gone), (one, next), (other, last)];
        let there = BTreeSet::from([(IpNet::from(one), next)]);
        assert_eq!(missing(&ways, &there), [(other, last)]);
    }
}
