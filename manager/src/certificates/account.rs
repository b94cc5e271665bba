//! The cluster's ACME account, and the pace of its requests.

use std::time::Duration;

use instant_acme::{Account, AccountCredentials, Error, NewAccount, Problem};
use serde_json::Value;
use shoal_core::ingress;
use shoal_proto::v1::AcmeSettings;
use tokio::time::{Instant, sleep_until};

use super::Issuer;
use super::acme_http::account_builder;
use super::error::kind;

/// Minimum time between the starts of two orders or checks. Let's Encrypt gives an address a burst
/// of only ten nonces, and each order needs one.
const START_INTERVAL: Duration = Duration::from_millis(250);

fn contact(settings: &AcmeSettings) -> Option<String> {
    (!settings.email.is_empty()).then(|| format!("mailto:{}", settings.email))
}

impl Issuer {
    /// Returns the cluster's account, and registers it on first use.
    pub(super) async fn account(&self, settings: &AcmeSettings) -> Result<Account, Error> {
        let builder = account_builder(settings)?;
        let registration = self.registration.lock().await;
        let saved = ingress::state(&self.raft.store())
            .and_then(|state| serde_json::from_str::<AccountCredentials>(&state.acme_account).ok());
        if let Some(credentials) = saved {
            drop(registration);
            return builder.from_credentials(credentials).await;
        }

        let contact = contact(settings);
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        self.await_turn().await;
        let (account, credentials) = builder.create(&new, settings.directory.clone(), None).await?;

        let credentials = serde_json::to_string(&credentials)?;
        self.commit(|store, context, changes| {
            // The settings may have changed in the meantime.
            if ingress::acme_settings(store) == *settings {
                ingress::edit_state(store, context, changes, |state| {
                    state.acme_account.clone_from(&credentials);
                });
            }
        })
        .await;
        Ok(account)
    }

    /// Returns whether the CA has refused an order with `problem` because the account is unknown or
    /// deactivated. If so, clears the stored account, so that the next order registers a new one.
    pub(super) async fn forget_if_gone(
        &self,
        account: &Account,
        settings: &AcmeSettings,
        problem: &Problem,
    ) -> bool {
        let is_gone = match kind(problem) {
            "accountDoesNotExist" => true,
            // A CA may also refuse only this name. A deactivated account cannot even update itself
            // (RFC 8555, section 7.3.6).
            "unauthorized" => {
                let contact = contact(settings);
                let contact = contact.as_deref();
                let updated = account.update_contacts(contact.as_slice()).await;
                matches!(updated, Err(Error::Api(problem)) if kind(&problem) == "unauthorized")
            }
            _ => false,
        };
        if !is_gone {
            return false;
        }

        self.commit(|store, context, changes| {
            // Another order may already have registered the next account.
            let saved = ingress::state(store)
                .and_then(|state| serde_json::from_str::<Value>(&state.acme_account).ok());
            if saved.is_some_and(|saved| saved["id"] == account.id()) {
                ingress::edit_state(store, context, changes, |state| state.acme_account.clear());
            }
        })
        .await;
        true
    }

    /// Waits until the next series of requests may start.
    pub(super) async fn await_turn(&self) {
        let start = {
            let mut next_start = self.next_start.lock().await;
            let start = Instant::now().max(*next_start);
            *next_start = start + START_INTERVAL;
            start
        };
        sleep_until(start).await;
    }
}
