//! Placement rules that depend only on the node: constraints and platforms. Shared by the
//! orchestrators and the scheduler.

mod constraint;

use shoal_proto::v1::{Platform, TaskSpec};

pub use constraint::{Constraint, ConstraintError, Subject, SubjectError, contradiction};

use crate::store::Node;

/// A task's parsed placement rules.
#[derive(Debug, Clone, Default)]
pub struct PlacementRules {
    constraints: Vec<(Constraint, String)>,
    platforms: Vec<Platform>,
}

/// A placement rule that a node violates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The node fails the given constraint.
    Constraint(String),
    /// The image does not support the node's platform.
    Platform,
}

impl PlacementRules {
    /// Parses the placement rules of a task spec. An invalid constraint matches no node.
    #[must_use]
    pub fn from_spec(spec: &TaskSpec) -> Self {
        let Some(placement) = &spec.placement else { return Self::default() };
        Self {
            platforms: placement.platforms.clone(),
            ..Self::from_constraints(&placement.constraints)
        }
    }

    /// Parses a list of constraints. An invalid constraint matches no node.
    #[must_use]
    pub fn from_constraints(texts: &[String]) -> Self {
        let nothing = "node.id==nothing".parse::<Constraint>();
        let constraints = texts.iter().filter_map(|text| {
            let rule = text.parse::<Constraint>().or_else(|_| nothing.clone()).ok()?;
            Some((rule, text.clone()))
        });
        Self { constraints: constraints.collect(), platforms: Vec::new() }
    }

    /// Returns whether there are no rules, so that every node matches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.constraints.is_empty() && self.platforms.is_empty()
    }

    /// Returns the first rule that `node` violates.
    #[must_use]
    pub fn violation(&self, node: &Node) -> Option<Violation> {
        let mut constraints = self.constraints.iter();
        if let Some((_, text)) = constraints.find(|(rule, _)| !rule.matches(node)) {
            return Some(Violation::Constraint(text.clone()));
        }
        if self.platforms.is_empty() {
            return None;
        }
        let own = node.description.platform.clone().unwrap_or_default();
        let fits = self.platforms.iter().any(|platform| own.can_run(platform));
        (!fits).then_some(Violation::Platform)
    }
}
