//! Error handling for commands that act on several objects. One failure does not stop the rest.

use std::process::ExitCode;

use crate::ui::output;

/// Reports each result as it arrives and tracks the overall exit code.
pub(crate) struct Batch {
    /// Exit code, which is a failure if any operation failed.
    pub(crate) code: ExitCode,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Self { code: ExitCode::SUCCESS }
    }

    /// Prints the formatted result on success, or the error on failure.
    ///
    /// # Errors
    ///
    /// Returns an error if writing to stdout fails.
    pub(crate) fn add<T>(
        &mut self,
        result: Result<T, impl Into<anyhow::Error>>,
        describe: impl FnOnce(T) -> String,
    ) -> anyhow::Result<()> {
        match self.value(result) {
            Some(value) => output::line(describe(value)),
            None => Ok(()),
        }
    }

    /// Returns the value on success. Otherwise prints the error, records the failure and returns
    /// `None`.
    pub(crate) fn value<T>(&mut self, result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                output::print_error(&error.into());
                self.code = ExitCode::FAILURE;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn any_failure_sets_exit_code() {
        let mut outcome = Batch::new();
        assert_eq!(outcome.value(anyhow::Ok(1)), Some(1));
        assert_eq!(outcome.code, ExitCode::SUCCESS);
        assert_eq!(outcome.value::<i32>(Err(Status::not_found("no such service: x"))), None);
        assert_eq!(outcome.value(anyhow::Ok(2)), Some(2));
        assert_eq!(outcome.code, ExitCode::FAILURE);
    }
}
