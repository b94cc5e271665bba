//! A mirror's record together with what its two nodes have reported.

use shoal_proto::NodeId;
use shoal_proto::v1::{MirrorReport, MirrorState, NodeState, VolumeMirror};

use crate::store::{Node, Store, Volume};
use crate::volume::choice::{self, Flaw};
use crate::volume::difference;

/// One of the two nodes of a mirror.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    /// `None` if the node was removed, or the mirror has no standby.
    pub(super) node: Option<&'a Node>,
    /// The node's last report, which may be outdated. No loss of data may depend on it.
    pub(super) last: Option<&'a MirrorReport>,
    /// The report of a ready node in the record's epoch.
    pub(super) current: Option<&'a MirrorReport>,
}

impl<'a> Side<'a> {
    fn new(store: &'a Store, id: Option<NodeId>, mirror: &VolumeMirror) -> Self {
        let node = id.and_then(|id| store.node(id)).map(|node| &**node);
        let last = node.and_then(|node| node.status.mirrors.get(&mirror.id));
        let side = Self { node, last, current: None };
        Self {
            current: last.filter(|report| report.epoch == mirror.epoch && side.is_ready()),
            ..side
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.node.is_some_and(|node| node.status.state() == NodeState::Ready)
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.node.is_some_and(Node::is_shutting_down)
    }

    /// Returns whether there is a report in the record's epoch, and it satisfies `test`.
    pub(super) fn confirms(&self, test: impl FnOnce(&MirrorReport) -> bool) -> bool {
        self.current.is_some_and(test)
    }

    /// Returns whether the node is ready and its last report, of any epoch, satisfies `test`.
    pub(super) fn seems(&self, test: impl FnOnce(&MirrorReport) -> bool) -> bool {
        self.is_ready() && self.last.is_some_and(test)
    }

    /// Returns the error that a ready node reports.
    pub(super) fn error(&self) -> Option<&'a str> {
        Some(self.last?.error.as_str()).filter(|error| !error.is_empty() && self.is_ready())
    }
}

/// A mirror and its nodes.
pub(super) struct Pair<'a> {
    pub(super) volume: &'a Volume,
    pub(super) mirror: &'a VolumeMirror,
    pub(super) primary: Side<'a>,
    pub(super) standby: Side<'a>,
}

impl<'a> Pair<'a> {
    pub(super) fn new(store: &'a Store, volume: &'a Volume) -> Option<Self> {
        let mirror = volume.mirror.as_ref()?;
        let side = |id| Side::new(store, id, mirror);
        Some(Self { volume, mirror, primary: side(volume.node), standby: side(volume.standby()) })
    }

    /// Returns whether a verification has found a difference that is not repaired yet.
    pub(super) fn differs(&self) -> bool {
        difference::differs(self.mirror)
    }

    /// Returns whether the standby was admitted without a comparison of the copies, and no
    /// verification has followed.
    pub(super) fn is_unverified(&self) -> bool {
        choice::doubt(self.mirror) == Some(Flaw::Unverified)
    }

    /// Returns whether the standby has the blocks that may have to repair the primary's copy.
    pub(super) fn needs_standby_for_repair(&self) -> bool {
        self.differs() && !self.trusts(self.primary)
    }

    /// Returns whether an operator has chosen the copy on `side` to repair a difference.
    pub(super) fn trusts(&self, side: Side<'_>) -> bool {
        self.differs()
            && side.node.is_some_and(|node| node.id.to_string() == self.mirror.trusted_node_id)
    }

    /// Returns whether the primary's disk has stalled. Its agent may have hung since it said so.
    pub(super) fn is_stalled(&self) -> bool {
        self.primary.last.is_some_and(|report| report.stalled)
    }

    /// Returns whether the primary's disk has failed or was attached again, so that it cannot serve
    /// by itself.
    pub(super) fn has_primary_restarted(&self) -> bool {
        self.primary.confirms(|report| {
            let recorded = &self.mirror.primary_attachment_id;
            let is_recorded = !recorded.is_empty() && report.attachment_id == *recorded;
            let has_kept_disk = is_recorded && report.is_attached();
            !report.primary && !report.is_connected() && !has_kept_disk
        })
    }

    pub(super) fn is_primary_behind(&self) -> bool {
        choice::is_primary_behind(self.mirror, self.primary.last, self.standby.last)
    }

    pub(super) fn standby_name(&self) -> &'a str {
        self.mirror.standby.as_ref().map_or("", |standby| &standby.node_name)
    }

    pub(super) fn failures(&self) -> u32 {
        self.mirror.standby.as_ref().map_or(0, |standby| standby.failures)
    }

    pub(super) fn is_recorded(&self, report: &MirrorReport) -> bool {
        choice::is_recorded(self.mirror, report)
    }

    pub(super) fn is_promotable(&self, report: &MirrorReport) -> bool {
        choice::is_promotable(self.mirror, report)
    }

    pub(super) fn is_protected(&self) -> bool {
        self.has_promotable_standby() && !self.differs()
    }

    /// Returns whether both copies say that a promotable standby receives the writes. The primary's
    /// device also works while its agent is down.
    fn has_promotable_standby(&self) -> bool {
        self.mirror.state() == MirrorState::Protected
            && self.standby.seems(|report| self.is_promotable(report) && report.is_connected())
            && self.primary.last.is_some_and(MirrorReport::has_current_peer)
    }

    /// Returns whether the primary serves, and its writes reach a promotable standby.
    pub(super) fn is_replicating(&self) -> bool {
        self.has_promotable_standby() && self.primary.seems(|report| report.mounted)
    }

    /// Returns whether both nodes confirm that the recorded standby is connected to the primary.
    pub(super) fn is_connected(&self) -> bool {
        let is_connected = |report: &MirrorReport| report.is_connected() && report.is_attached();
        self.primary.confirms(is_connected)
            && self.standby.confirms(|report| is_connected(report) && self.is_recorded(report))
    }

    /// Returns the node that lacks the disk space for the size that the volume asks for. An absent
    /// standby does not hold up the growth.
    fn growth_blocker(&self) -> Option<&'a str> {
        let fits = |report: &MirrorReport| report.growable_bytes == self.volume.mirror_bytes;
        if !self.primary.seems(fits) {
            return Some(&self.volume.node_name);
        }
        self.standby
            .seems(|report| report.is_attached() && !fits(report))
            .then(|| self.standby_name())
    }

    /// Returns the node that has reported that it lacks the disk space for the requested size.
    pub(super) fn node_without_space(&self) -> Option<&'a str> {
        let has_refused = |report: &MirrorReport| {
            report.is_attached() && report.growable_bytes == self.mirror.size_bytes
        };
        if self.primary.seems(has_refused) {
            return Some(&self.volume.node_name);
        }
        self.standby.seems(has_refused).then(|| self.standby_name())
    }

    pub(super) fn can_grow(&self) -> bool {
        self.volume.mirror_bytes > self.mirror.size_bytes
            && self.growth_blocker().is_none()
            && !self.needs_standby_for_repair()
    }
}
