//! Runs the steps against a model of both engines, with a failure or a crash at every point.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use anyhow::ensure;

use super::*;

/// More than the number of points at which one command can fail.
const POINTS: usize = 45;

#[derive(Debug, Clone, Default)]
struct Model {
    saved: Journal,
    is_docker_stopped: bool,
    is_restart_disabled: bool,
    stack: StackState,
    is_exposed: bool,
    is_copy_current: bool,
    /// Whether the copies hold writes that clients saw acknowledged.
    has_writes: bool,
    is_undoing: bool,
    point: usize,
    fails_at: usize,
    crashes_at: usize,
}

impl Model {
    async fn fault(&mut self) -> anyhow::Result<()> {
        self.point += 1;
        if self.point == self.crashes_at {
            std::future::pending::<()>().await;
        }
        ensure!(self.point != self.fails_at, "failed");
        Ok(())
    }

    /// Runs a command with faults at the given points, or none for 0. Returns whether it succeeded.
    fn command(&mut self, is_undo: bool, fails_at: usize, crashes_at: usize) -> bool {
        (self.point, self.fails_at, self.crashes_at) = (0, fails_at, crashes_at);
        self.is_undoing = is_undo;
        let mut journal = self.saved.clone();
        let command = pin!(async {
            match is_undo {
                true if journal.phase == Phase::InDocker => Ok(()),
                true => undo(self, &mut journal).await,
                false => migrate(self, &mut journal).await.map(drop),
            }
        });
        matches!(command.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
    }

    fn is_in_docker(&self) -> bool {
        !self.is_docker_stopped && !self.is_restart_disabled && self.saved.phase == Phase::InDocker
    }
}

impl Engines for Model {
    fn project(&self) -> &str {
        "shop"
    }

    fn is_exposed(&self) -> bool {
        self.is_exposed
    }

    fn report(&self, _: &anyhow::Error) {}

    async fn save(&mut self, journal: &Journal) -> anyhow::Result<()> {
        self.fault().await?;
        self.saved = journal.clone();
        Ok(())
    }

    async fn stack_state(&mut self) -> anyhow::Result<StackState> {
        self.fault().await?;
        Ok(self.stack)
    }

    async fn run(&mut self, step: Step, journal: &mut Journal) -> anyhow::Result<()> {
        self.fault().await?;
        match step {
            Step::Plan => {
                let is_disposable = journal.is_interrupted() && !journal.has_writes;
                ensure!(is_disposable || !self.has_writes, "needs --overwrite");
            }
            Step::Copy | Step::RemoveCopies => {
                assert!(!self.has_writes, "lost writes: {self:?}");
                self.is_copy_current = false;
            }
            Step::DisableRestart => self.is_restart_disabled = true,
            Step::StopDocker => self.is_docker_stopped = true,
            Step::CopyChanges => self.is_copy_current = self.is_docker_stopped,
            Step::CheckDocker | Step::AwaitHealth => {}
            Step::Deploy => (self.stack, self.has_writes) = (StackState::Closed, self.is_exposed),
            Step::Open => (self.stack, self.has_writes) = (StackState::Open, true),
            Step::RemoveStack => {
                assert!(self.stack != StackState::Open || self.is_undoing, "{self:?}");
                self.stack = StackState::Absent;
            }
            Step::StartDocker => {
                (self.is_docker_stopped, self.is_restart_disabled) = (false, false);
                self.is_copy_current = false;
            }
        }
        let is_handed_over =
            self.is_docker_stopped && self.is_restart_disabled && self.is_copy_current;
        assert!(self.stack == StackState::Absent || is_handed_over, "{step:?}: {self:?}");
        self.fault().await
    }
}

/// Returns the distinct states in which a first migration can end.
fn interrupted(is_exposed: bool) -> impl Iterator<Item = Model> {
    let states = (0..POINTS * POINTS).map(|faults| {
        let mut model = Model { is_exposed, ..Model::default() };
        model.command(false, faults / POINTS, faults % POINTS);
        assert!(model.point < POINTS);
        (model.point, model.fails_at, model.crashes_at) = (0, 0, 0);
        (format!("{model:?}"), model)
    });
    states.collect::<BTreeMap<_, _>>().into_values()
}

#[test]
fn failure_before_the_opening_returns_to_docker() {
    for point in 1..POINTS {
        let mut model = Model::default();
        let succeeded = model.command(false, point, 0);
        assert!(
            succeeded || model.is_in_docker() || model.saved.phase == Phase::Opening,
            "{model:?}"
        );
    }
}

#[test]
fn migration_can_be_repeated_after_any_two_crashes() {
    for first in interrupted(false) {
        for point in 0..POINTS {
            let mut model = first.clone();
            model.command(false, 0, point);
            assert!(model.command(false, 0, 0), "{model:?}");
            assert_eq!((model.stack, model.saved.phase), (StackState::Open, Phase::Migrated));
        }
    }
}

#[test]
fn undo_works_from_any_state_and_can_be_repeated() {
    for first in interrupted(false) {
        for point in 0..POINTS {
            let mut model = first.clone();
            model.command(true, 0, point);
            assert!(model.command(true, 0, 0) && model.is_in_docker(), "{model:?}");
        }
    }
}

#[test]
fn copies_that_clients_could_reach_are_never_discarded() {
    for mut model in interrupted(true) {
        assert!(model.command(false, 0, 0) || model.is_in_docker(), "{model:?}");
    }
}

#[test]
fn stack_that_was_opened_by_hand_is_left_alone() {
    for mut model in interrupted(false).filter(|model| model.stack == StackState::Closed) {
        (model.stack, model.has_writes) = (StackState::Open, true);
        model.command(false, 0, 0);
        assert_eq!(model.stack, StackState::Open);
    }
}
