//! Protects the secrets of backup policies. Their contents decide who can read a backup, and with
//! which identity a node contacts the repository.

use shoal_proto::v1::PayloadKind;

use super::{Denied, GrantKind, Policy};
use crate::backup_policy::repositories_using;
use crate::stack::history;
use crate::store::{Change, Changes, Object, Store};

impl Policy<'_> {
    /// Checks that the user has the grant for each repository whose secret `changes` create, remove
    /// or give new contents.
    pub(super) fn check_backup_secrets(&self, changes: &Changes) -> Result<(), Denied> {
        let mut after = None;
        for key in changes.as_slice().iter().filter_map(Change::changed) {
            let Some(Object::Payload(payload)) = self.object(key) else { continue };
            let name = &payload.spec.name;
            if payload.kind() != PayloadKind::Secret
                || repositories_using(self.store, name).next().is_none()
            {
                continue;
            }

            let after = after.get_or_insert_with(|| history::applied(self.store, changes));
            // The commit reports conflicts. It may succeed on a newer state, so assume a change.
            let after = after.as_ref().ok();
            let data = |store: &Store| {
                store.newest_payload(PayloadKind::Secret, name).map(|secret| secret.data.clone())
            };
            if after.is_some_and(|after| data(after) == data(self.store)) {
                continue;
            }

            for (volume, repository) in repositories_using(after.unwrap_or(self.store), name) {
                // An operation has the volume's own repository, below the granted location.
                let parent = repository
                    .location
                    .rsplit_once('/')
                    .filter(|(_, last)| last.split('@').next() == Some(volume));
                let subject =
                    format!("changing secret {name}, which the backups of volume {volume} use,");
                let require = |location| self.require_grant(GrantKind::Backup, location, &subject);
                require(&repository.location)
                    .or_else(|denied| parent.map_or(Err(denied), |(parent, _)| require(parent)))?;
            }
        }
        Ok(())
    }
}
