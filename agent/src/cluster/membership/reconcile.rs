//! Reconciles the node's certificate and role: renews before expiry, follows root CA rotation, and
//! handles promotion and demotion.

use std::time::{Duration, SystemTime};

use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_manager::keys;
use shoal_proto::v1::{NodeMembership, NodeRole};
use tokio::sync::watch;
use tokio::time::Instant;

use super::NodeDir;
use super::join::{self, IssuedCertificate, RemovedError};
use crate::cluster::managers::Managers;
use crate::cluster::role::RoleHandle;
use crate::host::random_bits;

/// Minimum interval between renewals due to certificate age.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// Interval for rechecking expiry, because the system clock can change.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between urgent renewals, such as for a role change.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a worker whose certificate is not valid asks whether it was readmitted.
const READMISSION_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum random delay after a root CA change, which all nodes learn of at once.
const MAX_ROTATION_JITTER: Duration = Duration::from_secs(2);

/// The certificate and role reconciler.
pub(crate) struct MembershipReconciler<'a> {
    pub(crate) dir: NodeDir,
    pub(crate) credentials: Credentials,
    pub(crate) managers: &'a Managers,
    pub(crate) role: &'a RoleHandle,
}

/// The reason for renewing the certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RenewalReason {
    Age,
    Roots,
    Role,
    /// The manager at this address claims that this node is no longer a manager. The claim counts
    /// only if it can issue a certificate from the cluster's root CA.
    Dismissal(String),
}

impl MembershipReconciler<'_> {
    /// Runs the renewal loop. Never returns.
    pub(crate) async fn run(mut self) {
        let mut membership = self.managers.membership();
        let mut not_before = Instant::now();
        let mut logged_at: Option<Instant> = None;
        loop {
            let reason = self.until_due(&mut membership, not_before).await;
            let began = Instant::now();
            if reason == RenewalReason::Roots {
                tokio::time::sleep(MAX_ROTATION_JITTER.mul_f64(jitter())).await;
            }
            match self.renew(&reason).await {
                Err(error) if error.is::<RemovedError>() => {
                    self.handle_removal(&error).await;
                    tokio::time::sleep_until(began + RENEWAL_INTERVAL).await;
                }
                // A node that is locked out retries often, possibly for days.
                Err(_)
                    if self.needs_readmission()
                        && logged_at.is_some_and(|at| at.elapsed() < RENEWAL_INTERVAL) => {}
                Err(error) => {
                    logged_at = Some(began);
                    let error = format!("{error:#}");
                    tracing::warn!(
                        error,
                        ?reason,
                        fix = "restore contact with a manager before the certificate expires",
                        "cannot renew the node certificate; will retry"
                    );
                }
                Ok(()) => {}
            }
            // Wait even after a success, because a wrong clock can make the new certificate due
            // immediately.
            match reason {
                // The local manager can issue a certificate as soon as it has loaded its store.
                RenewalReason::Age if self.role.raft_id().is_some() && !self.is_valid() => {
                    not_before = began + URGENT_RETRY_INTERVAL;
                }
                RenewalReason::Age if self.needs_readmission() => {
                    not_before = began + READMISSION_INTERVAL;
                }
                RenewalReason::Age => not_before = began + RENEWAL_INTERVAL,
                RenewalReason::Roots | RenewalReason::Role | RenewalReason::Dismissal(_) => {
                    tokio::time::sleep_until(began + URGENT_RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Waits until renewal is needed. Renewal by age waits until `not_before`, while other reasons
    /// apply immediately.
    async fn until_due(
        &self,
        membership: &mut watch::Receiver<Option<NodeMembership>>,
        not_before: Instant,
    ) -> RenewalReason {
        let certificate = self.credentials.current();
        let offset = (jitter() * f64::from(u32::MAX)) as u32;
        loop {
            let now = Instant::now();
            let due = not_before.max(now + certificate.renew_in(offset, SystemTime::now()));
            let reported = membership.borrow_and_update().clone();
            if let Some(reason) =
                reported.and_then(|reported| self.reported_change(&certificate, &reported))
            {
                return reason;
            }
            if due <= now {
                return RenewalReason::Age;
            }
            tokio::select! {
                () = tokio::time::sleep_until(due.min(now + EXPIRY_CHECK_INTERVAL)) => {}
                address = self.role.dismissed() => return RenewalReason::Dismissal(address),
                // The sender lives as long as `self.managers`.
                _ = membership.changed() => {}
            }
        }
    }

    /// Returns whether this node's certificate is currently valid.
    fn is_valid(&self) -> bool {
        self.credentials.current().is_valid(SystemTime::now())
    }

    fn needs_readmission(&self) -> bool {
        self.credentials.current().needs_readmission(SystemTime::now())
    }

    /// Returns a reason to renew if the managers report another role, Raft ID or set of root CAs.
    fn reported_change(
        &self,
        certificate: &NodeCertificate,
        reported: &NodeMembership,
    ) -> Option<RenewalReason> {
        let identity = certificate.identity();
        let raft_id = self.role.raft_id().map_or(0, |id| id.get());
        let has_new_raft_id = reported.role() == NodeRole::Manager && reported.raft_id != raft_id;
        if reported.role() != identity.role || has_new_raft_id {
            return Some(RenewalReason::Role);
        }
        (reported.trusted_roots != certificate.trusted_roots()).then_some(RenewalReason::Roots)
    }

    async fn renew(&mut self, reason: &RenewalReason) -> anyhow::Result<()> {
        let certificate = self.credentials.current();
        if !certificate.is_valid(SystemTime::now())
            && let Some(self_issued) = self.role.issue()
        {
            // Other managers reject the expired certificate, but this manager can issue its own.
            let (raft_id, epoch) = (self.role.raft_id(), self.role.epoch().unwrap_or_default());
            return self
                .install(IssuedCertificate { certificate: self_issued, raft_id, epoch })
                .await;
        }
        let addresses = match reason {
            RenewalReason::Dismissal(address) => vec![address.clone()],
            RenewalReason::Age | RenewalReason::Roots | RenewalReason::Role => {
                self.managers.renewal_addresses()
            }
        };
        let mut last_error = None;
        for address in addresses {
            let epoch = self.role.epoch();
            match join::renew(&address, &certificate).await {
                Ok(issued) if epoch.is_some_and(|own_epoch| issued.epoch < own_epoch) => {
                    let what = "this manager is stale: the cluster was recovered without it";
                    last_error = Some(anyhow::anyhow!(what).context(address));
                }
                Ok(issued) => {
                    // A newer epoch means that the cluster was recovered, here without this
                    // manager.
                    if issued.raft_id.is_none()
                        && epoch.is_some_and(|own_epoch| issued.epoch > own_epoch)
                    {
                        self.step_down(address)?;
                    }
                    return self.install(issued).await;
                }
                Err(error) => last_error = Some(error.context(address)),
            }
        }
        Err(last_error.unwrap_or_else(|| anyhow::anyhow!("no manager is known")))
    }

    /// Switches to the recovered cluster's manager. Must come first, so that the old leader is no
    /// longer followed.
    fn step_down(&self, address: String) -> anyhow::Result<()> {
        tracing::warn!(
            manager = address,
            "the cluster was recovered without this manager, which is stepping down to a worker; \
             run \"ctl node promote\" on a current manager to promote it again"
        );
        self.dir.save_managers(std::slice::from_ref(&address))?;
        self.managers.switch_to(address);
        Ok(())
    }

    /// Marks this node as removed and stops its manager. Its tasks have been rescheduled elsewhere.
    async fn handle_removal(&self, error: &anyhow::Error) {
        if !self.managers.is_removed() {
            tracing::error!(error = format!("{error:#}"), "this node was removed from the cluster");
        }
        self.managers.set_removed(true);
        self.role.stop_manager().await;
    }

    /// Saves and applies a certificate. Stops or starts the local manager if the Raft ID changes.
    async fn install(&mut self, issued: IssuedCertificate) -> anyhow::Result<()> {
        let role = issued.certificate.identity().role;
        match (self.role.raft_id(), issued.raft_id) {
            // Finish an interrupted demotion.
            (None, None) if keys::exist(self.dir.path()) => {
                issued.save(&self.dir, None)?;
                self.credentials.replace(issued.certificate);
            }
            // The role is unchanged.
            (old, new) if old == new => {
                issued.certificate.store(self.dir.path(), self.role.data_key().as_ref())?;
                tracing::info!("certificate renewed");
                self.credentials.replace(issued.certificate);
            }
            // A promotion, a demotion, or a manager with a new Raft ID.
            (old, new) => {
                let key = self.role.data_key().filter(|_| new.is_some());
                if new.is_none() {
                    // Save the worker certificate first. The node reports itself as a worker while
                    // the manager stops, and that must survive a crash.
                    issued.certificate.store(self.dir.path(), None)?;
                }
                if old.is_some() {
                    self.role.stop_manager().await;
                }
                issued.save(&self.dir, key.as_ref())?;
                tracing::info!(%role, "this node is now a {role}");
                self.credentials.replace(issued.certificate);
                if new.is_some() {
                    self.role.promote(&self.dir, &self.credentials, key).await?;
                }
            }
        }
        Ok(())
    }
}

/// Returns a random number from 0 to 1.
fn jitter() -> f64 {
    let bits = random_bits().map_or(0, |bits| bits as u32);
    f64::from(bits) / f64::from(u32::MAX)
}
