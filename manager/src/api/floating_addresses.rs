//! Changes the floating addresses, and waits until the nodes have tried them.

use std::net::IpAddr;
use std::time::Duration;

use shoal_core::ingress::floating_address::{self, AddressError};
use shoal_core::store::Store;
use shoal_proto::v1::{
    AddressWebhook, FloatingAddress, FloatingAddressStatus, FloatingAddressUpdate,
};
use tonic::Status;

use super::Api;
use crate::alerts::webhook::parse_url;

/// Time for a node to take an address and for the webhook to respond.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_TOKEN_LEN: usize = 4096;

impl Api {
    /// Applies `request`. A new address that no node can take is removed again.
    pub(super) async fn update_addresses(
        &self,
        request: &FloatingAddressUpdate,
    ) -> Result<(), Status> {
        request.webhook.iter().try_for_each(check_webhook)?;
        let added = request.add.iter().map(|text| floating_address::parse(text));
        let added = added.collect::<Result<Vec<IpAddr>, _>>().map_err(to_status)?;

        // A node may still list an address that it has just given up.
        self.await_report(|store| {
            added.iter().all(|ip| floating_address::owner(store, *ip).is_none())
        })
        .await;
        check_configured(&self.store().await?, &request.remove)?;

        // An address is removed only once its replacement works.
        let mut initial_update = request.clone();
        let mut deferred_removals = FloatingAddressUpdate::default();
        if !added.is_empty() {
            deferred_removals.remove = std::mem::take(&mut initial_update.remove);
        }
        self.commit_addresses(&initial_update).await?;

        let inactive = |store: &Store| inactive_addresses(store, request, &added);
        let settled = self.shared.raft.store_until(|store| {
            inactive(store).iter().all(|(_, status)| !status.error.is_empty())
        });
        let _ = tokio::time::timeout(ACTIVATION_TIMEOUT, settled).await;

        let mut undo = FloatingAddressUpdate::default();
        let mut errors = Vec::new();
        for (is_new, FloatingAddressStatus { address, error, .. }) in
            inactive(&self.shared.raft.store())
        {
            let error = if error.is_empty() { "timed out; see \"ctl status\"" } else { &error };
            if is_new {
                errors.push(format!("cannot add {address}: {error}"));
                undo.remove.push(address);
            } else {
                errors.push(format!("{address} is configured, but not active: {error}"));
            }
        }

        if errors.is_empty() {
            return self.commit_addresses(&deferred_removals).await;
        }
        self.commit_addresses(&undo).await?;
        Err(Status::failed_precondition(errors.join("; ")))
    }

    async fn commit_addresses(&self, request: &FloatingAddressUpdate) -> Result<(), Status> {
        let committed = self.change(|store, context, changes| {
            floating_address::update(store, request, context, changes).map_err(to_status)
        });
        committed.await.map(drop)
    }
}

/// Fails unless each of `addresses` is a floating address of the cluster.
fn check_configured(store: &Store, addresses: &[String]) -> Result<(), Status> {
    for text in addresses {
        let ip = floating_address::parse(text).map_err(to_status)?;
        if !floating_address::contains(store, &ip.to_string()) {
            return Err(to_status(AddressError::Unknown(ip)));
        }
    }
    Ok(())
}

/// Returns the inactive addresses that `request` affects, each with whether it is new.
fn inactive_addresses(
    store: &Store,
    request: &FloatingAddressUpdate,
    added: &[IpAddr],
) -> Vec<(bool, FloatingAddressStatus)> {
    let is_affected = |floating: &FloatingAddress| {
        let has_new_webhook = request.webhook.is_some() && !floating.suspended;
        let is_added = floating.address.parse::<IpAddr>().is_ok_and(|ip| added.contains(&ip));
        has_new_webhook || is_added
    };
    floating_address::all(store)
        .iter()
        .filter(|floating| is_affected(floating))
        .map(|floating| (floating.unverified, floating_address::status(store, floating)))
        .filter(|(_, status)| !status.active)
        .collect()
}

fn check_webhook(AddressWebhook { url, token }: &AddressWebhook) -> Result<(), Status> {
    if url.is_empty() {
        return Ok(());
    }
    if !parse_url(url).is_ok_and(|url| url.username().is_empty() && url.password().is_none()) {
        return Err(Status::invalid_argument(
            "invalid webhook URL: expected http://HOST/PATH or https://HOST/PATH",
        ));
    }
    if !(1..=MAX_TOKEN_LEN).contains(&token.len())
        || !token.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(Status::invalid_argument(format!(
            "invalid webhook token: expected 1 to {MAX_TOKEN_LEN} ASCII characters without spaces"
        )));
    }
    Ok(())
}

fn to_status(error: AddressError) -> Status {
    match error {
        AddressError::Invalid(_) | AddressError::TooMany => {
            Status::invalid_argument(error.to_string())
        }
        AddressError::Unknown(_) => Status::not_found(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}
