//! Lists the snapshots of one repository, and names the snapshot files that restic cannot read.
//!
//! Up to 0.19, `restic snapshots` omits such a file, or even all files after a failed request, and
//! exits with 0. Later versions fail instead. Either way, the result is compared with the names of
//! the files.

use std::collections::BTreeSet;
use std::fmt;

use shoal_proto::v1::VolumeSnapshot;

use super::BackupError;
use super::restic::{EXIT_FAILURE, Restic};
use super::snapshots::{self, Listed, MAX_IDS};

/// Maximum number of runs that search for the unreadable files.
const MAX_LOADS: usize = 64;
/// Maximum number of files that a message names.
const MAX_NAMED: usize = 3;

/// The contents of a repository.
#[derive(Default)]
pub(crate) struct Listing {
    /// The readable snapshots, oldest first.
    pub(crate) snapshots: Vec<VolumeSnapshot>,
    pub(super) unreadable: Option<UnreadableSnapshots>,
}

impl Listing {
    /// Returns what the user must know before choosing from the snapshots.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.unreadable.iter().map(ToString::to_string).collect()
    }
}

/// Snapshot files that are damaged or forged. restic can neither date nor delete them.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) struct UnreadableSnapshots {
    location: String,
    pub(super) ids: Vec<String>,
}

impl fmt::Display for UnreadableSnapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.ids[..self.ids.len().min(MAX_NAMED)].join(", ");
        write!(f, "cannot read the snapshot {named}")?;
        if self.ids.len() > MAX_NAMED {
            write!(f, " and {} more", self.ids.len() - MAX_NAMED)?;
        }
        write!(
            f,
            ", which may be the newest; expired backups free no space until you replace or delete \
             its file in {}/snapshots",
            self.location
        )
    }
}

/// Lists one repository. Takes no lock, so that read access is enough.
pub(super) async fn list(restic: &Restic<'_>) -> Result<Listing, BackupError> {
    let done = restic.output(&["snapshots", "--no-lock", "--json"], None).await?;
    let is_complete = done.code == 0 && !done.has_warnings;
    let mut listed = match done.code {
        EXIT_FAILURE => Vec::new(),
        _ => snapshots::parse(&done.success()?)?,
    };
    if is_complete {
        return Ok(Listing { snapshots: snapshots::restorable(listed), unreadable: None });
    }

    // A second attempt tells a damaged file from a failed request, or from a snapshot that is new.
    let files = restic.run(&["list", "snapshots", "--no-lock", "--quiet"]).await?;
    let mut search = Search::new(files.lines(), &listed);
    while let Some(ids) = search.next_batch() {
        let mut args = vec!["snapshots", "--no-lock", "--json", "--"];
        args.extend(ids.iter().map(String::as_str));
        let done = restic.output(&args, None).await?;
        if done.code == EXIT_FAILURE && search.loads < MAX_LOADS {
            search.failed(ids);
        } else {
            let loaded = snapshots::parse(&done.success()?)?;
            search.loaded(ids, &loaded);
            listed.extend(loaded);
        }
    }

    let ids = search.unreadable;
    let location = restic.location.clone();
    let unreadable = (!ids.is_empty()).then_some(UnreadableSnapshots { location, ids });
    Ok(Listing { snapshots: snapshots::restorable(listed), unreadable })
}

/// Finds the unreadable files by halving each batch that restic fails to load.
struct Search {
    pending: Vec<Vec<String>>,
    unreadable: Vec<String>,
    loads: usize,
}

impl Search {
    /// Starts a search among the `files` that are not `listed`.
    fn new<'a>(files: impl Iterator<Item = &'a str>, listed: &[Listed]) -> Self {
        let missing = without(files.map(str::to_owned).collect(), listed);
        let pending = missing.chunks(MAX_IDS).map(<[String]>::to_vec).collect();
        Self { pending, unreadable: Vec::new(), loads: 0 }
    }

    fn next_batch(&mut self) -> Option<Vec<String>> {
        self.loads += 1;
        self.pending.pop()
    }

    fn failed(&mut self, mut ids: Vec<String>) {
        if ids.len() == 1 {
            self.unreadable.extend(ids);
        } else {
            self.pending.extend([ids.split_off(ids.len() / 2), ids]);
        }
    }

    fn loaded(&mut self, ids: Vec<String>, loaded: &[Listed]) {
        self.unreadable.extend(without(ids, loaded));
    }
}

fn without(mut ids: Vec<String>, listed: &[Listed]) -> Vec<String> {
    let known: BTreeSet<&str> = listed.iter().map(|snapshot| snapshot.id.as_str()).collect();
    ids.retain(|id| !known.contains(id.as_str()));
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_damaged_files_whether_restic_skips_them_or_fails() {
        let files: Vec<String> = (0..1500).map(|number| format!("{number:04}")).collect();
        let damaged = ["0000", "0777", "1499"];
        let is_damaged = |id: &String| damaged.contains(&id.as_str());

        for fails in [false, true] {
            let mut search = Search::new(files.iter().map(String::as_str), &[]);
            let mut found = 0;
            while let Some(ids) = search.next_batch() {
                if fails && ids.iter().any(is_damaged) {
                    search.failed(ids);
                    continue;
                }
                let intact = ids.iter().filter(|id| !is_damaged(id));
                let loaded: Vec<Listed> = intact.map(|id| Listed::with_id(id)).collect();
                found += loaded.len();
                search.loaded(ids, &loaded);
            }

            search.unreadable.sort();
            assert_eq!(search.unreadable, damaged);
            assert_eq!(found, files.len() - damaged.len());
            assert!(search.loads <= MAX_LOADS, "{}", search.loads);
        }
    }
}
