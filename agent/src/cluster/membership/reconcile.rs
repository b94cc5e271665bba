//! Keeps a node's certificate good and its part in the cluster as the managers want it: renews in
//! good time, takes new roots, becomes a manager or a worker.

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

/// Between two renewals that are due by age.
const RETRY: Duration = Duration::from_secs(60);
/// The clock may be set while a certificate is good.
const LOOK: Duration = Duration::from_secs(60);
/// Between two of what managers wait for.
const SOON: Duration = Duration::from_secs(1);
/// All nodes hear of a new root at once: each waits for a part of this.
const SPREAD: Duration = Duration::from_secs(2);

/// What it works with.
pub(crate) struct Keeper<'a> {
    pub(crate) folder: NodeFolder,
    pub(crate) credentials: Credentials,
    pub(crate) managers: &'a Managers,
    pub(crate) role: &'a OwnRole,
}

/// Why there has to be another certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Reason {
    Age,
    Roots,
    Role,
    /// The manager at that address says that this node is none any more. What it is there, a
    /// certificate of the cluster's root shows: whoever can't issue one has no say.
    Dismissal(String),
}

impl Keeper<'_> {
    /// Never ends.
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
                    tracing::warn!(error, ?reason, "the certificate can't be renewed yet");
                }
                Ok(()) => {}
            }
            // Also after one that came: where the clock is wrong it may be due at once again.
            match reason {
                // The manager here signs another as soon as it has read its store.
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

    /// Waits until there has to be another certificate: not before that time because of its age, at
    /// once when the managers want one.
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
                // The sender lives as long as the managers' addresses.
                _ = standing.changed() => {}
            }
        }
    }

    /// Whether others accept this node's certificate.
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
            // No manager talks to this one; it has all that is needed itself.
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
                    let what = "it is a manager of before the cluster went on without it";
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

    /// Before anything else is done: whoever has led here so far has no say any more.
    fn step_down(&self, address: String) -> anyhow::Result<()> {
        tracing::warn!(
            manager = address,
            "the cluster goes on without this manager, which steps down and works for it; \
             \"ctl node promote\" over there makes it a manager again"
        );
        self.folder.keep_managers(std::slice::from_ref(&address))?;
        self.managers.go_over_to(address);
        Ok(())
    }

    /// There is nothing to lead or to work for: what it ran runs elsewhere.
    async fn leave_for_good(&self, error: &anyhow::Error) {
        if !self.managers.is_removed() {
            tracing::error!(error = format!("{error:#}"), "this node is out of the cluster");
        }
        self.managers.note_removed(true);
        self.role.stop_manager().await;
    }

    async fn take(&mut self, issued: Issued) -> anyhow::Result<()> {
        let role = issued.certificate.identity().role;
        match (self.role.raft_id(), issued.raft_id) {
            // What an earlier try has left half done is done again.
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
                    // A manager takes a while to stop, and the node says that it is a worker meanwhile: that has to hold if
                    // it is killed now.
                    issued.certificate.store(self.folder.path(), None)?;
                }
                if old.is_some() {
                    self.role.stop_manager().await;
                }
                issued.keep(&self.folder, key.as_ref())?;
                tracing::info!(%role, "this node is a {role} from now on");
                self.credentials.replace(issued.certificate);
                if new.is_some() {
                    self.role.promote(&self.folder, &self.credentials, key).await?;
                }
            }
        }
        Ok(())
    }
}

/// From 0 to 1.
fn jitter() -> f64 {
    let bits = random_bits().map_or(0, |bits| bits as u32);
    f64::from(bits) / f64::from(u32::MAX)
}
