//! Snapshot files of the store.
//!
//! Each `INDEX-TERM.snap` file holds a checksum and an encrypted [`StoreSnapshot`]. It is written
//! to a temporary file, synced and renamed, so it is never partially written. A file that comes from
//! the [`Reserve`] keeps its size: it ends in [`PADDING_START`] and zeros.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message as _;
use raft::eraftpb::{Message, Snapshot};
use shoal_core::store::{ConvertError, Store};
use shoal_files::atomic;
use shoal_proto::v1::StoreSnapshot;

use super::reserve::Reserve;
use super::storage::LogPosition;
use super::{DataKey, Members, RaftError};

const CHECKSUM_BYTES: u64 = 4;
/// The byte that separates a snapshot from the zeros after it.
const PADDING_START: u8 = 0x80;

/// A snapshot body that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Object(#[from] ConvertError),
}

/// Encodes the store and the group membership for storage or transfer.
pub(super) fn encode(store: &Store, members: &Members) -> Vec<u8> {
    let mut snapshot = store.snapshot();
    snapshot.voters.extend(&members.voters);
    snapshot.learners.extend(&members.learners);
    snapshot.encode_to_vec()
}

/// Decodes the output of [`encode`].
pub(super) fn decode(body: &[u8]) -> Result<(Store, Members), DecodeError> {
    let mut snapshot = StoreSnapshot::decode(body)?;
    let members = Members {
        voters: std::mem::take(&mut snapshot.voters).into_iter().collect(),
        learners: std::mem::take(&mut snapshot.learners).into_iter().collect(),
    };
    let store = Store::restore(snapshot)?;
    Ok((store, members))
}

/// Builds a Raft snapshot with metadata but no data.
pub(super) fn metadata_only(position: LogPosition, members: &Members) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = position.index;
    metadata.term = position.term;
    metadata.set_conf_state(members.conf_state());
    snapshot
}

/// The snapshot directory and its encryption key.
#[derive(Debug, Clone)]
pub(super) struct SnapshotFiles {
    dir: PathBuf,
    key: DataKey,
    reserve: Arc<Reserve>,
}

impl SnapshotFiles {
    /// Opens the snapshot directory, creating it if needed.
    pub(super) fn open(
        dir: PathBuf,
        key: &DataKey,
        reserve: &Arc<Reserve>,
    ) -> Result<Self, RaftError> {
        match fs::create_dir_all(&dir) {
            Ok(()) => Ok(Self { dir, key: key.clone(), reserve: Arc::clone(reserve) }),
            Err(source) => Err(RaftError::Io { path: dir, source }),
        }
    }

    pub(super) fn write(&self, position: LogPosition, body: &[u8]) -> Result<(), RaftError> {
        let path = self.path(position);
        let partial = path.with_extension(atomic::PARTIAL_EXTENSION);
        let sealed = self.key.seal(&aad(position), body);
        self.reserve.expect_snapshot(sealed.len() as u64);

        let disk = self.reserve.disk();
        let written = self
            .write_file(&partial, &sealed)
            .and_then(|()| disk.rename(&partial, &path))
            .and_then(|()| disk.sync_parent(&path));
        written.map_err(|source| {
            // The next snapshot removes a file that remains.
            let _ = self.reserve.remove(&partial);
            RaftError::Io { path, source }
        })
    }

    fn write_file(&self, path: &Path, sealed: &[u8]) -> io::Result<()> {
        let disk = self.reserve.disk();
        let end = CHECKSUM_BYTES + sealed.len() as u64;
        let file = self.reserve.create(path, end)?;

        disk.write(&file, 0, &crc32(sealed).to_le_bytes())?;
        disk.write(&file, CHECKSUM_BYTES, sealed)?;
        if file.metadata()?.len() > end {
            disk.write(&file, end, &[PADDING_START])?;
        }
        disk.sync(&file)
    }

    fn path(&self, position: LogPosition) -> PathBuf {
        self.dir.join(format!("{:020}-{:020}.snap", position.index, position.term))
    }

    /// Loads the snapshot data into an encoded snapshot message. If that snapshot is missing or
    /// corrupt, uses the newest readable one that lists the recipient as a member.
    pub(super) fn attach_data(&self, message: &[u8]) -> Result<Vec<u8>, RaftError> {
        let corrupt = |what: String| RaftError::Corrupt { path: self.dir.clone(), what };
        let mut message = Message::decode(message)
            .map_err(|error| corrupt(format!("invalid snapshot message: {error}")))?;
        let to = message.to;
        let snapshot = message.mut_snapshot();
        let metadata = snapshot.get_metadata();
        let requested = LogPosition { index: metadata.index, term: metadata.term };
        if let Ok(body) = self.read_body(requested, &self.path(requested)) {
            snapshot.data = body;
            return Ok(message.encode_to_vec());
        }
        let all = list(&self.dir);
        let all = all.map_err(|source| RaftError::Io { path: self.dir.clone(), source })?;
        for (position, path) in all.into_iter().rev() {
            let Ok(body) = self.read_body(position, &path) else { continue };
            let (_, members) = decode(&body).map_err(|error| corrupt(error.to_string()))?;
            if members.contains(to) {
                *snapshot = metadata_only(position, &members);
                snapshot.data = body;
                return Ok(message.encode_to_vec());
            }
        }
        Err(corrupt("no readable snapshot lists the receiving manager as a member".to_owned()))
    }

    /// Deletes all snapshots except `kept`, including corrupt and partial files. Must not be called
    /// while a snapshot is being written.
    pub(super) fn keep_only(&self, kept: [LogPosition; 2]) -> Result<(), RaftError> {
        let io_error = |path: &Path, source| RaftError::Io { path: path.to_owned(), source };
        let dir = &self.dir;
        for file in fs::read_dir(dir).map_err(|source| io_error(dir, source))? {
            let path = file.map_err(|source| io_error(dir, source))?.path();
            let stale = match parse_file_name(&path) {
                Some(position) => !kept.contains(&position),
                None => path.extension().is_some_and(|extension| extension == "partial"),
            };
            if stale {
                self.reserve.remove(&path).map_err(|source| io_error(&path, source))?;
            }
        }
        Ok(())
    }

    /// Loads the newest readable snapshot, or returns `None` if there are no snapshots.
    ///
    /// If all snapshots are unreadable, returns an empty store at index 0, onto which an
    /// uncompacted log can be replayed.
    pub(super) fn newest(&self) -> Result<Option<(LogPosition, Store, Members)>, RaftError> {
        let io_error = |source| RaftError::Io { path: self.dir.clone(), source };
        let mut found = None;
        for (position, path) in list(&self.dir).map_err(io_error)?.into_iter().rev() {
            match self.read(position, &path) {
                Ok((store, members)) => return Ok(Some((position, store, members))),
                Err(error) => {
                    tracing::warn!(%error, "cannot read snapshot; falling back to an older snapshot or the log");
                    found = Some(Default::default());
                }
            }
        }
        Ok(found)
    }

    fn read(&self, position: LogPosition, path: &Path) -> Result<(Store, Members), RaftError> {
        let corrupt = |what: String| RaftError::Corrupt { path: path.to_owned(), what };
        let body = self.read_body(position, path)?;
        self.reserve.expect_snapshot(body.len() as u64);
        decode(&body).map_err(|error| corrupt(error.to_string()))
    }

    /// Reads a snapshot file, verifies its checksum and decrypts it.
    fn read_body(&self, position: LogPosition, path: &Path) -> Result<Vec<u8>, RaftError> {
        let bytes =
            fs::read(path).map_err(|source| RaftError::Io { path: path.to_owned(), source })?;
        let corrupt =
            |what: &str| RaftError::Corrupt { path: path.to_owned(), what: what.to_owned() };
        let (checksum, rest) =
            bytes.split_first_chunk().ok_or_else(|| corrupt("file is truncated"))?;

        let is_intact = |sealed: &&[u8]| crc32(sealed) == u32::from_le_bytes(*checksum);
        let sealed = Some(rest)
            .filter(is_intact)
            .or_else(|| without_padding(rest).filter(is_intact))
            .ok_or_else(|| corrupt("checksum mismatch"))?;
        self.key.open(&aad(position), sealed).map_err(|error| corrupt(&error.to_string()))
    }
}

fn without_padding(bytes: &[u8]) -> Option<&[u8]> {
    let last = bytes.iter().rposition(|byte| *byte != 0)?;
    (bytes[last] == PADDING_START).then(|| &bytes[..last])
}

/// Returns the associated data that binds a snapshot's ciphertext to its index and term.
fn aad(position: LogPosition) -> Vec<u8> {
    [&b"snapshot"[..], &position.encode()].concat()
}

/// Lists all snapshots, oldest first.
fn list(dir: &Path) -> io::Result<Vec<(LogPosition, PathBuf)>> {
    let mut found = Vec::new();
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        if let Some(position) = parse_file_name(&path) {
            found.push((position, path));
        }
    }
    found.sort_by_key(|(position, _)| position.index);
    Ok(found)
}

/// Parses the index and term from a snapshot's file name. Returns `None` for other files.
fn parse_file_name(path: &Path) -> Option<LogPosition> {
    let name = path.file_name()?.to_str()?;
    let (index, term) = name.strip_suffix(".snap")?.split_once('-')?;
    Some(LogPosition { index: index.parse().ok()?, term: term.parse().ok()? })
}

fn crc32(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}
