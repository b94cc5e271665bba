//! Installs the [`guard`] once the firewall rules cooperate with it.

use super::{Applied, Engine, Shared};
use crate::endpoint::guard;
use crate::error::NetworkError;
use crate::kernel::link;

impl Engine {
    /// Reconciles the guard's routing rule and its filters on the overlay interface. Call this only
    /// after this run has applied its firewall rules: those of an older release vouch for nothing.
    pub(super) async fn ensure_guard(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        let Shared { netlink, names, guard, .. } = &*self.shared;
        self.ensure_blackhole(applied).await?;
        let is_needed = applied.is_in_use;
        if applied.has_guard_rule != Some(is_needed) {
            applied.has_guard_rule = None;
            guard::set_rule(netlink, is_needed).await?;
            applied.has_guard_rule = Some(is_needed);
        }
        if let Ok(device) = link::index(&names.overlay())
            && applied.guarded_overlay != Some(device)
        {
            guard.add_to_overlay(netlink, device).await?;
            applied.guarded_overlay = Some(device);
        }
        if is_needed && !applied.are_veths_guarded.get() {
            self.guard_existing_veths().await?;
            applied.are_veths_guarded.set(true);
        }
        Ok(())
    }

    /// Guards the interfaces of containers that an older release has started.
    async fn guard_existing_veths(&self) -> Result<(), NetworkError> {
        let Shared { netlink, names, guard, switch, switch_state, .. } = &*self.shared;
        // A container may have exited, and a previous run may have left an unfinished veth.
        let report = |veth: &str, result: Result<(), NetworkError>| {
            if let Err(error) = result {
                tracing::warn!(%error, veth, "cannot protect the interface against a firewall flush");
            }
        };
        // The old filters do not vouch for the frames that they switch.
        let state = switch_state.lock().await;
        if let Ok(anchor) = link::index(&names.anchor()) {
            for (name, port) in &state.get().ports {
                report(name, switch.connect(anchor, port).await);
            }
        }
        for (device, name) in link::devices(netlink).await? {
            if names.is_veth(&name) {
                report(&name, guard.add_to_veth(netlink, device).await);
            }
        }
        Ok(())
    }
}
