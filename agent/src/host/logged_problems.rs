//! Turns logged errors, and warnings that have a `fix` field, into findings.
//!
//! Viewers can read findings, so only the message is copied. The other fields stay in the log.

use std::fmt::Debug;

use shoal_findings::HostCheck;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const READ_LOG: &str = "read the details with \"journalctl -u shoal\"";

/// The logging layer that records the findings.
pub(super) struct LoggedProblems;

impl<S: Subscriber> Layer<S> for LoggedProblems {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        if *metadata.level() != Level::ERROR && metadata.fields().field("fix").is_none() {
            return;
        }
        let mut text = Text { message: String::new(), fix: READ_LOG.to_owned() };
        event.record(&mut text);
        let problem = format!("recent log message: {}", text.message);
        // The name identifies the call site.
        shoal_findings::record_event(metadata.name(), HostCheck::Agent.note(problem, text.fix));
    }
}

struct Text {
    message: String,
    fix: String,
}

impl Visit for Text {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "fix" {
            self.fix = format!("{value}; {READ_LOG}");
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            self.message = format!("{value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn errors_and_warnings_with_a_fix_become_findings_without_their_fields() {
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(LoggedProblems),
            || {
                tracing::error!(error = "hunter2", "a severe event");
                tracing::warn!(fix = "repair it", "a notable event");
                tracing::warn!("a minor event");
            },
        );
        let all = format!("{:?}", shoal_findings::current());
        assert!(all.contains("a severe event") && all.contains("repair it"), "{all}");
        assert!(!all.contains("hunter2") && !all.contains("a minor event"), "{all}");
    }
}
