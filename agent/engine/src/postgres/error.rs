//! Why PostgreSQL's files cannot be backed up continuously, or cannot be replayed.

use std::io;

use super::lsn;

/// A version, layout or setting that continuous backups do not support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("PostgreSQL {0:.16} is not supported, only versions 13 to 18")]
    Version(String),
    #[error("global/pg_control has an unknown layout; is this a fork or a custom build?")]
    ControlLayout,
    #[error("there are several data directories, {0:.100} and {1:.100}; move all but one away")]
    SeveralDirectories(String, String),
    #[error("pg_wal is a symlink or a separate mount; keep it in the data directory")]
    ExternalWal,
    #[error("the database has a tablespace outside its data directory")]
    Tablespace,
    #[error("the database is a standby or is in recovery; back up its primary")]
    Standby,
    #[error("wal_level is minimal, so the log lacks data; set it to replica and restart")]
    MinimalLevel,
    #[error("an extension writes its own log records (resource manager {0})")]
    CustomRecords(u8),
    #[error("the last checkpoint is not readable in pg_wal; is the log encrypted?")]
    UnreadableLog,
}

/// A failure to read or edit a data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostgresError {
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("no data directory of PostgreSQL was found")]
    NoData,
    #[error("the database has not been started yet")]
    NotStarted,
    #[error("global/pg_control has a wrong checksum")]
    ControlChecksum,
    #[error("the saved log is damaged or incomplete: it ends at {}, not at {}", lsn(*.found), lsn(*.expected))]
    Damaged { found: u64, expected: u64 },
    #[error("the saved log is damaged or incomplete: a part differs from what its node has signed")]
    Changed,
    #[error("cannot access the data directory: {0}")]
    Io(#[from] io::Error),
}
