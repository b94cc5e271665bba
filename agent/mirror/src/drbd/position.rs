//! The note of how far a copy has got, which outlasts a power cut.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::sector_file::SectorFile;

/// Shortest time between two writes within one epoch.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// See `MirrorPosition`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) epoch: u64,
    pub(super) transferred_kib: u64,
}

/// Creates the position file that a copy of release 0.2 in `dir` lacks, so that later writes need no
/// disk space.
pub fn create_position_file(dir: &Path) {
    let mut file = PositionFile::new(dir);
    if matches!(file.path.try_exists(), Ok(false)) {
        // The copy is usable without the file, and `save` tries again.
        let _ = file.reset();
    }
}

pub(super) struct PositionFile {
    path: PathBuf,
    file: SectorFile<Position>,
    saved_at: Option<Instant>,
}

impl PositionFile {
    pub(super) fn new(dir: &Path) -> Self {
        let path = dir.join("position");
        Self { file: SectorFile::new(path.clone()), path, saved_at: None }
    }

    pub(super) fn read(&mut self) -> Result<Position, Error> {
        self.file.read()
    }

    pub(super) fn reset(&mut self) -> Result<(), Error> {
        self.file.write(&Position::default())
    }

    /// Writes a changed position, unless the last write was in the same epoch and is very recent.
    pub(super) fn save(&mut self, position: Position, now: Instant) -> Result<(), Error> {
        let saved = self.file.read().ok();
        let is_same_epoch = saved.is_some_and(|saved| saved.epoch == position.epoch);
        let is_recent = self.saved_at.is_some_and(|saved_at| now < saved_at + SAVE_INTERVAL);
        if saved == Some(position) || (is_same_epoch && is_recent) {
            return Ok(());
        }

        self.saved_at = Some(now);
        match self.file.write(&position) {
            // Without the file the copy counts as the older one, which is no reason to stop it.
            Err(Error::Io { source, .. })
                if source.kind() == ErrorKind::StorageFull && !self.path.exists() =>
            {
                Ok(())
            }
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_creates_a_missing_file_and_keeps_an_existing_one() {
        let dir = tempfile::tempdir().unwrap();
        create_position_file(dir.path());
        assert!(dir.path().join("position").exists());

        let position = Position { epoch: 3, transferred_kib: 10 };
        PositionFile::new(dir.path()).save(position, Instant::now()).unwrap();
        create_position_file(dir.path());
        assert_eq!(PositionFile::new(dir.path()).read().unwrap(), position);
    }

    #[test]
    fn reads_a_file_that_has_the_time_of_saving() {
        let dir = tempfile::tempdir().unwrap();
        let stored = r#"{"epoch":3,"transferred_kib":10,"saved_at_seconds":1790000000}"#;
        std::fs::write(dir.path().join("position"), format!("{stored:512}")).unwrap();

        let position = PositionFile::new(dir.path()).read().unwrap();
        assert_eq!(position, Position { epoch: 3, transferred_kib: 10 });
    }

    #[test]
    fn saves_a_new_epoch_at_once_and_progress_once_per_second() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let mut file = PositionFile::new(dir.path());

        for (millis, epoch, transferred_kib, expected_kib) in [
            (0, 1, 10, 10),
            (500, 1, 20, 10),
            (1000, 1, 20, 20),
            (1100, 2, 30, 30),
            // An unchanged position is not written, and so does not delay the next change.
            (2500, 2, 30, 30),
            (2600, 2, 40, 40),
        ] {
            let now = start + Duration::from_millis(millis);
            file.save(Position { epoch, transferred_kib }, now).unwrap();
            let saved = PositionFile::new(dir.path()).read().unwrap();
            assert_eq!(saved, Position { epoch, transferred_kib: expected_kib }, "at {millis} ms");
        }
    }
}
