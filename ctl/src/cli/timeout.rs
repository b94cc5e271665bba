//! The `--timeout` flag of the commands that wait indefinitely by default.

use std::time::Duration;

use anyhow::bail;
use clap::Args;
use shoal_proto::units::duration;

use crate::ui::hold_clock::HOLD_CLOCK;

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct TimeoutFlag {
    /// Maximum time to wait; 0 waits indefinitely
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    timeout: Option<Duration>,
}

impl TimeoutFlag {
    /// Returns the flag with `default` as its value, unless it was given.
    pub(crate) fn or(self, default: Duration) -> Self {
        Self { timeout: self.timeout.or(Some(default)) }
    }

    /// Runs `wait` until it ends or the timeout expires. `wait` must only observe a change, because
    /// it is dropped at the timeout.
    ///
    /// # Errors
    ///
    /// Fails if `wait` fails or the timeout expires.
    pub(crate) fn limit<T>(
        self,
        wait: impl Future<Output = anyhow::Result<T>>,
    ) -> impl Future<Output = anyhow::Result<T>> {
        // Without the box, the returned future would have room for several copies of `wait`.
        let wait = Box::pin(wait);
        async move {
            let Some(timeout) = self.timeout.filter(|timeout| !timeout.is_zero()) else {
                return wait.await;
            };
            tokio::select! {
                biased;
                result = wait => result,
                () = HOLD_CLOCK.sleep(timeout) => {
                    bail!("timed out after {timeout:?}; the change continues in the cluster")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_positive_timeout_ends_the_wait() {
        let short = Duration::from_millis(1);
        for (timeout, expires) in
            [(None, false), (Some(Duration::ZERO), false), (Some(short), true)]
        {
            let wait = async {
                match expires {
                    true => std::future::pending::<()>().await,
                    false => tokio::time::sleep(10 * short).await,
                }
                anyhow::Ok(())
            };
            let flag = TimeoutFlag { timeout };
            assert_eq!(flag.limit(wait).await.is_err(), expires, "{timeout:?}");
        }
    }
}
