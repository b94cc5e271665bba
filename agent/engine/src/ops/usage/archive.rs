//! The hourly history of the last 30 days: one file per service, and one for the host.
//!
//! A file is a `GetUsageHistoryResponse` with only its points. It is rewritten once an hour while
//! its service is active on this node, and nothing of it stays in memory.

use std::cmp::Reverse;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use prost::Message as _;
use shoal_proto::v1::GetUsageHistoryResponse;

use super::history::{MAX_SERVICES, Points, SeriesKey};
use super::resolution::HOURLY;
use super::unix_seconds;

/// Maximum number of points in a file. A limit on their age would let a clock that is briefly wrong
/// delete them all.
const MAX_POINTS: usize = (HOURLY.retention / HOURLY.step) as usize;
/// Maximum number of files. The file that has been unchanged for longest is deleted first.
const MAX_FILES: usize = MAX_SERVICES + 1;

/// The directory of the files. All methods block on file I/O.
pub(super) struct Archive {
    pub(super) dir: PathBuf,
}

impl Archive {
    /// Returns the file of a series, or `None` if the series cannot have one.
    fn path(&self, key: &SeriesKey) -> Option<PathBuf> {
        let is_id =
            |id: &str| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        match key {
            SeriesKey::Host => Some(self.dir.join("host")),
            SeriesKey::Service(id) => is_id(id).then(|| self.dir.join(id)),
            SeriesKey::Named { .. } => None,
        }
    }

    /// Returns the archived hours of a series.
    pub(super) fn read(&self, key: &SeriesKey) -> io::Result<Points> {
        self.path(key).map_or_else(|| Ok(Points::new()), |path| read_file(&path))
    }

    /// Deletes the file of a series, if it has one.
    pub(super) fn remove(&self, key: &SeriesKey) -> io::Result<()> {
        match self.path(key).map(fs::remove_file) {
            Some(Err(error)) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Adds the hours that the files lack, and deletes the files of services that are long gone.
    ///
    /// # Errors
    /// Returns the first error, after it has tried all files.
    pub(super) fn update(
        &self,
        series: Vec<(SeriesKey, Points)>,
        now: SystemTime,
    ) -> io::Result<()> {
        let mut result = Ok(());
        for (key, hours) in series {
            if let Some(path) = self.path(&key) {
                result = result.and(extend_file(&path, hours));
            }
        }
        result.and(self.prune(now))
    }

    fn prune(&self, now: SystemTime) -> io::Result<()> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            files.push((Reverse(unix_seconds(entry.metadata()?.modified()?)), entry.path()));
        }
        files.sort();

        // Ages count from the newest file, or from now if that is earlier, so that a clock that
        // jumps ahead at boot deletes nothing.
        let newest = files.first().map_or(0, |(Reverse(modified), _)| *modified);
        let reference = newest.min(unix_seconds(now));
        for (index, (Reverse(modified), path)) in files.into_iter().enumerate() {
            if index >= MAX_FILES || reference - modified > HOURLY.retention {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Reads a file. A missing or damaged file has no points.
fn read_file(path: &Path) -> io::Result<Points> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => bytes?,
    };
    let file = GetUsageHistoryResponse::decode(bytes.as_slice()).unwrap_or_default();
    Ok(file.points.into_iter().map(|point| (point.start(), point)).collect())
}

fn extend_file(path: &Path, mut hours: Points) -> io::Result<()> {
    // An archived hour wins: since it was written, some of its intervals may have expired.
    let mut archived = read_file(path)?;
    let archived_count = archived.len();
    hours.append(&mut archived);
    if hours.len() == archived_count {
        return Ok(());
    }

    let excess = hours.len().saturating_sub(MAX_POINTS);
    let points = hours.into_values().skip(excess).collect();
    let file = GetUsageHistoryResponse { points, ..GetUsageHistoryResponse::default() };
    shoal_files::atomic::write(path, file.encode_to_vec()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn deletes_old_files_and_those_beyond_the_limit() {
        let day = Duration::from_secs(86_400);
        let now = SystemTime::UNIX_EPOCH + 1000 * day;
        for (case, recent_files, age, clock, is_kept) in [
            ("within 30 days", 1, 29, now, true),
            ("older", 1, 31, now, false),
            ("clock far ahead", 1, 29, now + 500 * day, true),
            ("too many", MAX_FILES, 1, now, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let create = |name: &str, modified| {
                fs::File::create(dir.path().join(name)).unwrap().set_modified(modified).unwrap();
            };
            (0..recent_files).for_each(|number| create(&number.to_string(), now));
            create("removed", now - age * day);

            Archive { dir: dir.path().to_owned() }.update(Vec::new(), clock).unwrap();
            assert_eq!(dir.path().join("removed").exists(), is_kept, "{case}");
            let count = fs::read_dir(dir.path()).unwrap().count();
            assert_eq!(count, recent_files + usize::from(is_kept), "{case}");
        }
    }
}
