//! Folds the effects of a problem into its alert, so that one cause raises one alert.
//!
//! An effect keeps its own alert if that is already active, or if a notifier follows only some
//! stacks and would hear nothing. An outage of a service is never an effect: it has its own remedy.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::NodeId;
use shoal_proto::v1::AlertCondition::NodeDown;
use shoal_proto::v1::{AlertFactKind, AlertSubject};

use super::{Problem, ProblemKey, Scan, one_line};
use crate::alert::outbox::follows;

/// Maximum number of effects that a summary names.
const MAX_NAMED: usize = 5;

/// Returns the key that the problem of `node` has while it is down.
pub(super) fn node_down(node: NodeId) -> ProblemKey {
    (NodeDown, node.to_string())
}

impl Scan<'_> {
    /// Removes the problems that another problem explains, and names their subjects in its summary.
    pub(super) fn fold_effects(&mut self) {
        let mut effects: BTreeMap<ProblemKey, Vec<ProblemKey>> = BTreeMap::new();
        for key in self.problems.keys() {
            if let Some(cause) = self.root_cause(key) {
                effects.entry(cause.clone()).or_default().push(key.clone());
            }
        }

        for (cause, keys) in effects {
            let removed: Vec<Problem> =
                keys.iter().filter_map(|key| self.problems.remove(key)).collect();
            if let Some(problem) = self.problems.get_mut(&cause) {
                name_effects(problem, &removed);
            }
        }
    }

    /// Returns the problem whose alert stands for the problem `key`, if that is another problem.
    fn root_cause(&self, key: &ProblemKey) -> Option<&ProblemKey> {
        let mut root = self.direct_cause(key)?;
        while let Some(cause) = self.direct_cause(root) {
            root = cause;
        }
        Some(root)
    }

    fn direct_cause(&self, key: &ProblemKey) -> Option<&ProblemKey> {
        let effect = self.problems.get(key).filter(|_| !self.active.contains_key(key))?;
        effect.causes.iter().find(|cause| self.can_stand_for(cause, &effect.alert.subject))
    }

    /// Returns whether `cause` is a current problem whose alert reaches all who follow `subject`.
    fn can_stand_for(&self, cause: &ProblemKey, subject: &AlertSubject) -> bool {
        let Some(cause) = self.problems.get(cause) else { return false };
        let mut filters = self.store.notifiers().map(|notifier| &notifier.options);
        filters.all(|options| {
            !follows(options, &subject.stack) || follows(options, &cause.alert.subject.stack)
        })
    }
}

fn name_effects(cause: &mut Problem, effects: &[Problem]) {
    let subjects = effects.iter().map(|effect| &effect.alert.subject);
    let others = subjects.filter(|subject| **subject != cause.alert.subject);
    let names: BTreeSet<String> =
        others.map(|subject| format!("{} {}", subject.kind, subject.name)).collect();
    // An alert that was kept from the previous pass already names its effects.
    let is_named = cause.alert.facts.iter().any(|fact| fact.kind() == AlertFactKind::Effects);
    if names.is_empty() || is_named {
        return;
    }

    let more = if names.len() > MAX_NAMED { " and others" } else { "" };
    let names = Vec::from_iter(names.into_iter().take(MAX_NAMED)).join(", ");
    let summary = format!("{}; this also affects {names}{more}", cause.alert.summary);
    cause.alert.summary = one_line(&summary);
    cause.add_fact(AlertFactKind::Effects);
}
