//! The names of operations, and the metadata with which a call waits for its turn.

use std::fmt;
use std::time::Duration;

use crate::v1::{Operation, OperationKind};

/// Metadata key of a call whose client repeats it while it waits. The value is `TICKET,SECONDS`: 12
/// random hexadecimal digits, which stay the same, and the time that the client has already waited.
pub const WAIT_KEY: &str = "shoal-wait";
/// Longest time for which an operation waits for others. It then fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(900);

impl fmt::Display for OperationKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::Unspecified {
            return formatter.write_str("operation");
        }
        let name = self.as_str_name().trim_start_matches("OPERATION_KIND_");
        formatter.write_str(&name.to_ascii_lowercase().replace('_', " "))
    }
}

impl Operation {
    /// Names the operation in a sentence, such as "the deploy of stack shop by ann".
    #[must_use]
    pub fn title(&self) -> String {
        match self.author.as_str() {
            "" => format!("the {} of {}", self.kind(), self.subject),
            author => format!("the {} of {} by {author}", self.kind(), self.subject),
        }
    }

    /// Returns the [title](Self::title), and the command that cancels the operation if there is one.
    #[must_use]
    pub fn title_with_remedy(&self) -> String {
        if self.cancelable {
            format!("{} (\"ctl operation cancel {}\" cancels it)", self.title(), self.id)
        } else {
            self.title()
        }
    }
}
