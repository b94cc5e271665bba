//! Creating and displaying the findings of host checks.

use crate::v1::{Finding, FindingSeverity, HostCheck};

impl HostCheck {
    /// Returns a finding about something that keeps containers or their traffic from working.
    pub fn error(self, problem: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(FindingSeverity::Error, problem.into(), fix.into())
    }

    /// Returns a finding about something that is impaired or at risk.
    pub fn warning(self, problem: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(FindingSeverity::Warning, problem.into(), fix.into())
    }

    /// Returns a finding that raises no alert.
    pub fn note(self, problem: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(FindingSeverity::Note, problem.into(), fix.into())
    }

    fn finding(self, severity: FindingSeverity, problem: String, fix: String) -> Finding {
        Finding {
            check: self.into(),
            severity: severity.into(),
            problem,
            fix,
            ..Finding::default()
        }
    }
}
