//! Checks the protocol with `stateright`, in every state that some [`Bounds`] allow
//! (docs/internals/mirrors.md#the-exhaustive-check).
//!
//! The steps are the product's: [`shoal_core::mirror::advance`] on a real store, and
//! [`shoal_mirror::reconcile`] on the simulation's model of DRBD. There is no clock. Any timer of the
//! leader may fire and any node may count as down at any moment. Within [`Bounds::delays`], an agent
//! may stop or crash after any call, and its records and reports arrive arbitrarily late.

mod agent;
mod bounds;
mod faults;
mod healing;
mod leader;
mod state;
mod table;

use std::fmt::Write as _;

use parking_lot::Mutex;
use stateright::{Checker as _, HasDiscoveries, Model, Property};

pub use bounds::{Bounds, Fault, Rule};
use healing::Ending;
use state::{Action, State, System};

const NO_LOSS: &str = "no acknowledged write is lost";
const HEALS: &str = "the volumes become protected, or a question names the reason";
const SURVIVES: &str = "one fault of a protected pair asks no question";

/// The outcome of a check.
#[derive(Debug)]
pub struct Report {
    /// Number of distinct states that were visited.
    pub states: usize,
    /// A property that does not hold, and the shortest steps that show it.
    pub counterexample: Option<String>,
}

struct Protocol {
    bounds: Bounds,
    initial: State,
    system: Mutex<System>,
}

impl Model for Protocol {
    type State = State;
    type Action = (Action, State);

    fn init_states(&self) -> Vec<State> {
        vec![self.initial]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        self.system.lock().successors(state, actions);
    }

    fn next_state(&self, _: &State, (_, next): Self::Action) -> Option<State> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let no_loss = Property::always(NO_LOSS, |model: &Self, state| {
            model.system.lock().violation(state).is_none()
        });
        let heals = Property::always(HEALS, |model: &Self, state| {
            model.system.lock().ending(state) != Some(Ending::Stuck)
        });
        let survives = Property::always(SURVIVES, |model: &Self, state: &State| {
            let may_ask = model.bounds.begins_excluded || !state.must_not_ask();
            may_ask || model.system.lock().ending(state) != Some(Ending::Question)
        });

        // A removed rule has to show the failure that it is there to prevent.
        match self.bounds.removed {
            None => vec![no_loss, heals, survives],
            Some(Rule::Gathering) => vec![heals],
            Some(_) => vec![no_loss],
        }
    }
}

/// Visits every state within `bounds`. Stops at the first violation.
#[must_use]
pub fn check(bounds: Bounds) -> Report {
    let mut system = System::new(bounds);
    let protocol = Protocol { bounds, initial: system.first_state(), system: Mutex::new(system) };
    let checker = protocol.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();

    let mut discoveries = checker.discoveries();
    let first =
        [NO_LOSS, HEALS, SURVIVES].into_iter().find_map(|name| discoveries.remove_entry(name));
    let counterexample = first.map(|(property, path)| {
        let mut system = checker.model().system.lock();
        let mut text = format!("violated: {property}\n");
        let mut last = checker.model().initial;
        for (action, next) in path.into_actions() {
            let _ = writeln!(text, "{action:?}{}", system.describe(&last, &next));
            last = next;
        }
        match system.violation(&last) {
            Some(violation) => text + &violation.to_string(),
            None => text + &system.describe_healing(&last),
        }
    });
    Report { states: checker.unique_state_count(), counterexample }
}
