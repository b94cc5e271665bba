//! Follows a database's log into the spool, and begins a new chain wherever it cannot continue.

use std::io;
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::volume::wal::COMMIT_DELAY;

use super::spool::{Progress, Spool};
use crate::host::random_bits;
use crate::postgres::{Control, DataDir, PostgresError, Reader, RecordKind, Unsupported};

/// Why the log cannot be followed at present.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    #[error("the node has no room for more log until the saved log has been uploaded")]
    SpoolFull,
    #[error("cannot copy the log: {0}")]
    Io(#[from] io::Error),
}

impl From<Unsupported> for FollowError {
    fn from(reason: Unsupported) -> Self {
        Self::Postgres(reason.into())
    }
}

/// Why a chain has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Gap {
    #[error("the database was replaced or upgraded")]
    Replaced,
    #[error("PostgreSQL removed a part of its log before the node had read it")]
    Removed,
    #[error(transparent)]
    Unsupported(Unsupported),
    #[error("a part of the log has vanished from the repository")]
    Lost,
}

/// A record that ended a chain. No chain can begin before a checkpoint has followed it.
struct Obstacle {
    system_id: u64,
    position: u64,
    reason: Unsupported,
}

/// Why a batch of records ends.
enum BatchEnd {
    Budget,
    EndOfLog,
    Obstacle(Obstacle),
}

pub(super) struct Follower {
    pub(super) spool: Spool,
    /// The current chain, if there is one.
    pub(super) progress: Option<Progress>,
    /// The last gap that has not been reported.
    pub(super) gap: Option<Gap>,
    obstacle: Option<Obstacle>,
}

impl Follower {
    pub(super) fn new(spool: Spool, progress: Option<Progress>) -> Self {
        Self { spool, progress, gap: None, obstacle: None }
    }

    pub(super) fn end_chain(&mut self, gap: Gap) {
        self.progress = None;
        self.gap = Some(gap);
    }

    /// Spools the log up to its present end. `now` must have been read before the call. Blocks.
    pub(super) fn follow(&mut self, data: &DataDir, now: SystemTime) -> Result<(), FollowError> {
        let control = data.supported_control()?;
        // initdb does not log all that it writes.
        if !data.has("postmaster.opts") {
            return Err(PostgresError::NotStarted.into());
        }
        let mut reader = Reader::open(data, control)?;
        let settled = now.checked_sub(COMMIT_DELAY).unwrap_or(now);

        if let Some(progress) = self.progress.clone() {
            let gap = match reader.is_log_of(&progress.cursor)? {
                true => self.advance(&mut reader, &control, progress, settled)?,
                false if progress.cursor.system_id == control.system_id => Some(Gap::Removed),
                false => Some(Gap::Replaced),
            };
            let Some(gap) = gap else { return Ok(()) };
            self.end_chain(gap);
        }

        let progress = self.new_chain(&control)?;
        let Some(gap) = self.advance(&mut reader, &control, progress, settled)? else {
            return Ok(());
        };
        // No base can refer to this chain yet, so its end is no new gap.
        self.progress = None;
        match gap {
            Gap::Unsupported(reason) => Err(reason.into()),
            _ => Err(Unsupported::UnreadableLog.into()),
        }
    }

    /// Returns the start of a chain at the last checkpoint.
    fn new_chain(&self, control: &Control) -> Result<Progress, FollowError> {
        if let Some(obstacle) = &self.obstacle
            && obstacle.system_id == control.system_id
            && obstacle.position >= control.checkpoint
        {
            return Err(obstacle.reason.clone().into());
        }
        let chain = format!("{:032x}", random_bits().map_err(io::Error::other)?);
        Ok(Progress { chain, cursor: control.checkpoint_cursor(), until: UNIX_EPOCH })
    }

    /// Spools all records after `progress`. Returns the gap that ends the chain, if any.
    fn advance(
        &mut self,
        reader: &mut Reader,
        control: &Control,
        mut progress: Progress,
        settled: SystemTime,
    ) -> Result<Option<Gap>, FollowError> {
        loop {
            let budget = self.spool.make_room()?;
            if budget == 0 && reader.next(&mut { progress.cursor })?.is_some() {
                return Err(FollowError::SpoolFull);
            }

            let start = progress.cursor.end;
            let (ranges, end) = read_batch(reader, &mut progress, budget.max(1), settled)?;
            if !ranges.is_empty() {
                if !self.spool.can_take(ranges.iter().map(|range| range.end - range.start).sum())? {
                    return Err(FollowError::SpoolFull);
                }
                self.spool.append((reader, control.segments), start, &ranges, &progress)?;
                self.progress = Some(progress.clone());
            }

            match end {
                BatchEnd::Budget => {}
                // The control file was read first, so the log must have its checkpoint.
                BatchEnd::EndOfLog if progress.cursor.end <= control.checkpoint => {
                    return Ok(Some(Gap::Removed));
                }
                BatchEnd::EndOfLog => {
                    progress.until = settled;
                    self.spool.extend_time(&progress);
                    self.progress = Some(progress);
                    return Ok(None);
                }
                BatchEnd::Obstacle(obstacle) => {
                    let gap = Gap::Unsupported(obstacle.reason.clone());
                    self.obstacle = Some(obstacle);
                    return Ok(Some(gap));
                }
            }
        }
    }
}

/// Advances `progress` by about `budget` bytes of records, and returns their positions.
fn read_batch(
    reader: &mut Reader,
    progress: &mut Progress,
    budget: u64,
    settled: SystemTime,
) -> io::Result<(Vec<Range<u64>>, BatchEnd)> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let mut bytes = 0;
    while bytes < budget {
        let start = progress.cursor.end;
        let mut cursor = progress.cursor;
        let Some(record) = reader.next(&mut cursor)? else {
            return Ok((ranges, BatchEnd::EndOfLog));
        };

        match record.kind {
            RecordKind::Unsupported(reason) => {
                let system_id = cursor.system_id;
                let obstacle = Obstacle { system_id, position: record.start, reason };
                return Ok((ranges, BatchEnd::Obstacle(obstacle)));
            }
            // Commits reach the log in about the order of their times.
            RecordKind::Commit(at) => {
                progress.until = progress.until.max((at - COMMIT_DELAY).min(settled));
            }
            RecordKind::Switch | RecordKind::Parameters(_) | RecordKind::Other => {}
        }

        progress.cursor = cursor;
        bytes += record.end - start;
        // The unused rest of a segment after a switch is left out.
        match ranges.last_mut().filter(|last| last.end == start) {
            Some(last) => last.end = record.end,
            None => ranges.push(start..record.end),
        }
    }
    Ok((ranges, BatchEnd::Budget))
}
