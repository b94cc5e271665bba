//! API for unlocking a locked manager.

use shoal_manager::keys::UnlockKey;
use shoal_proto::v1::lock_server;
use shoal_proto::v1::{UnlockRequest, UnlockResponse};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use crate::cluster::role::{Role, RoleHandle};

/// An unlock key and a channel for the result.
pub(crate) type UnlockAttempt = (UnlockKey, oneshot::Sender<Result<(), String>>);

/// The gRPC service that accepts unlock keys.
pub(crate) struct LockApi {
    role: RoleHandle,
    attempts: mpsc::Sender<UnlockAttempt>,
}

impl LockApi {
    pub(crate) fn new(role: RoleHandle, attempts: mpsc::Sender<UnlockAttempt>) -> Self {
        Self { role, attempts }
    }
}

#[tonic::async_trait]
impl lock_server::Lock for LockApi {
    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let key: UnlockKey = request
            .into_inner()
            .key
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        if !matches!(self.role.current().await, Role::Locked) {
            return Err(Status::failed_precondition("this node is not locked"));
        }
        let (reply, result) = oneshot::channel();
        let stopping = || Status::unavailable("the agent is stopping");
        self.attempts.send((key, reply)).await.map_err(|_| stopping())?;
        match result.await.map_err(|_| stopping())? {
            Ok(()) => Ok(Response::new(UnlockResponse {})),
            Err(reason) => Err(Status::permission_denied(reason)),
        }
    }
}
