//! Unary requests to the leader over the current session's connection.

use std::time::Duration;

use shoal_proto::StatusExt as _;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::{SetContainerNetworksRequest, SetContainerNetworksResponse};
use shoal_rpc::dial::Channel;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Response, Status};

/// How long to wait for a leader. Longer than a typical election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Why a request to the leader failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaderError {
    /// The request is malformed or names an object that does not exist.
    #[error("{0}")]
    Invalid(String),
    /// The request names a network that does not exist.
    #[error("no such network: {0}")]
    NetworkNotFound(String),
    /// The state of the cluster does not allow the request.
    #[error("{0}")]
    Conflict(String),
    /// The leader is unreachable or could not carry out the request.
    #[error("{0}")]
    Failed(String),
}

/// Sends requests to the leader while the node has a session.
#[derive(Default)]
pub struct LeaderClient {
    channel: watch::Sender<Option<Channel>>,
}

/// Guard that keeps the uplink available until it is dropped.
pub struct UplinkGuard<'a>(&'a LeaderClient);

impl Drop for UplinkGuard<'_> {
    fn drop(&mut self) {
        self.0.channel.send_replace(None);
    }
}

impl LeaderClient {
    /// Makes a new session's channel available for requests.
    pub fn open(&self, channel: Channel) -> UplinkGuard<'_> {
        self.channel.send_replace(Some(channel));
        UplinkGuard(self)
    }

    /// Returns a client for the leader, or `None` if there is no session within `wait`.
    pub async fn leader(&self, wait: Duration) -> Option<DispatcherClient<Channel>> {
        let mut channels = self.channel.subscribe();
        let channel = timeout(wait, channels.wait_for(Option::is_some)).await;
        channel.ok()?.ok()?.clone().map(DispatcherClient::new)
    }

    /// Asks the managers to set a standalone container's networks, waiting briefly for a leader.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is rejected or no leader is available.
    pub(crate) async fn set_container_networks(
        &self,
        request: &SetContainerNetworksRequest,
    ) -> Result<SetContainerNetworksResponse, LeaderError> {
        self.call(|mut client| async move { client.set_container_networks(request.clone()).await })
            .await
    }

    /// Sends a request that is safe to repeat, waiting briefly for a leader.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is rejected or no leader is available.
    pub(crate) async fn call<T, F>(
        &self,
        send: impl Fn(DispatcherClient<Channel>) -> F,
    ) -> Result<T, LeaderError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let mut channels = self.channel.subscribe();
        let mut last = "no manager is reachable".to_owned();

        loop {
            let Ok(channel) = timeout_at(deadline, channels.wait_for(Option::is_some)).await else {
                return Err(LeaderError::Failed(last));
            };
            // The sender is in `self`.
            let Some(channel) = channel.ok().and_then(|channel| channel.clone()) else { continue };

            match timeout_at(deadline, send(DispatcherClient::new(channel))).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) if is_transient(&status) => status.message().clone_into(&mut last),
                Ok(Err(status)) => return Err(rejection(&status)),
                Err(_) => {
                    return Err(LeaderError::Failed("the managers are not responding".to_owned()));
                }
            }

            if Instant::now() > deadline {
                return Err(LeaderError::Failed(last));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns whether a request that failed with `status` may succeed when it is repeated.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Cancelled | Code::Unknown)
}

/// Converts the leader's rejection of a request.
fn rejection(status: &Status) -> LeaderError {
    let message = status.message().to_owned();
    let object = status.error_info().unwrap_or_default();
    match status.code() {
        Code::NotFound if object.kind == "network" => LeaderError::NetworkNotFound(object.name),
        Code::NotFound | Code::InvalidArgument => LeaderError::Invalid(message),
        Code::FailedPrecondition | Code::AlreadyExists => LeaderError::Conflict(message),
        _ => LeaderError::Failed(message),
    }
}
