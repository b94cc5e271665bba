//! Reconciles the node's certificate and role: renews before expiry, follows root CA rotation, and
//! handles promotion and demotion.

use std::time::{Duration, SystemTime};

use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_manager::keys;
use shoal_proto::v1::{NodeRole, Standing};
use tokio::sync::watch;
use tokio::time::Instant;

use super::NodeFolder;
use super::join::{self, Issued, Removed};
use crate::cluster::managers::Managers;
use crate::cluster::role::OwnRole;
use crate::host::identity::random_bits;

/// Minimum interval between renewals due to certificate age.
const RETRY: Duration = Duration::from_secs(60);
/// Interval for rechecking expiry, because the system clock can change.
const LOOK: Duration = Duration::from_secs(60);
/// Minimum interval between urgent renewals, such as for a role change.
const SOON: Duration = Duration::from_secs(1);
/// Maximum random delay after a root CA change, which all nodes learn of at once.
const SPREAD: Duration = Duration::from_secs(2);

/// The certificate and role reconciler.
pub(crate) struct Keeper<'a> {
    pub(crate) folder: NodeFolder,
    pub(crate) credentials: Credentials,
    pub(crate) managers: &'a Managers,
    pub(crate) role: &'a OwnRole,
}

/// The reason for renewing the certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Reason {
    Age,
    Roots,
    Role,
    /// The manager at this address claims that this node is no longer a manager. The claim counts
    /// only if it can issue a certificate from the cluster's root CA.
    Dismissal(String),
}

impl Keeper<'_> {
    /// Runs the renewal loop. Never returns.
    pub(crate) async fn run(mut self) {
        let mut standing = self.managers.standing();
        let mut not_before = Instant::now();
        loop {
            let reason = self.until_due(&mut standing, not_before).await;
            let began = Instant::now();
            if reason == Reason::Roots {
                tokio::time::sleep(SPREAD.mul_f64(jitter())).await;
            }
            match self.renew(&reason).await {
                Err(error) if error.is::<Removed>() => {
                    self.leave_for_good(&error).await;
                    tokio::time::sleep_until(began + RETRY).await;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, ?reason, "cannot renew the node certificate; will retry");
                }
                Ok(()) => {}
            }
            // Wait even after a success, because a wrong clock can make the new certificate due
            // immediately.
            match reason {
                // The local manager can issue a certificate as soon as it has loaded its store.
                Reason::Age if self.role.raft_id().is_some() && !self.is_good() => {
                    not_before = began + SOON;
                }
                Reason::Age => not_before = began + RETRY,
                Reason::Roots | Reason::Role | Reason::Dismissal(_) => {
                    tokio::time::sleep_until(began + SOON).await;
                }
            }
        }
    }

    /// Waits until renewal is needed. Renewal by age waits until `not_before`, while other reasons
    /// apply immediately.
    async fn until_due(
        &self,
        standing: &mut watch::Receiver<Option<Standing>>,
        not_before: Instant,
    ) -> Reason {
        let certificate = self.credentials.current();
        let place = (jitter() * f64::from(u32::MAX)) as u32;
        loop {
            let now = Instant::now();
            let due = not_before.max(now + certificate.renew_in(place, SystemTime::now()));
            let said = standing.borrow_and_update().clone();
            if let Some(reason) = said.and_then(|said| self.differs(&certificate, &said)) {
                return reason;
            }
            if due <= now {
                return Reason::Age;
            }
            tokio::select! {
                () = tokio::time::sleep_until(due.min(now + LOOK)) => {}
                address = self.role.dismissed() => return Reason::Dismissal(address),
                // The sender lives as long as `self.managers`.
                _ = standing.changed() => {}
            }
        }
    }

    /// Returns whether this node's certificate is currently valid.
    fn is_good(&self) -> bool {
        self.credentials.current().is_good(SystemTime::now())
    }

    fn differs(&self, certificate: &NodeCertificate, said: &Standing) -> Option<Reason> {
        let identity = certificate.identity();
        let number = self.role.raft_id().map_or(0, |id| id.get());
        let is_other_manager = said.role() == NodeRole::Manager && said.raft_id != number;
        if said.role() != identity.role || is_other_manager {
            return Some(Reason::Role);
        }
        (said.trusted_roots != certificate.trusted_roots()).then_some(Reason::Roots)
    }

    async fn renew(&mut self, reason: &Reason) -> anyhow::Result<()> {
        let certificate = self.credentials.current();
        if !certificate.is_good(SystemTime::now())
            && let Some(own) = self.role.issue()
        {
            // Other managers reject the expired certificate, but this manager can issue its own.
            let (raft_id, epoch) = (self.role.raft_id(), self.role.epoch().unwrap_or_default());
            return self.take(Issued { certificate: own, raft_id, epoch }).await;
        }
        let judges = match reason {
            Reason::Dismissal(address) => vec![address.clone()],
            Reason::Age | Reason::Roots | Reason::Role => self.managers.judges(),
        };
        let mut last = None;
        for address in judges {
            let epoch = self.role.epoch();
            match join::renew(&address, &certificate).await {
                Ok(issued) if epoch.is_some_and(|own| issued.epoch < own) => {
                    let what = "this manager is stale: the cluster was recovered without it";
                    last = Some(anyhow::anyhow!(what).context(address));
                }
                Ok(issued) => {
                    if issued.raft_id.is_none() && epoch.is_some_and(|own| issued.epoch > own) {
                        self.step_down(address)?;
                    }
                    return self.take(issued).await;
                }
                Err(error) => last = Some(error.context(address)),
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no manager is known")))
    }

    /// Switches to the recovered cluster's manager. Must come first, so that the old leader is no
    /// longer followed.
    fn step_down(&self, address: String) -> anyhow::Result<()> {
        tracing::warn!(
            manager = address,
            "the cluster was recovered without this manager, which is stepping down to a worker; \
             run \"ctl node promote\" on a current manager to promote it again"
        );
        self.folder.keep_managers(std::slice::from_ref(&address))?;
        self.managers.go_over_to(address);
        Ok(())
    }

    /// Marks this node as removed and stops its manager. Its tasks have been rescheduled elsewhere.
    async fn leave_for_good(&self, error: &anyhow::Error) {
        if !self.managers.is_removed() {
            tracing::error!(error = format!("{error:#}"), "this node was removed from the cluster");
        }
        self.managers.note_removed(true);
        self.role.stop_manager().await;
    }

    async fn take(&mut self, issued: Issued) -> anyhow::Result<()> {
        let role = issued.certificate.identity().role;
        match (self.role.raft_id(), issued.raft_id) {
            // Finish an interrupted demotion.
            (None, None) if keys::exist(self.folder.path()) => {
                issued.keep(&self.folder, None)?;
                self.credentials.replace(issued.certificate);
            }
            (old, new) if old == new => {
                issued.certificate.store(self.folder.path(), self.role.data_key().as_ref())?;
                tracing::info!("certificate renewed");
                self.credentials.replace(issued.certificate);
            }
            (old, new) => {
                let key = self.role.data_key().filter(|_| new.is_some());
                if new.is_none() {
                    // Save the worker certificate first. The node reports itself as a worker while
                    // the manager stops, and that must survive a crash.
                    issued.certificate.store(self.folder.path(), None)?;
                }
                if old.is_some() {
                    self.role.stop_manager().await;
                }
                issued.keep(&self.folder, key.as_ref())?;
                tracing::info!(%role, "this node is now a {role}");
                self.credentials.replace(issued.certificate);
                if new.is_some() {
                    self.role.promote(&self.folder, &self.credentials, key).await?;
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
