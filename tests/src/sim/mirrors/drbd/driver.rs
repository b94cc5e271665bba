//! The product's [`Driver`], made of the model's [`Call`]s. Anything may happen between two calls.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use shoal_mirror::{Contents, Driver, Link, Promotion, SavedState};
use shoal_proto::stable_hash;
use shoal_proto::v1::{MirrorPosition, MirrorReport, MirrorVerificationReport};
use shoal_proto::volume::mirror::BLOCK_BYTES;

use super::calls::{Call, Observation, Outcome, Reply};
use crate::sim::mirrors::ledger::COLD_BLOCK;

const UNEXPECTED: &str = "the model gave an unexpected reply";

/// Decides when the calls of one agent reach the model.
pub(crate) trait Backend {
    fn call(&mut self, call: Call) -> Outcome;

    /// Compares the copies in one step.
    fn verify(&mut self, run: u32) -> Outcome<MirrorVerificationReport> {
        let Reply::Differs(differs) = self.call(Call::CompareColdBlock)? else {
            return Err(UNEXPECTED);
        };
        Ok(MirrorVerificationReport {
            run,
            finished: true,
            differing_bytes: if differs { BLOCK_BYTES } else { 0 },
            suspect_blocks: Vec::from_iter(differs.then_some(COLD_BLOCK as u64)),
            ..MirrorVerificationReport::default()
        })
    }

    /// Reads the blocks once, as if no write could change them.
    fn recheck(&mut self, run: u32, blocks: &[u64]) -> Outcome<MirrorVerificationReport> {
        let mut report = MirrorVerificationReport { run, ..MirrorVerificationReport::default() };
        (report.rechecking, report.finished) = (true, true);
        for block in blocks {
            let Reply::Block(contents) = self.call(Call::ReadBlock(*block as usize))? else {
                return Err(UNEXPECTED);
            };
            report.checksums.insert(*block, contents.into());
        }
        Ok(report)
    }
}

pub(crate) struct ModelDriver<B>(pub(crate) B);

pub(crate) fn overlay_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::from([169, 254, 192, 1 + host as u8])
}

impl<B: Backend> ModelDriver<B> {
    fn run<const COUNT: usize>(&mut self, calls: [Call; COUNT]) -> Outcome<()> {
        calls.into_iter().try_for_each(|call| self.0.call(call).map(drop))
    }
}

impl From<Observation> for MirrorReport {
    fn from(device: Observation) -> Self {
        Self {
            attachment_id: device.attachment.to_string(),
            primary: device.is_primary,
            suspended: device.is_suspended,
            connection: device.connection.into(),
            disk: device.disk.into(),
            peer_disk: device.peer_disk.into(),
            resync_percent: device.is_sync_source.then_some(50),
            size_bytes: device.size_bytes,
            transferred_kib: device.transferred_kib,
            mounted: device.is_mounted,
            ..Self::default()
        }
    }
}

impl<B: Backend> Driver for ModelDriver<B> {
    type Error = &'static str;

    fn load(&mut self) -> Outcome<SavedState> {
        match self.0.call(Call::Load)? {
            Reply::Saved(state) => Ok(Arc::unwrap_or_clone(state)),
            _ => Err(UNEXPECTED),
        }
    }

    fn save(&mut self, state: &SavedState) -> Outcome<()> {
        self.run([Call::Save(Arc::new(state.clone()))])
    }

    fn observe(&mut self) -> Outcome<Option<MirrorReport>> {
        match self.0.call(Call::Observe)? {
            Reply::Device(device) => Ok(device.map(MirrorReport::from)),
            _ => Err(UNEXPECTED),
        }
    }

    fn create(&mut self, size_bytes: u64, contents: Contents) -> Outcome<()> {
        self.run([Call::Create { size_bytes, contents }])
    }

    fn attach(&mut self) -> Outcome<()> {
        self.run([Call::Attach])
    }

    fn connect(&mut self, link: &Link<'_>) -> Outcome<()> {
        let IpAddr::V4(address) = link.peer.ip() else { return Err("no route to the peer") };
        let peer = usize::from(address.octets()[3] - 1);
        self.run([Call::Connect { peer, port: link.peer.port(), secret: stable_hash(link.secret) }])
    }

    fn forbid_reconnection(&mut self) -> Outcome<()> {
        self.run([Call::ReplaceSecret, Call::ResumeResync])
    }

    fn disconnect(&mut self) -> Outcome<()> {
        self.run([Call::Disconnect])
    }

    fn begin_generation(&mut self) -> Outcome<()> {
        self.run([Call::BeginGeneration])
    }

    fn mark_all_blocks(&mut self) -> Outcome<()> {
        self.run([Call::MarkAllBlocks])
    }

    fn flush(&mut self) -> Outcome<()> {
        self.run([Call::Flush])
    }

    fn save_position(&mut self, epoch: u64, transferred_kib: u64) -> Outcome<()> {
        self.run([Call::SavePosition { epoch, transferred_kib }])
    }

    fn position(&mut self) -> Outcome<MirrorPosition> {
        match self.0.call(Call::Position)? {
            Reply::Position(position) => Ok(position),
            _ => Err(UNEXPECTED),
        }
    }

    fn verify(&mut self, run: u32) -> Outcome<MirrorVerificationReport> {
        self.0.verify(run)
    }

    fn recheck(&mut self, run: u32, blocks: &[u64]) -> Outcome<MirrorVerificationReport> {
        self.0.recheck(run, blocks)
    }

    fn resume(&mut self) -> Outcome<()> {
        self.run([Call::Resume])
    }

    fn promote(&mut self, promotion: Promotion) -> Outcome<()> {
        self.run([Call::Promote(promotion)])
    }

    fn format(&mut self) -> Outcome<()> {
        self.run([Call::Format])
    }

    fn mount(&mut self) -> Outcome<()> {
        self.run([Call::Mount])
    }

    fn repair_filesystem(&mut self) -> Outcome<()> {
        self.run([Call::Unmount])
    }

    fn has_space(&mut self, _: u64) -> bool {
        self.run([Call::HasSpace]).is_ok()
    }

    fn grow(&mut self, size_bytes: u64) -> Outcome<()> {
        self.run([Call::Grow { size_bytes }])
    }

    fn match_primary_size(&mut self, size_bytes: u64) -> Outcome<()> {
        self.run([Call::MatchPrimarySize { size_bytes }])
    }

    fn demote(&mut self) -> Outcome<()> {
        self.run([Call::Unmount, Call::Demote])
    }

    fn release(&mut self) -> Outcome<()> {
        self.run([Call::Release])
    }

    fn tear_down(&mut self) -> Outcome<()> {
        self.run([Call::Release, Call::Detach, Call::Remove])
    }
}
