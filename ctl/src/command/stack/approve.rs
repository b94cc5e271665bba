//! Implements `ctl stack approve`.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::ApproveStackRequest;

use super::rollout::WaitArgs;
use crate::client::Client;
use crate::ui::output;

/// Options for `ctl stack approve`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 0 once the update is complete, with 2 if another canary waits for approval, and otherwise with 1."
)]
pub(crate) struct Approve {
    /// Stack name
    stack: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Approve {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let request = ApproveStackRequest { stack: self.stack, expected_revision: None };
        let response = client.stacks.approve_stack(request).await?.into_inner();

        let deployed = response.deployed.unwrap_or_default();
        for service in &deployed.updated {
            output::line(format!("Approved the canary of service {service}"))?;
        }
        self.wait.wait(client, &deployed).await
    }
}
