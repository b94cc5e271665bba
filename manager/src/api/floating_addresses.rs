//! Changes the floating addresses, and waits until the nodes have tried them.

use std::net::IpAddr;
use std::time::Duration;

use shoal_core::rules::floating_address::{self, AddressError};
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
        // An address is removed only once its replacement works.
        let store = self.store().await?;
        for text in &request.remove {
            let ip = floating_address::parse(text).map_err(to_status)?;
            if !floating_address::contains(&store, &ip.to_string()) {
                return Err(to_status(AddressError::Unknown(ip)));
            }
        }
        let (mut first, mut last) = (request.clone(), FloatingAddressUpdate::default());
        if !added.is_empty() {
            last.remove = std::mem::take(&mut first.remove);
        }
        self.commit_addresses(&first).await?;

        let is_affected = |one: &FloatingAddress| {
            (request.webhook.is_some() && !one.suspended)
                || one.address.parse::<IpAddr>().is_ok_and(|ip| added.contains(&ip))
        };
        let inactive = |store: &Store| -> Vec<(bool, FloatingAddressStatus)> {
            let all = floating_address::all(store).iter().filter(|one| is_affected(one));
            let all = all.map(|one| (one.unverified, floating_address::status(store, one)));
            all.filter(|(_, status)| !status.active).collect()
        };
        let settled = self
            .shared
            .raft
            .store_until(|store| inactive(store).iter().all(|(_, one)| !one.error.is_empty()));
        let _ = tokio::time::timeout(ACTIVATION_TIMEOUT, settled).await;

        let (mut undo, mut errors) = (FloatingAddressUpdate::default(), Vec::new());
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
            return self.commit_addresses(&last).await;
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
