//! The state that a node keeps about an image, to remove it when no deploy needs it. Does no I/O.
//!
//! The leader forgets a revision when it expires, so the node records its responses until then.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use shoal_proto::v1::BuiltImageUse;

use crate::oci::reference::Reference;

/// Time that a deploy may take from building an image to committing it.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time after which a deploy counts as abandoned, even if it had a long build or asked a question.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The relation of an image to deploys. The default is an image that is never removed for its age.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Retention {
    /// When this node created the image, while a deploy may still be about to commit it.
    created_at: Option<SystemTime>,
    /// The ID of the cluster in which a deploy built the image. No other cluster may remove it.
    cluster: Option<String>,
    /// Whether a deploy has built the image since the last response of a leader.
    is_new_deploy_build: bool,
    /// The fully qualified tags of the deploys that may still commit the image.
    pending_tags: BTreeSet<String>,
    /// Whether a revision has ever had the image.
    pub(crate) was_deployed: bool,
    /// The fully qualified tags under which deploys built the image.
    deploy_tags: BTreeSet<String>,
    /// The fully qualified tags that a user has added, or given to a build or a commit.
    user_tags: BTreeSet<String>,
    /// See [`BuiltImageUse::recent_in`].
    pub(crate) recent_in: Vec<String>,
}

impl Retention {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Records that this node has created the image, possibly again from the build cache. Its
    /// `names` count as a user's until a deploy that has built them commits or times out.
    pub(crate) fn record_creation(&mut self, names: &[Reference], now: SystemTime) {
        self.created_at = Some(now);
        for name in names.iter().map(Reference::to_string) {
            self.deploy_tags.remove(&name);
        }
    }

    /// Records that the creation was part of a deploy, which may never commit it. `tags` are the
    /// names of its services' images.
    pub(crate) fn record_deploy_build(&mut self, tags: &[Reference]) {
        self.is_new_deploy_build = true;
        self.pending_tags.extend(tags.iter().map(Reference::to_string));
    }

    pub(crate) fn record_user_tag(&mut self, tag: &Reference) {
        self.user_tags.insert(tag.to_string());
    }

    /// Records a response of the leader of `cluster`.
    pub(crate) fn record_use(&mut self, cluster: &str, usage: &BuiltImageUse, now: SystemTime) {
        let is_new_deploy_build = std::mem::take(&mut self.is_new_deploy_build);
        if self.cluster.as_deref() != Some(cluster) {
            self.cluster = (usage.from_deploy || is_new_deploy_build).then(|| cluster.to_owned());
            self.deploy_tags.clear();
            self.pending_tags.retain(|_| is_new_deploy_build);
        }
        self.recent_in.clone_from(&usage.recent_in);

        // An older revision proves nothing about a rebuild of its image, as after a revert.
        let is_first_deploy = usage.revision_version > 0 && !self.was_deployed;
        let is_committed = is_first_deploy || !usage.recent_in.is_empty();
        self.was_deployed |= usage.revision_version > 0;
        if is_committed || !self.is_newer_than(COMMIT_TIMEOUT, now) {
            self.deploy_tags.append(&mut self.pending_tags);
            self.deploy_tags.extend(usage.deploy_tags.iter().cloned());
        }
        if is_committed || !self.may_be_committed(now) {
            self.created_at = None;
        }
    }

    /// Returns whether a slow deploy may still commit the image.
    pub(crate) fn may_be_committed(&self, now: SystemTime) -> bool {
        self.is_newer_than(ABANDON_TIMEOUT, now)
    }

    /// Returns whether a user has given the image the fully qualified `tag`.
    pub(crate) fn is_user_tag(&self, tag: &str) -> bool {
        self.user_tags.contains(tag)
    }

    /// Returns whether only a deploy has given the image the fully qualified `tag`.
    pub(crate) fn is_deploy_tag(&self, tag: &str) -> bool {
        self.deploy_tags.contains(tag) && !self.user_tags.contains(tag)
    }

    /// Returns whether a deploy built the image, and at most older revisions need it. An image that
    /// has not been committed is kept for `grace`.
    pub(crate) fn is_superseded(&self, grace: Duration, now: SystemTime) -> bool {
        self.cluster.is_some() && self.recent_in.is_empty() && !self.is_newer_than(grace, now)
    }

    fn is_newer_than(&self, age: Duration, now: SystemTime) -> bool {
        self.created_at.is_some_and(|at| now.duration_since(at).unwrap_or_default() < age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: &str = "docker.io/library/shop-web:latest";

    #[test]
    fn slow_deploy_may_commit_for_a_day() {
        let built_at = SystemTime::UNIX_EPOCH;
        for (age, revision_version, expected) in
            [(COMMIT_TIMEOUT, 0, true), (COMMIT_TIMEOUT, 1, false), (ABANDON_TIMEOUT, 0, false)]
        {
            let mut retention = Retention::default();
            retention.record_creation(&[], built_at);

            let usage = BuiltImageUse { revision_version, ..BuiltImageUse::default() };
            retention.record_use("a", &usage, built_at + age);
            assert_eq!(retention.may_be_committed(built_at + age), expected, "{age:?}");
        }
    }

    #[test]
    fn only_what_a_deploy_has_built_and_left_behind_is_superseded() {
        // The events, whether the image is then superseded, and whether its tag is a deploy's.
        for (events, expected) in [
            ("build", (false, false)),
            ("build hour unknown", (false, false)),
            ("build expired", (false, false)),
            ("build hour expired", (true, false)),
            ("build current", (false, true)),
            ("build current old", (true, true)),
            ("build current unknown", (true, true)),
            ("build current old build old", (false, false)),
            ("build current tag old", (true, false)),
            ("build current other-cluster", (false, false)),
            ("build old", (true, true)),
            ("build for-deploy unknown", (false, false)),
            ("build for-deploy unknown hour unknown", (true, true)),
            ("build for-deploy hour unknown", (true, true)),
            ("build for-deploy tag hour unknown", (true, false)),
            ("build for-deploy unknown hour other-cluster", (false, false)),
            ("old", (true, true)),
        ] {
            let (mut retention, mut now) = (Retention::default(), SystemTime::UNIX_EPOCH);
            let unknown = BuiltImageUse::default();
            let expired = BuiltImageUse { from_deploy: true, ..unknown.clone() };
            let deploy_tags = vec![TAG.to_owned()];
            let old = BuiltImageUse { deploy_tags, revision_version: 1, ..expired.clone() };
            let current = BuiltImageUse { recent_in: vec!["shop".to_owned()], ..old.clone() };

            for event in events.split(' ') {
                match event {
                    "build" => retention.record_creation(&[TAG.parse().unwrap()], now),
                    "for-deploy" => retention.record_deploy_build(&[TAG.parse().unwrap()]),
                    "tag" => retention.record_user_tag(&TAG.parse().unwrap()),
                    "hour" => now += COMMIT_TIMEOUT,
                    "unknown" => retention.record_use("a", &unknown, now),
                    "expired" => retention.record_use("a", &expired, now),
                    "old" => retention.record_use("a", &old, now),
                    "current" => retention.record_use("a", &current, now),
                    _ => retention.record_use("b", &unknown, now),
                }
            }

            let is_superseded = retention.is_superseded(COMMIT_TIMEOUT, now);
            assert_eq!((is_superseded, retention.is_deploy_tag(TAG)), expected, "{events}");
        }
    }
}
