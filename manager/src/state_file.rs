//! Backup file format: the whole store with a checksum. A backup contains the root CA key and all
//! secrets. If autolock is enabled, it is encrypted with the unlock key.

use std::time::SystemTime;

use prost::Message as _;
use sha2::{Digest, Sha256};
use shoal_core::clock_random::Context;
use shoal_core::operation::recovery;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{BackupSecrets, ClusterRecovery, ClusterState, StoreSnapshot};
use shoal_proto::{OLDEST_DATA_VERSION, PROTOCOL_VERSION};

use crate::bootstrap::secret;
use crate::ca::ClusterCa;
use crate::keys::UnlockKey;

/// Start of the first line, which ends with the protocol version of the writer.
const MAGIC: &[u8] = b"SHOAL-BACKUP-";
const PLAINTEXT: u8 = 0;
const SEALED: u8 = 1;
const DIGEST_LEN: usize = 32;
/// Associated data for encrypted backups.
const AAD: &[u8] = b"backup";

/// Error returned when a backup cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("not a cluster backup: the file does not start with SHOAL-BACKUP")]
    Format,
    /// The backup has a newer format.
    #[error(
        "the backup was written by a newer version of Shoal (format {0}, and this version reads \
         up to {PROTOCOL_VERSION}); restore it with the newer version"
    )]
    Newer(u32),
    /// The backup has a format that is no longer supported.
    #[error(
        "the backup is too old (format {0}, and this version needs at least \
         {OLDEST_DATA_VERSION}); restore it with the version that wrote it"
    )]
    TooOld(u32),
    /// The file is truncated or modified.
    #[error("the backup is damaged: its checksum does not match")]
    Damaged,
    /// The backup is encrypted and no key was given.
    #[error(
        "the backup is encrypted because autolock was enabled; pass the unlock key with \
         --unlock-key"
    )]
    Sealed,
    /// The unlock key is wrong.
    #[error("cannot decrypt the backup: wrong unlock key")]
    WrongKey,
    /// The contents cannot be decoded, for example because of an unsupported version.
    #[error("cannot read the backup: {0}")]
    Content(String),
}

/// Serializes the store as a backup file.
#[must_use]
pub fn encode(store: &Store) -> Vec<u8> {
    encode_with(store, store.cluster().and_then(|cluster| UnlockKey::from_state(&cluster.state)))
}

/// Returns the key of the backup file in the repository that has this password. restic reads and
/// writes that file on the manager's disk, where the state must not be in plain text.
#[must_use]
pub fn repository_key(password: &[u8]) -> UnlockKey {
    UnlockKey::from_bytes(Sha256::new().chain_update(AAD).chain_update(password).finalize().into())
}

/// Serializes the store as a backup file that is encrypted with `key`, if any.
#[must_use]
pub fn encode_with(store: &Store, key: Option<UnlockKey>) -> Vec<u8> {
    let plain = store.snapshot().encode_to_vec();
    let (kind, body) = match key {
        None => (PLAINTEXT, plain),
        Some(key) => (SEALED, key.cipher().seal(AAD, &plain)),
    };
    let mut file = MAGIC.to_vec();
    file.extend(format!("{PROTOCOL_VERSION}\n").bytes());
    file.push(kind);
    file.extend(Sha256::digest(&body));
    file.extend(body);
    file
}

/// A decoded backup.
pub struct Backup {
    /// The complete cluster state.
    pub store: Store,
    /// The cluster's certificate authority.
    pub ca: ClusterCa,
}

impl Backup {
    /// Decodes a file written by `ctl cluster backup`.
    ///
    /// # Errors
    ///
    /// See [`BackupError`].
    pub fn open(file: &[u8], key: Option<&UnlockKey>) -> Result<Self, BackupError> {
        let store = decode(file, key)?;
        let cluster = store.cluster().ok_or_else(|| BackupError::Content("it is empty".into()))?;
        let ca = ClusterCa::from_state(&cluster.state);
        let ca = ca.map_err(|error| BackupError::Content(error.to_string()))?;
        Ok(Self { store, ca })
    }

    /// Decodes the file in a snapshot of the repository that `secrets` open, or of an earlier one.
    ///
    /// # Errors
    ///
    /// See [`BackupError`].
    pub fn open_saved(file: &[u8], secrets: &BackupSecrets) -> Result<Self, BackupError> {
        let earlier = secrets.earlier.iter().rev().map(|repository| &repository.password);
        let mut attempts = std::iter::once(&secrets.password)
            .chain(earlier)
            .map(|password| Self::open(file, Some(&repository_key(password))));
        attempts
            .find(|opened| !matches!(opened, Err(BackupError::WrongKey)))
            .unwrap_or(Err(BackupError::WrongKey))
    }

    /// Revokes every credential that the cluster of the backup has issued. See also
    /// [`shoal_core::operation::recovery::revoke_access`].
    ///
    /// # Errors
    ///
    /// Returns an error if key generation fails or the state is inconsistent.
    pub fn revoke_access(&mut self) -> Result<(), BackupError> {
        let mut context = Context { now: SystemTime::now(), random: &mut crate::random::bits };
        let stored = self.store.cluster().ok_or_else(|| unreadable("it is empty"))?;
        let mut cluster = (**stored).clone();

        self.replace_ca(&mut cluster.state, context.now)?;
        cluster.state.worker_secret = secret(context.bits());
        cluster.state.manager_secret = secret(context.bits());
        if !cluster.state.unlock_key.is_empty() {
            cluster.state.unlock_key = UnlockKey::generate().bytes().to_vec();
        }

        let mut changes = Changes::default();
        recovery::revoke_access(&self.store, cluster, &mut context, &mut changes);
        let version = self.store.version() + 1;
        self.store.apply(version, changes.into_vec()).map(drop).map_err(unreadable)
    }

    /// Gives `state` a new root CA. Unlike a rotation, it leaves no time in which the certificates
    /// of the backup's CA are valid, so no node of the original cluster can connect.
    fn replace_ca(&mut self, state: &mut ClusterState, now: SystemTime) -> Result<(), BackupError> {
        state.root = Some(ClusterCa::generate_root(&state.id, now).map_err(unreadable)?);
        state.next_root = None;
        state.next_root_issues = false;
        state.former_api_certificates.clear();
        self.ca = ClusterCa::from_state(state).map_err(unreadable)?;
        Ok(())
    }

    /// Makes the state that of a new, paused instance. See
    /// [`shoal_core::operation::recovery::begin`].
    ///
    /// # Errors
    ///
    /// Returns an error if the state is inconsistent.
    pub fn begin_recovery(
        &mut self,
        origin: ClusterRecovery,
        edit: impl FnOnce(&mut ClusterState),
    ) -> Result<(), BackupError> {
        let mut context = Context { now: SystemTime::now(), random: &mut crate::random::bits };
        recovery::begin(&mut self.store, origin, edit, &mut context).map_err(unreadable)
    }
}

fn unreadable(cause: impl std::fmt::Display) -> BackupError {
    BackupError::Content(cause.to_string())
}

fn decode(file: &[u8], key: Option<&UnlockKey>) -> Result<Store, BackupError> {
    let rest = file.strip_prefix(MAGIC).ok_or(BackupError::Format)?;
    let mut lines = rest.splitn(2, |byte| *byte == b'\n');
    let version = lines.next().and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    let (version, rest) = version.zip(lines.next()).ok_or(BackupError::Damaged)?;
    if version > PROTOCOL_VERSION {
        return Err(BackupError::Newer(version));
    }
    if version < OLDEST_DATA_VERSION {
        return Err(BackupError::TooOld(version));
    }
    let (&kind, rest) = rest.split_first().ok_or(BackupError::Damaged)?;
    let (digest, body) = rest.split_at_checked(DIGEST_LEN).ok_or(BackupError::Damaged)?;
    if Sha256::digest(body).as_slice() != digest {
        return Err(BackupError::Damaged);
    }
    let plain = match (kind, key) {
        (PLAINTEXT, _) => body.to_vec(),
        (SEALED, None) => return Err(BackupError::Sealed),
        (SEALED, Some(key)) => key.cipher().open(AAD, body).map_err(|_| BackupError::WrongKey)?,
        _ => return Err(BackupError::Format),
    };
    let snapshot = StoreSnapshot::decode(&*plain);
    let snapshot = snapshot.map_err(|error| BackupError::Content(error.to_string()))?;
    Store::restore(snapshot).map_err(|error| BackupError::Content(error.to_string()))
}

#[cfg(test)]
mod tests {
    use shoal_core::store::{Change, Cluster, Meta};

    use super::*;

    fn store(unlock_key: Option<&UnlockKey>) -> Store {
        let state = ClusterState {
            id: "one".to_owned(),
            root: Some(ClusterCa::generate_root("one", SystemTime::now()).unwrap()),
            unlock_key: unlock_key.map(|key| key.bytes().to_vec()).unwrap_or_default(),
            ..ClusterState::default()
        };
        let mut store = Store::default();
        let object = Cluster { meta: Meta::default(), state }.into();
        store.apply(7, vec![Change::Put { expected: 0, object }]).unwrap();
        store
    }

    #[test]
    fn round_trips_and_detects_corruption() {
        let store = store(None);
        let file = encode(&store);
        assert_eq!(Backup::open(&file, None).unwrap().store.snapshot(), store.snapshot());
        for end in 0..file.len() {
            assert!(Backup::open(&file[..end], None).is_err(), "cut at {end}");
        }
        let mut damaged = file.clone();
        damaged[file.len() / 2] ^= 1;
        assert_eq!(Backup::open(&damaged, None).err(), Some(BackupError::Damaged));
        assert_eq!(Backup::open(b"garbage", None).err(), Some(BackupError::Format));
    }

    #[test]
    fn with_autolock_a_backup_needs_the_unlock_key() {
        let key = UnlockKey::generate();
        let file = encode(&store(Some(&key)));
        assert_eq!(Backup::open(&file, None).err(), Some(BackupError::Sealed));
        let other = UnlockKey::generate();
        assert_eq!(Backup::open(&file, Some(&other)).err(), Some(BackupError::WrongKey));
        assert!(Backup::open(&file, Some(&key)).is_ok());
    }

    #[test]
    fn revocation_replaces_the_root_ca_and_the_unlock_key() {
        let key = UnlockKey::generate();
        let mut backup = Backup::open(&encode(&store(Some(&key))), Some(&key)).unwrap();
        let old_root = backup.ca.root_pem().to_owned();
        backup.revoke_access().unwrap();

        let with_old_key = Backup::open(&encode(&backup.store), Some(&key));
        assert_eq!(with_old_key.err(), Some(BackupError::WrongKey));
        let restarted = Backup::open(&encode_with(&backup.store, None), None).unwrap();
        assert_eq!(restarted.ca.roots_pem(), backup.ca.root_pem());
        assert_ne!(restarted.ca.root_pem(), old_root);
    }

    #[test]
    fn unsupported_versions_are_rejected() {
        let error = |file: &str| Backup::open(file.as_bytes(), None).err();
        assert_eq!(error("SHOAL-BACKUP-1\n"), Some(BackupError::TooOld(1)));
        assert_eq!(error("SHOAL-BACKUP-999\n"), Some(BackupError::Newer(999)));
    }
}
