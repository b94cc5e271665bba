//! Connects container interfaces to the switch, and follows the floating addresses of routers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rtnetlink::Handle;
use serde::{Deserialize, Serialize};
use shoal_spawn::timer::next_tick;
use tokio::time::{sleep, timeout_at};

use super::{Engine, Shared};
use crate::endpoint::veth::{self, Interface};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::kernel::namespace::{self, AddressEvents};
use crate::kernel::sysctl::Settings;
use crate::model::switch_port::{self, Port, Ports, VipIndex};

/// Bounds on the pause between two updates. An address change ends the pause early.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
const MAX_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration that is installed in the kernel.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SwitchState {
    /// Index of the anchor interface that the filters refer to.
    anchor: u32,
    pub(super) ports: Ports,
}

/// Keeps the switch up to date. Never returns.
pub(super) async fn run(engine: Engine, events: AddressEvents) {
    // The connection has its own thread, so it is opened only for the first router.
    let mut strict = None;
    let mut vips = VipIndex::default();
    loop {
        engine.until_in_use().await;
        let has_event = timeout_at(next_tick(MAX_UPDATE_INTERVAL), events.changed()).await.is_ok();
        if let Err(error) = engine.update_switch(&mut strict, &mut vips).await {
            tracing::warn!(%error, "cannot update floating addresses");
        }
        if has_event {
            sleep(MIN_UPDATE_INTERVAL).await;
        }
    }
}

impl Engine {
    /// Connects a new veth pair to the switch.
    pub(super) async fn connect_port(&self, interface: &Interface) -> Result<(), NetworkError> {
        let port = Port {
            device: link::index(&interface.outer)?,
            network: interface.network.clone(),
            address: interface.address,
            mac: interface.mac,
            is_displaced: false,
            has_gateway_source: true,
            is_router: interface.is_router,
            claimed: BTreeSet::new(),
            floating: BTreeSet::new(),
            vips: BTreeSet::new(),
        };

        let mut saved = self.shared.switch_state.lock().await;
        let mut state = saved.get().clone();
        let anchor = self.sync_anchor(&mut state).await?;
        self.displace_ports(&mut state, port.address).await?;
        state.ports.insert(interface.outer.clone(), port.clone());
        saved.set(state);
        self.shared.switch.connect(anchor, &port).await
    }

    /// Subjects the previous owners of an address to the reverse path check, which they will fail.
    async fn displace_ports(
        &self,
        state: &mut SwitchState,
        address: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        for (name, port) in state.ports.iter_mut().filter(|(_, port)| port.address == address) {
            port.is_displaced = true;
            // The interface disappears as soon as its container exits.
            let exists = || link::index(name).is_ok_and(|device| device == port.device);
            if exists() {
                let connected = self.shared.switch.connect(state.anchor, port).await;
                let result = connected.and_then(|()| Settings::of_veth(name, false).apply());
                if result.is_err() && exists() {
                    return result;
                }
            }
        }
        Ok(())
    }

    /// Disconnects a veth pair from the switch, if it is connected.
    pub(super) async fn disconnect_port(&self, veth: &str) {
        let mut saved = self.shared.switch_state.lock().await;
        let mut state = saved.get().clone();
        let Some(port) = state.ports.remove(veth) else { return };
        if let Err(error) = self.shared.switch.disconnect(state.anchor, &port).await {
            tracing::warn!(%error, veth, "cannot disconnect the interface from the switch");
        }
        saved.set(state);
    }

    /// Returns the index of the anchor. Installs all filters if the anchor has been recreated.
    async fn sync_anchor(&self, state: &mut SwitchState) -> Result<u32, NetworkError> {
        let Shared { switch, names, .. } = &*self.shared;
        let anchor = link::index(&names.anchor())?;
        if state.anchor != anchor {
            switch.prepare(anchor).await?;
            state.ports.retain(|name, _| link::index(name).is_ok());
            for port in state.ports.values() {
                switch.connect(anchor, port).await?;
            }
            state.anchor = anchor;
        }
        Ok(anchor)
    }

    /// Reads the addresses that the routers have configured, and updates the ports accordingly.
    /// `strict` caches the netlink connection that reads them.
    async fn update_switch(
        &self,
        strict: &mut Option<Handle>,
        vips: &mut VipIndex,
    ) -> Result<(), NetworkError> {
        let Some(desired) = self.shared.applied.lock().await.desired.clone() else { return Ok(()) };
        let mut saved = self.shared.switch_state.lock().await;
        let SwitchState { anchor, ports } = saved.get();
        let has_routers = ports.values().any(|port| port.is_router);
        if ports.is_empty() {
            return Ok(());
        }
        // Without routers, only a recreated anchor requires an update.
        if !has_routers && *anchor == link::index(&self.shared.names.anchor())? {
            return Ok(());
        }

        let strict = match strict {
            Some(strict) => &*strict,
            None => &*strict.insert(link::connect_strict()?),
        };
        let mut state = saved.get().clone();
        let anchor = self.sync_anchor(&mut state).await?;

        let mut configured = BTreeMap::new();
        for (name, port) in &state.ports {
            if port.is_router
                && let Some(addresses) = namespace::addresses(strict, name).await
            {
                configured.insert(name.clone(), addresses);
            }
        }

        let mut result = Ok(());
        for (name, port) in switch_port::assign_addresses(&state.ports, &configured, &desired, vips)
        {
            let Some(installed) = state.ports.get_mut(&name) else { continue };
            result = result.and(self.update_port(anchor, installed, port).await);
        }
        saved.set(state);
        result
    }

    /// Changes the filters and host routes of a port from `installed` to `port`.
    async fn update_port(
        &self,
        anchor: u32,
        installed: &mut Port,
        port: Port,
    ) -> Result<(), NetworkError> {
        let Shared { switch, netlink, .. } = &*self.shared;
        let is_routed =
            |address: &&IpAddr| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if *installed != port {
            switch.connect(anchor, &port).await?;
        }
        for address in &installed.floating - &port.floating {
            veth::remove_host_route(netlink, port.device, address).await?;
        }
        // This also restores routes that were removed externally.
        let routed: Vec<IpAddr> = port.floating.iter().filter(is_routed).copied().collect();
        for address in routed {
            veth::add_host_route(netlink, port.device, address, port.host_source(address)).await?;
        }
        *installed = port;
        Ok(())
    }
}
