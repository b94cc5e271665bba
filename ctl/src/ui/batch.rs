//! Commands that do the same to several: one that can't be done does not keep the others.

use std::process::ExitCode;

use tonic::Status;

use crate::ui::output;

/// What came of each, told as it comes.
pub(crate) struct Outcome {
    /// A failure when anything has failed.
    pub(crate) code: ExitCode,
}

impl Outcome {
    pub(crate) fn new() -> Self {
        Self { code: ExitCode::SUCCESS }
    }

    /// Says what was done, or why it was not.
    ///
    /// # Errors
    /// It can't be written.
    pub(crate) fn add<T>(
        &mut self,
        result: Result<T, Status>,
        say: impl FnOnce(T) -> String,
    ) -> anyhow::Result<()> {
        match self.value(result) {
            Some(value) => output::line(say(value)),
            None => Ok(()),
        }
    }

    /// What it came to; none, and told, when it could not be done.
    pub(crate) fn value<T>(&mut self, result: Result<T, Status>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(status) => {
                output::complain(&status.into());
                self.code = ExitCode::FAILURE;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_fails_is_a_failure_of_all() {
        let mut outcome = Outcome::new();
        assert_eq!(outcome.value(Ok(1)), Some(1));
        assert_eq!(outcome.code, ExitCode::SUCCESS);
        assert_eq!(outcome.value::<i32>(Err(Status::not_found("no such service: x"))), None);
        assert_eq!(outcome.value(Ok(2)), Some(2));
        assert_eq!(outcome.code, ExitCode::FAILURE);
    }
}
