//! Runs commands that act on several objects. Their waits overlap, and one failure does not stop the
//! rest.

use std::process::ExitCode;

use futures_util::{StreamExt, stream};

use crate::ui::output;

/// Maximum number of objects that a command works on at once, as in Docker.
const MAX_CONCURRENCY: usize = 50;

/// Runs `work` for all `objects` concurrently, and passes the results to `report` in the order of
/// `objects`. `work` must not prompt.
///
/// # Errors
///
/// Returns the first error of `report`, and drops the remaining work.
pub(crate) async fn concurrently<T, F: Future>(
    objects: impl IntoIterator<Item = T>,
    work: impl FnMut(T) -> F,
    mut report: impl FnMut(F::Output) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut results = stream::iter(objects).map(work).buffered(MAX_CONCURRENCY);
    while let Some(result) = results.next().await {
        report(result)?;
    }
    Ok(())
}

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

    #[tokio::test]
    async fn work_overlaps_and_is_reported_in_order() {
        // The first object finishes only after the second.
        let second_done = &tokio::sync::Notify::new();
        let work = |object: usize| async move {
            match object {
                0 => second_done.notified().await,
                _ => second_done.notify_one(),
            }
            object
        };

        let mut reported = Vec::new();
        let all = concurrently(0..2 * MAX_CONCURRENCY, work, |object| {
            reported.push(object);
            Ok(())
        });
        tokio::time::timeout(std::time::Duration::from_secs(30), all).await.unwrap().unwrap();
        assert!(reported.into_iter().eq(0..2 * MAX_CONCURRENCY));
    }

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
