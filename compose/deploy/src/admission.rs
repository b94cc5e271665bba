//! Asks the leader whether a deploy may change volumes
//! (docs/internals/operations.md#admission-of-a-deploy).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::api::consequence::ConsentRequired;
use shoal_proto::v1::{AdmitStackRequest, DeployStackRequest, PlanStackRequest, StackPlan};
use shoal_rpc::client::Client;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::DeployState;

/// The first protocol version whose managers have `AdmitStack`.
const FIRST_PROTOCOL_WITH_ADMISSION: u32 = 12;
/// Time after which a deploy asks again before its next step.
const MAX_AGE: Duration = Duration::from_secs(5);

/// The leader's answer that it would commit a deploy now.
pub(crate) struct Admission {
    /// The ID of the node that each of the stack's volumes would be on, by the volume's name.
    pub(crate) volume_nodes: BTreeMap<String, String>,
    granted_at: Instant,
}

impl Admission {
    /// Waits for the turn of `deploy`, which is about to change the volumes of `services`. Notes its
    /// place among the waiting requests in `deploy`.
    ///
    /// # Errors
    /// Fails where the commit would fail.
    pub(crate) async fn request(
        client: &mut Client,
        state: &DeployState,
        deploy: &mut DeployStackRequest,
        services: &BTreeSet<String>,
    ) -> Result<Self, Status> {
        if state.stack.cluster_protocol >= FIRST_PROTOCOL_WITH_ADMISSION {
            let services = services.iter().cloned().collect();
            let request = AdmitStackRequest { deploy: Some(deploy.clone()), services };
            match client.stacks.admit_stack(request).await {
                // A worker of the previous release does not forward a method that it does not know.
                Err(status) if status.code() == Code::Unimplemented => {}
                response => {
                    let admitted = response?.into_inner();
                    deploy.admission_ticket = admitted.ticket;
                    let volume_nodes = admitted.volume_nodes;
                    return Ok(Self { volume_nodes, granted_at: Instant::now() });
                }
            }
        }

        // The previous release can only plan.
        let request = PlanStackRequest { deploy: Some(deploy.clone()), ..Default::default() };
        let planned = client.stacks.plan_stack(request).await?.into_inner();
        check_consent(planned.plan)?;
        Ok(Self { volume_nodes: planned.volume_nodes, granted_at: Instant::now() })
    }

    /// Returns whether so much time has passed that another operation may well have started.
    pub(crate) fn is_stale(&self) -> bool {
        self.granted_at.elapsed() > MAX_AGE
    }
}

/// Fails as the leader would fail the deploy, if a consequence in `plan` lacks consent.
fn check_consent(plan: Option<StackPlan>) -> Result<(), Status> {
    let unaccepted = plan.unwrap_or_default().consequences;
    if unaccepted.is_empty() {
        return Ok(());
    }
    Err(ConsentRequired(unaccepted).to_status(Some("stack deploy")))
}

#[cfg(test)]
mod tests {
    use shoal_proto::api::consequence::refused;
    use shoal_proto::v1::{Consequence, ConsequenceKind, GetDeployStateResponse, GetInfoResponse};
    use shoal_rpc::client::Transport;

    use super::*;

    #[tokio::test]
    async fn plan_replaces_the_admission_only_for_the_previous_release() {
        const PLANNED: Code = Code::Aborted;
        for (case, cluster_protocol, answer, expected) in [
            ("old manager", 11, Code::PermissionDenied, PLANNED),
            ("old worker", 12, Code::Unimplemented, PLANNED),
            ("refusal", 12, Code::PermissionDenied, Code::PermissionDenied),
        ] {
            let mut client = Client::new(Transport::from_fn(move |request| {
                let is_plan = request.uri().path().ends_with("/PlanStack");
                std::future::ready(Err(Status::new(if is_plan { PLANNED } else { answer }, case)))
            }));
            let state = DeployState {
                info: GetInfoResponse::default(),
                stack: GetDeployStateResponse { cluster_protocol, ..Default::default() },
                services: BTreeMap::new(),
            };

            let mut deploy = DeployStackRequest::default();
            let services = BTreeSet::new();
            let admitted = Admission::request(&mut client, &state, &mut deploy, &services).await;
            assert_eq!(admitted.err().map(|status| status.code()), Some(expected), "{case}");
        }
    }

    #[test]
    fn plan_without_consequences_admits_the_deploy() {
        for plan in [None, Some(StackPlan::default())] {
            check_consent(plan).unwrap();
        }
    }

    #[test]
    fn plan_with_consequences_gives_the_refusal_of_the_leader() {
        for (kind, remedy) in [
            (ConsequenceKind::OtherData, "run \"ctl stack deploy\" with --accept other-data"),
            (ConsequenceKind::MirrorRemoval, "when you deploy (--remove-mirrors)"),
        ] {
            let consequences = vec![Consequence {
                kind: kind.into(),
                object: "shop_db".to_owned(),
                description: "has an effect".to_owned(),
            }];
            let plan = StackPlan { consequences: consequences.clone(), ..StackPlan::default() };

            let refusal = check_consent(Some(plan)).unwrap_err();
            assert_eq!(refusal.code(), Code::FailedPrecondition);
            assert!(refusal.message().contains(remedy), "{refusal}");
            assert_eq!(refused(&refusal), consequences);
        }
    }
}
