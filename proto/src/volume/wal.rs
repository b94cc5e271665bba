//! The repository of a continuous backup, as nodes write it and managers read it
//! (docs/internals/continuous-backups.md#the-repository).
//!
//! Stored backups depend on the names and tags here, so none of them may change.

mod signature;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::v1::{
    BackupPolicy, BackupSecrets, ContinuousBackup, ReadSnapshotsRequest, VolumeSnapshot, WalBase,
    WalChain,
};
pub use signature::{SigningKey, is_public_key, trusted_parts};

/// The name of the log's restic repository, inside the repository of its volume.
pub const REPOSITORY_DIR: &str = "_wal";
/// How far back every instant can be restored.
pub const WINDOW: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time within which PostgreSQL writes a commit to its log. Asynchronous commits take up to 600 ms
/// by default (PostgreSQL manual, "Asynchronous Commit").
pub const COMMIT_DELAY: Duration = Duration::from_secs(1);

/// Returns the location and the secrets of the log's repository, given those of its volume.
#[must_use]
pub fn repository(location: &str, secrets: &BackupSecrets) -> ReadSnapshotsRequest {
    let mut secrets = secrets.clone();
    for earlier in &mut secrets.earlier {
        earlier.location = format!("{}/{REPOSITORY_DIR}", earlier.location);
    }
    ReadSnapshotsRequest {
        location: format!("{location}/{REPOSITORY_DIR}"),
        secrets: Some(secrets),
    }
}

impl BackupPolicy {
    /// Returns whether the policy saves a database's log.
    #[must_use]
    pub fn is_continuous(&self) -> bool {
        self.continuous() != ContinuousBackup::Unspecified
    }
}

impl WalChain {
    /// Returns the position up to which the chain has been saved.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.cursor.map_or(0, |cursor| cursor.end)
    }
}

impl WalBase {
    /// Formats the value of a snapshot's tag.
    #[must_use]
    pub fn to_tag(&self) -> String {
        format!("{}:{}", self.chain, self.position)
    }

    /// Parses the value of a snapshot's tag.
    #[must_use]
    pub fn from_tag(tag: &str) -> Option<Self> {
        let (chain, position) = tag.split_once(':')?;
        Some(Self { chain: chain.to_owned(), position: position.parse().ok()? })
    }
}

/// A snapshot in the log's repository. It has the log of one chain from `start` up to `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The snapshot's ID. Empty before the upload.
    pub id: String,
    /// The chain's ID.
    pub chain: String,
    /// The position of the first byte.
    pub start: u64,
    /// The position after the last record.
    pub end: u64,
    /// The chain has all commits up to this time before `end`.
    pub until: SystemTime,
    /// Full name of the service that ran the database. Empty if it is unknown.
    pub service: String,
    /// The revisions of the stacks that used the volume, as in a snapshot of its files.
    pub revisions: String,
    /// The digest of the files with the log up to `end`. The snapshot may have later files too.
    pub digest: String,
    /// The public key of the node that has saved the part, in hex.
    pub signer: String,
    /// The signature of all fields above but `id`, in hex.
    pub signature: String,
}

impl Part {
    fn until_millis(&self) -> u128 {
        self.until.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
    }

    /// Returns the tags that describe the part, apart from its revisions.
    #[must_use]
    pub fn labels(&self) -> BTreeMap<String, String> {
        let labels = [
            ("chain", self.chain.clone()),
            ("start", self.start.to_string()),
            ("end", self.end.to_string()),
            ("until", self.until_millis().to_string()),
            ("service", self.service.clone()),
            ("digest", self.digest.clone()),
            ("signer", self.signer.clone()),
            ("signature", self.signature.clone()),
        ];
        labels.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Reads the tags of a listed snapshot. Returns `None` unless they describe a part.
    #[must_use]
    pub fn from_snapshot(snapshot: &VolumeSnapshot) -> Option<Self> {
        let number = |key: &str| snapshot.labels.get(key)?.parse::<u64>().ok();
        let text = |key: &str| snapshot.labels.get(key).cloned().unwrap_or_default();
        Some(Self {
            id: snapshot.id.clone(),
            chain: snapshot.labels.get("chain")?.clone(),
            start: number("start")?,
            end: number("end")?,
            until: UNIX_EPOCH.checked_add(Duration::from_millis(number("until")?))?,
            service: text("service"),
            revisions: snapshot.revisions.clone(),
            digest: text("digest"),
            signer: text("signer"),
            signature: text("signature"),
        })
    }
}

impl Default for Part {
    fn default() -> Self {
        Self {
            id: String::new(),
            chain: String::new(),
            start: 0,
            end: 0,
            until: UNIX_EPOCH,
            service: String::new(),
            revisions: String::new(),
            digest: String::new(),
            signer: String::new(),
            signature: String::new(),
        }
    }
}

/// Returns the fewest parts that continue the log of `base` without a gap, in the order of the log.
#[must_use]
pub fn continuation<'a>(parts: &'a [Part], base: &WalBase) -> Vec<&'a Part> {
    let mut candidates: Vec<&Part> = parts.iter().filter(|part| part.chain == base.chain).collect();
    candidates.sort_by_key(|part| part.start);
    let mut candidates = candidates.into_iter().peekable();

    let mut chosen = Vec::new();
    let mut position = base.position;
    loop {
        let adjoining = std::iter::from_fn(|| candidates.next_if(|part| part.start <= position));
        let longest = adjoining.max_by_key(|part| (part.end, part.until));
        let Some(part) = longest.filter(|part| part.end > position) else { return chosen };
        position = part.end;
        chosen.push(part);
    }
}

/// Returns the position up to which `parts` continue the log of `base` without a gap.
#[must_use]
pub fn reach(parts: &[Part], base: &WalBase) -> u64 {
    continuation(parts, base).last().map_or(base.position, |part| part.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn part(chain: &str, start: u64, end: u64) -> Part {
        Part {
            id: format!("{start}-{end}"),
            chain: chain.to_owned(),
            start,
            end,
            until: UNIX_EPOCH + Duration::from_millis(end),
            service: "shop_db".to_owned(),
            revisions: "shop:3".to_owned(),
            digest: "d1".to_owned(),
            ..Part::default()
        }
    }

    #[test]
    fn continuation_takes_the_longest_parts_and_ends_at_a_gap() {
        let ranges = [(10, 20), (0, 10), (0, 5), (10, 15), (18, 30), (31, 40)];
        let mut parts = Vec::from(ranges.map(|(start, end)| part("a", start, end)));
        parts.push(part("b", 30, 31));

        for (position, expected) in
            [(0, "0-10 10-20 18-30"), (10, "10-20 18-30"), (19, "18-30"), (30, ""), (31, "31-40")]
        {
            let found = continuation(&parts, &WalBase { chain: "a".to_owned(), position });
            let ids: Vec<&str> = found.iter().map(|part| part.id.as_str()).collect();
            assert_eq!(ids.join(" "), expected, "from {position}");
        }
    }

    #[test]
    fn tags_keep_a_part_and_a_base() {
        let part = SigningKey::from_seed([1; 32]).sign(part("a", 8, u64::from(u32::MAX) + 8));
        let snapshot = VolumeSnapshot {
            id: part.id.clone(),
            labels: part.labels(),
            revisions: part.revisions.clone(),
            ..VolumeSnapshot::default()
        };
        assert_eq!(Part::from_snapshot(&snapshot), Some(part));
        assert_eq!(Part::from_snapshot(&VolumeSnapshot::default()), None);

        let base = WalBase { chain: "a".to_owned(), position: 8 };
        assert_eq!(WalBase::from_tag(&base.to_tag()), Some(base));
    }
}
