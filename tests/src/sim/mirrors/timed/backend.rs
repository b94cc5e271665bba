//! Executes an agent's calls in the simulation. The kernels and containers keep running between
//! them, and any fault may begin there, including the agent's death.

use std::time::Duration;

use shoal_proto::v1::MirrorVerificationReport;

use super::TimedResource;
use crate::sim::mirrors::HOSTS;
use crate::sim::mirrors::drbd::{Backend, Call, ModelDriver, Outcome, Reply};
use crate::sim::mirrors::world::{Fault, World};

/// Shortest time between two saved positions of one epoch.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct TimedBackend<'a> {
    host: usize,
    resource: &'a mut TimedResource,
    world: &'a mut World,
}

impl TimedResource {
    pub(crate) fn driver<'a>(
        &'a mut self,
        host: usize,
        world: &'a mut World,
    ) -> ModelDriver<TimedBackend<'a>> {
        ModelDriver(TimedBackend { host, resource: self, world })
    }
}

impl TimedBackend<'_> {
    /// Fails once the agent is dead or blocked, so that the rest of the reconciliation has no effect.
    fn ensure_alive(&self) -> Outcome<()> {
        self.world.can_reconcile(self.host).then_some(()).ok_or("the agent is dead or blocked")
    }

    /// Fails the calls that the host's present faults keep from working.
    fn ensure_possible(&self, call: &Call) -> Outcome<()> {
        let has = |fault| self.world.has(self.host, fault);
        let needs_space = matches!(call, Call::Create { .. } | Call::Grow { .. } | Call::HasSpace);
        // On the other hosts, the page cache hides a failed disk.
        let reads_disk = *call == Call::Load && self.host < HOSTS / 2;

        if needs_space && has(Fault::FullDisk) {
            Err("no space left on device")
        } else if reads_disk && has(Fault::DiskFailure) {
            Err("I/O error")
        } else if call.needs_io() && !self.resource.is_responsive(self.host, self.world) {
            Err("the peer does not respond")
        } else {
            Ok(())
        }
    }

    /// Returns whether the call takes no time to speak of, as the routine calls of each poll do.
    fn is_instant(&self, call: &Call) -> bool {
        let is_routine =
            matches!(call, Call::SavePosition { .. } | Call::ReplaceSecret | Call::ResumeResync);
        let has_no_device = self.resource.drbd.observe(self.host).is_none();
        let is_needless =
            has_no_device && matches!(call, Call::Release | Call::Detach | Call::Remove);
        call.is_query() || is_routine || is_needless
    }

    /// Lets everything else run, so that the caller's last observation may be outdated.
    fn interleave(&mut self) -> Outcome<()> {
        if self.world.rng.chance(self.world.interruption_rate) {
            let (peer, duration) =
                (self.resource.drbd.peer(self.host), self.world.random_duration());
            match self.world.rng.below(3) {
                0 => self.world.inject(self.host, Fault::AgentCrash, duration),
                1 => self.world.inject_random(self.host),
                _ => self.world.inject_random(peer),
            }
        }
        self.resource.step(self.world);
        self.ensure_alive()
    }

    /// Returns whether the real driver writes this position now.
    fn is_position_due(&self, epoch: u64, transferred_kib: u64) -> bool {
        let last = self.resource.drbd.position(self.host);
        let due_at = self.resource.hosts[self.host].position_saved_at + POSITION_INTERVAL;
        epoch != last.epoch || (transferred_kib != last.transferred_kib && self.world.now >= due_at)
    }
}

impl Backend for TimedBackend<'_> {
    fn call(&mut self, call: Call) -> Outcome {
        self.ensure_alive()?;
        if !self.is_instant(&call) {
            self.interleave()?;
            if !matches!(call, Call::Save(_)) {
                self.world
                    .log(format_args!("{}: host-{} calls {call:?}", self.resource.name, self.host));
            }
        }
        if call == Call::Unmount {
            self.resource.drbd.stop_container(self.host);
        }
        self.ensure_possible(&call)?;

        if let Call::SavePosition { epoch, transferred_kib } = call {
            if !self.is_position_due(epoch, transferred_kib) {
                return Ok(Reply::Done);
            }
            self.resource.hosts[self.host].position_saved_at = self.world.now;
        }
        if call == Call::Observe {
            self.resource.hosts[self.host].observed = self.resource.state(self.host);
        }
        self.resource.drbd.execute(self.host, &call)
    }

    fn verify(&mut self, run: u32) -> Outcome<MirrorVerificationReport> {
        self.ensure_alive()?;
        Ok(self.resource.scan(self.host, run, self.world))
    }

    fn recheck(&mut self, run: u32, blocks: &[u64]) -> Outcome<MirrorVerificationReport> {
        self.call(Call::ReadBlock(0))?;
        Ok(self.resource.recheck(self.host, run, blocks, self.world))
    }
}
