//! Publishes and deletes the TXT records of the DNS-01 challenge (RFC 8555, section 8.4). No error
//! contains credentials, because viewers can read why an order failed.

mod cloudflare;
mod error;
mod lookup;
mod provider;
mod rfc2136;
mod transport;

use shoal_core::ingress::certificates::{Attempt, Failure};
use shoal_core::ingress::dns::{self, challenges};
use shoal_core::store::Store;
use shoal_proto::v1::{DnsAccount, DnsChallenge};

pub(crate) use self::error::ProviderError;
use self::provider::{Action, Provider};
use super::Issuer;
use super::error::IssueError;

/// The value of a record that never exists. It has the length of a real one.
const CHECK_VALUE: &str = "shoal-checks-its-credentials-00000000000000";

/// Validates an account's endpoint, resolvers and credentials without contacting the provider.
pub(crate) fn validate(account: &DnsAccount) -> Result<(), ProviderError> {
    Provider::new(account).map(drop)
}

/// Checks that the account may change a zone, by deleting a record that does not exist.
pub(crate) async fn check(
    store: &Store,
    account: &DnsAccount,
    zone: &str,
) -> Result<(), ProviderError> {
    store.check_not_paused()?;
    let name = Provider::new(account)?.record_name(zone).await?;
    Provider::new(writer(store, account, &name)?)?.apply(Action::Delete, &name, CHECK_VALUE).await
}

fn writer<'a>(
    store: &'a Store,
    own: &'a DnsAccount,
    name: &str,
) -> Result<&'a DnsAccount, ProviderError> {
    dns::writer(store, own, name).ok_or_else(|| ProviderError::Forbidden(name.to_owned()))
}

/// Deletes one value, and leaves the other values of the name in place.
pub(crate) async fn delete(challenge: &DnsChallenge) -> Result<(), Failure> {
    let failure = |error: ProviderError| Failure::temporary(error.to_string());
    let provider =
        Provider::new(&challenge.account.clone().unwrap_or_default()).map_err(failure)?;
    provider.apply(Action::Delete, &challenge.name, &challenge.value).await.map_err(failure)
}

impl Issuer {
    /// Creates the record of a challenge and waits until the CA can see it.
    pub(super) async fn publish_record(
        &self,
        attempt: &Attempt,
        provider: &str,
        value: String,
    ) -> Result<(), IssueError> {
        let account = dns::account(&self.raft.store(), provider).cloned();
        let account = account.ok_or(IssueError::ProviderChanged)?;
        // Corrected settings must not wait for the timeouts of the wrong ones.
        let is_changed = |store: &Store| dns::account(store, provider) != Some(&account);
        tokio::select! {
            result = self.publish_with(attempt, &account, value) => {
                result.map_err(|error| IssueError::Provider(provider.to_owned(), error))
            }
            _ = self.raft.store_until(is_changed) => Err(IssueError::ProviderChanged),
        }
    }

    async fn publish_with(
        &self,
        attempt: &Attempt,
        account: &DnsAccount,
        value: String,
    ) -> Result<(), ProviderError> {
        self.raft.store().check_not_paused()?;
        let name = Provider::new(account)?.record_name(&attempt.host).await?;
        let account = writer(&self.raft.store(), account, &name)?.clone();
        let provider = Provider::new(&account)?;
        let mut record = DnsChallenge { name, value, account: Some(account), ..Default::default() };
        let was_unanswered = challenges::is_unanswered(&self.raft.store(), attempt, &record);
        self.track(attempt, &record).await?;
        provider.apply(Action::Create, &record.name, &record.value).await?;
        record.confirmed = !was_unanswered;
        self.track(attempt, &record).await?;
        provider.await_propagation(&record.name, &record.value).await
    }

    async fn track(&self, attempt: &Attempt, record: &DnsChallenge) -> Result<(), ProviderError> {
        let tracked = self.commit(|store, context, changes| {
            challenges::track(store, attempt, record, context, changes)
        });
        if tracked.await.0 { Ok(()) } else { Err(ProviderError::Untracked) }
    }
}
