//! Backup file format: the whole store with a checksum. A backup contains the root CA key and all
//! secrets. It is encrypted with the unlock key if autolock is enabled, and otherwise with the
//! recovery key.

use std::time::SystemTime;

use prost::Message as _;
use sha2::{Digest, Sha256};
use shoal_core::backup_policy;
use shoal_core::clock_random::Context;
use shoal_core::restore::recovery;
use shoal_core::rules::version::Feature;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{BackupFileKey, BackupSecrets, ClusterRecovery, ClusterState, StoreSnapshot};
use shoal_proto::volume::recovery_key::RecoveryKey;
use shoal_proto::{OLDEST_DATA_VERSION, PROTOCOL_VERSION};

use crate::bootstrap::secret;
use crate::ca::ClusterCa;
use crate::keys::UnlockKey;

/// Start of the first line, which ends with the protocol version of the writer.
const MAGIC: &[u8] = b"SHOAL-BACKUP-";
const PLAINTEXT: u8 = 0;
const SEALED: u8 = 1;
const SEALED_WITH_RECOVERY_KEY: u8 = 2;
/// The name for which a recovery key derives the key of backup files. It must never change.
const FILE_KEY_NAME: &str = "_file";
const DIGEST_LEN: usize = 32;
/// Associated data for encrypted backups.
const AAD: &[u8] = b"backup";

/// A recovery key that exists without a backup policy.
pub(crate) const RECOVERY_KEY_FILES: Feature =
    Feature { name: "a recovery key without a backup policy", since: 12 };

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
    /// The backup is encrypted with a recovery key, and none was given.
    #[error("the backup is encrypted; set SHOAL_RECOVERY_KEY to the cluster's recovery key")]
    NeedsRecoveryKey,
    /// The recovery key is wrong.
    #[error("cannot decrypt the backup: it was made with another recovery key")]
    WrongRecoveryKey,
    /// The unlock key is wrong.
    #[error("cannot decrypt the backup: wrong unlock key")]
    WrongKey,
    /// The contents cannot be decoded, for example because of an unsupported version.
    #[error("cannot read the backup: {0}")]
    Content(String),
}

/// Returns the kind of key that opens the file of [`export`], or `None` if the cluster may not write
/// a file because it has no key yet.
#[must_use]
pub fn export_key(state: &ClusterState) -> Option<BackupFileKey> {
    // The migration that sets `plaintext_backups` waits for the last manager.
    let may_be_plaintext = state.plaintext_backups || state.protocol < RECOVERY_KEY_FILES.since;
    if UnlockKey::from_state(state).is_some() {
        Some(BackupFileKey::Unlock)
    } else if backup_policy::current_key(state).is_some() {
        Some(BackupFileKey::Recovery)
    } else {
        may_be_plaintext.then_some(BackupFileKey::None)
    }
}

/// Serializes the store as a backup file that leaves the cluster. See [`export_key`].
#[must_use]
pub fn export(store: &Store) -> Vec<u8> {
    let state = store.cluster().map(|cluster| &cluster.state);
    let unlocked = state.filter(|state| UnlockKey::from_state(state).is_none());
    match unlocked.and_then(backup_policy::current_key) {
        Some(key) => encode_as(store, SEALED_WITH_RECOVERY_KEY, Some(file_key(&key))),
        None => encode(store),
    }
}

fn file_key(key: &RecoveryKey) -> UnlockKey {
    repository_key(key.password(FILE_KEY_NAME).as_bytes())
}

/// Serializes the store as a file that a manager can start from. Only autolock encrypts it.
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
    encode_as(store, if key.is_some() { SEALED } else { PLAINTEXT }, key)
}

fn encode_as(store: &Store, kind: u8, key: Option<UnlockKey>) -> Vec<u8> {
    let plain = store.snapshot().encode_to_vec();
    let body = match key {
        None => plain,
        Some(key) => key.cipher().seal(AAD, &plain),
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
    /// Decodes a file that is not encrypted, or that `key` opens.
    ///
    /// # Errors
    ///
    /// See [`BackupError`].
    pub fn open(file: &[u8], key: Option<&UnlockKey>) -> Result<Self, BackupError> {
        Self::open_exported(file, key, None)
    }

    /// Decodes a file written by `ctl cluster backup`, with the key that the file asks for.
    ///
    /// # Errors
    ///
    /// See [`BackupError`].
    pub fn open_exported(
        file: &[u8],
        unlock_key: Option<&UnlockKey>,
        recovery_key: Option<&RecoveryKey>,
    ) -> Result<Self, BackupError> {
        let store = decode(file, unlock_key, recovery_key)?;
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
    /// [`shoal_core::restore::recovery::revoke_access`].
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
        cluster.state.recovery_key.clear();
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
    /// [`shoal_core::restore::recovery::begin`].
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

fn decode(
    file: &[u8],
    key: Option<&UnlockKey>,
    recovery_key: Option<&RecoveryKey>,
) -> Result<Store, BackupError> {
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
        (SEALED_WITH_RECOVERY_KEY, _) => {
            let key = file_key(recovery_key.ok_or(BackupError::NeedsRecoveryKey)?);
            key.cipher().open(AAD, body).map_err(|_| BackupError::WrongRecoveryKey)?
        }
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
    fn exported_file_needs_the_recovery_key_and_shows_no_secret() {
        let mut store = store(None);
        let mut cluster = (**store.cluster().unwrap()).clone();
        cluster.state.protocol = PROTOCOL_VERSION;
        assert_eq!(export_key(&cluster.state), None);
        cluster.state.plaintext_backups = true;
        assert_eq!(export_key(&cluster.state), Some(BackupFileKey::None));

        let key = RecoveryKey::from_random([1; 32]);
        cluster.state.recovery_key = key.expose().to_owned();
        assert_eq!(export_key(&cluster.state), Some(BackupFileKey::Recovery));
        store.apply(8, vec![Change::Put { expected: 7, object: cluster.into() }]).unwrap();
        let file = export(&store);
        assert!(String::from_utf8_lossy(&encode(&store)).contains("PRIVATE KEY"));
        assert!(!String::from_utf8_lossy(&file).contains("PRIVATE KEY"));

        let open = |key| Backup::open_exported(&file, None, key);
        let other = RecoveryKey::from_random([2; 32]);
        assert_eq!(open(None).err(), Some(BackupError::NeedsRecoveryKey));
        assert_eq!(open(Some(&other)).err(), Some(BackupError::WrongRecoveryKey));
        assert_eq!(open(Some(&key)).unwrap().store.snapshot(), store.snapshot());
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
