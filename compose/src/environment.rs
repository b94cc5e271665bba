//! The variables of a project, with a record of those that were used.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_lock::Mutex;

use crate::syntax_tree::weight_of;

pub(crate) type Variables = BTreeMap<String, String>;

/// Variables for interpolation. Only those that a project reads are stored with a deployed stack,
/// because the user's environment holds unrelated credentials.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    values: Variables,
    /// Whether the value of each variable that was read may be stored. Shared with includes.
    used: Arc<Mutex<BTreeMap<String, bool>>>,
}

impl Environment {
    pub(crate) fn new(values: Variables) -> Self {
        Self { values, used: Arc::default() }
    }

    /// Returns a variable and records its use.
    pub(crate) fn get(&self, name: &str) -> Option<&String> {
        let value = self.peek(name)?;
        self.used.lock().insert(name.to_owned(), true);
        Some(value)
    }

    /// Returns a variable, and records only that it must be set.
    pub(crate) fn get_build_secret(&self, name: &str) -> Option<&String> {
        let value = self.peek(name)?;
        self.used.lock().entry(name.to_owned()).or_insert(false);
        Some(value)
    }

    /// Returns a variable without recording its use.
    pub(crate) fn peek(&self, name: &str) -> Option<&String> {
        self.values.get(name)
    }

    /// Returns a copy in which `defaults` supply the variables that are not set.
    pub(crate) fn with_defaults(&self, mut defaults: Variables) -> Self {
        defaults.extend(self.values.clone());
        Self { values: defaults, used: Arc::clone(&self.used) }
    }

    /// Returns the size of a copy, in nodes.
    pub(crate) fn weight(&self) -> usize {
        self.values.iter().map(|(name, value)| 1 + weight_of(name.len() + value.len())).sum()
    }

    /// Returns the variables that were used. Build secrets have empty values.
    pub(crate) fn used(&self) -> Variables {
        let record = self.used.lock();
        let used = self.values.iter().filter_map(|(name, value)| {
            Some((name.clone(), if *record.get(name)? { value.clone() } else { String::new() }))
        });
        used.collect()
    }
}
