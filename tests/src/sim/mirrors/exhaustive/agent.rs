//! Runs the product's [`reconcile`] one call at a time.
//!
//! The function cannot be suspended, but it is deterministic. A point in its execution is therefore
//! the record and the replies so far, and replaying those gives the next call.

use ahash::HashMap;
use shoal_mirror::{Assignment, reconcile};

use super::state::{Action, State, System, VolumeState};
use super::table::{Id, Message, Table};
use crate::sim::mirrors::drbd::{Backend, Call, ModelDriver, Outcome, Reply, overlay_address};

/// A point in a reconciliation.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Point {
    record: Id,
    host: usize,
    /// The point before this, and the reply that has led here.
    previous: Option<(Id, Id)>,
}

/// The agent's next action at a point.
#[derive(Clone)]
enum Next {
    Call(Call),
    Report(Id),
}

/// Where a step of an agent ends.
#[derive(Clone, Copy)]
pub(super) enum Progress {
    At(Id),
    Reported(Id),
}

#[derive(Default)]
pub(super) struct Agents {
    points: Table<Point>,
    replies: Table<Outcome>,
    nexts: HashMap<Id, Next>,
    /// The results of [`System::step`].
    steps: HashMap<(Id, Id), (Id, Progress)>,
}

/// Repeats the replies of a reconciliation, and notes the call that follows them.
struct Replay<I> {
    replies: I,
    next: Option<Call>,
}

impl<I: Iterator<Item = Outcome>> Backend for Replay<I> {
    fn call(&mut self, call: Call) -> Outcome {
        self.replies.next().unwrap_or_else(|| {
            self.next.get_or_insert(call);
            Err("the call is not due yet")
        })
    }
}

impl System {
    pub(super) fn agent_steps(
        &mut self,
        state: &State,
        index: usize,
        host: usize,
        steps: &mut Vec<(Action, State)>,
    ) {
        let volume = state.volumes[index];
        let changed = |edit: &dyn Fn(&mut VolumeState), mut next: State| {
            edit(&mut next.volumes[index]);
            next
        };
        let hold = |own: &mut VolumeState| own.held[host] = Some(own.record);
        match (volume.held[host], self.delayed(state)) {
            (Some(record), _) => {
                steps.push((
                    Action::CatchUp(index, host),
                    changed(&|own| own.held[host] = None, *state),
                ));
                if record != volume.record {
                    steps.push((Action::Receive(index, host), changed(&hold, *state)));
                }
            }
            (None, Some(delayed)) => {
                steps.push((Action::HoldUp(index, host), changed(&hold, delayed)))
            }
            (None, None) => {}
        }

        let point = match volume.runs[host] {
            Some(point) => {
                steps.push((
                    Action::Crash(index, host),
                    changed(&|own| own.runs[host] = None, *state),
                ));
                point
            }
            None => self.begin(volume.held[host].unwrap_or(volume.record), host),
        };
        self.continue_run(state, index, point, steps);
    }

    /// Returns `state` with one more delay, if the bounds allow that.
    fn delayed(&self, state: &State) -> Option<State> {
        match self.bounds.delays {
            Some(max) => {
                (state.delays < max).then_some(State { delays: state.delays + 1, ..*state })
            }
            None => Some(*state),
        }
    }

    /// Adds the state at the end of the reconciliation at `point`, and those in which it stops earlier.
    pub(super) fn continue_run(
        &mut self,
        state: &State,
        index: usize,
        point: Id,
        steps: &mut Vec<(Action, State)>,
    ) {
        let (host, mut next) = (self.agents.points[point].host, *state);
        let mut progress = Progress::At(point);
        while let Progress::At(point) = progress {
            let volume = &mut next.volumes[index];
            (volume.copies, progress) = self.step(volume.copies, point);
            match progress {
                Progress::At(reached) => {
                    volume.runs[host] = Some(reached);
                    steps.extend(self.delayed(&next).map(|own| (Action::Agent(index, host), own)));
                }
                Progress::Reported(report) => {
                    volume.runs[host] = None;
                    if volume.held[host].is_none() {
                        volume.reports[host] = Some(report);
                    }
                }
            }
        }
        if next != *state {
            steps.push((Action::Agent(index, host), next));
        }
    }

    pub(super) fn begin(&mut self, record: Id, host: usize) -> Id {
        self.agents.points.id(Point { record, host, previous: None })
    }

    /// Executes either one call that changes the copies, or all calls up to the next that would.
    /// Other steps thus come both before and after each change.
    pub(super) fn step(&mut self, copies: Id, start: Id) -> (Id, Progress) {
        if let Some(result) = self.agents.steps.get(&(copies, start)) {
            return *result;
        }

        let mut point = start;
        let result = loop {
            let call = match self.next(point) {
                Next::Call(call) => call,
                Next::Report(report) => break (copies, Progress::Reported(report)),
            };
            let (changed, reply) = self.execute(copies, point, &call);
            if changed != copies && point != start {
                break (copies, Progress::At(point));
            }

            let previous = Some((point, self.agents.replies.id(reply)));
            point = self.agents.points.id(Point { previous, ..self.agents.points[point] });
            if changed != copies {
                break (changed, Progress::At(point));
            }
        };
        self.agents.steps.insert((copies, start), result);
        result
    }

    fn execute(&mut self, copies: Id, point: Id, call: &Call) -> (Id, Outcome) {
        let (Point { record, host, .. }, removed) =
            (self.agents.points[point], self.bounds.removed);
        if removed.is_some_and(|rule| rule.drops(call)) {
            return (copies, Ok(Reply::Done));
        }

        let mut changed = copies;
        let mut outcome = self.copies[copies].drbd.query(host, call).unwrap_or_else(|| {
            let mut outcome = Ok(Reply::Done);
            changed = self.edit(copies, |own| outcome = own.drbd.execute(host, call));
            outcome
        });
        if let Some((rule, reply)) = removed.zip(outcome.as_mut().ok()) {
            rule.falsify_reply(reply, self.roles(record).mirror);
        }
        (changed, outcome)
    }

    fn next(&mut self, point: Id) -> Next {
        if let Some(next) = self.agents.nexts.get(&point) {
            return next.clone();
        }

        let Agents { points, replies, .. } = &self.agents;
        let Point { record, host, previous } = points[point];
        let earlier = std::iter::successors(previous, |(before, _)| points[*before].previous);
        let earlier: Vec<Id> = earlier.map(|(_, reply)| reply).collect();
        let replies = earlier.into_iter().rev().map(|reply| replies[reply].clone());

        let mut assignment = Assignment::new(&self.records[record], self.leader.node_id(host))
            .expect("the record should have a mirror");
        assignment.may_create = assignment.mirror.epoch == 1;
        assignment.addresses =
            Some((overlay_address(host).into(), overlay_address(1 - host).into()));
        let mut driver = ModelDriver(Replay { replies, next: None });
        let report = reconcile(&assignment, &mut driver);

        let next = match driver.0.next {
            Some(call) => Next::Call(call),
            None => Next::Report(self.reports.id(Message(report))),
        };
        self.agents.nexts.insert(point, next.clone());
        next
    }
}
