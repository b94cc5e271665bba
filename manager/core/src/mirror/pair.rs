//! A mirror's record together with what its two nodes have reported.

use shoal_proto::NodeId;
use shoal_proto::v1::{MirrorReport, MirrorState, NodeState, VolumeMirror};

use crate::store::{Node, Store, Volume};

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
        Self { current: last.filter(|one| one.epoch == mirror.epoch && side.is_ready()), ..side }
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

    pub(super) fn standby_name(&self) -> &'a str {
        self.mirror.standby.as_ref().map_or("", |standby| &standby.node_name)
    }

    pub(super) fn failures(&self) -> u32 {
        self.mirror.standby.as_ref().map_or(0, |standby| standby.failures)
    }

    /// Returns whether the standby's `report` is about the recorded attachment. Any other may have
    /// missed writes, because the primary is not suspended when the standby's disk fails.
    pub(super) fn is_recorded(&self, report: &MirrorReport) -> bool {
        let recorded = self.mirror.standby.as_ref().map(|standby| &standby.attachment_id);
        !report.attachment_id.is_empty() && recorded == Some(&report.attachment_id)
    }

    /// Returns whether the standby's `report` shows a copy with every acknowledged write.
    pub(super) fn is_promotable(&self, report: &MirrorReport) -> bool {
        use MirrorState::{FailingOver, Protected, Switching};
        matches!(self.mirror.state(), Protected | FailingOver | Switching)
            && !self.mirror.restored
            && report.is_up_to_date()
            && self.is_recorded(report)
    }

    pub(super) fn is_protected(&self) -> bool {
        self.mirror.state() == MirrorState::Protected
            && self.standby.seems(|report| self.is_promotable(report) && report.is_connected())
    }

    pub(super) fn can_switch(&self) -> bool {
        self.is_protected() && self.primary.seems(|one| one.mounted && one.has_current_peer())
    }

    /// Returns the node that lacks the disk space for the size that the volume asks for. An absent
    /// standby does not hold up the growth.
    pub(super) fn growth_blocker(&self) -> Option<&'a str> {
        let fits = |report: &MirrorReport| report.growable_bytes == self.volume.mirror_bytes;
        if !self.primary.seems(fits) {
            return Some(&self.volume.node_name);
        }
        self.standby.seems(|one| one.is_attached() && !fits(one)).then(|| self.standby_name())
    }

    pub(super) fn can_grow(&self) -> bool {
        self.volume.mirror_bytes > self.mirror.size_bytes && self.growth_blocker().is_none()
    }
}
