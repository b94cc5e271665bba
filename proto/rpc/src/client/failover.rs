//! Keeps a connection to one of several agents, and repeats the calls for which that is safe.

use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::ErrorReason;
use shoal_spawn::sync::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};

use super::connection::{Connection, TlsAuth};
use super::{ConnectError, Host};
use crate::method::{Method, Route};

/// Maximum number of times that an interrupted idempotent call is repeated.
const MAX_REPEATS: usize = 3;
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Receives the previous and the new host when a client switches to another agent.
pub type FailoverHook = fn(&Host, &Host);

/// A connection that moves to the next host when the current host fails.
pub(super) struct Failover {
    hosts: Vec<Host>,
    auth: Option<TlsAuth>,
    hook: FailoverHook,
    /// Locked while connecting, so that concurrent calls share the attempt and any SSH prompt.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Index of the host that was last used.
    index: usize,
    connection: Option<Connection>,
}

/// The result of an attempt, which determines whether the call may be repeated.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// Another attempt would not help.
    Final,
    /// The call had no effect, and another manager may be able to serve it.
    Refused,
    /// The call may have had an effect.
    Interrupted,
}

impl Outcome {
    fn of(response: &Result<Response<Body>, Status>, route: Route) -> Self {
        use ErrorReason::{ManagerLocked, NoLeader, NodeRemoved, NotManager};

        let Ok(response) = response else { return Self::Interrupted };
        let Some(status) = Status::from_header_map(response.headers()) else { return Self::Final };
        match status.reason() {
            NotManager | ManagerLocked | NodeRemoved | NoLeader => Self::Refused,
            _ if status.code() == Code::Unavailable && is_cluster_wide(route) => Self::Interrupted,
            _ => Self::Final,
        }
    }
}

fn is_cluster_wide(route: Route) -> bool {
    matches!(route, Route::Manager | Route::Leader)
}

/// Returns whether a call may have to be sent again. Such calls have a single request message.
fn is_replayable(method: &Method) -> bool {
    is_cluster_wide(method.route) || (method.is_idempotent && method.route != Route::Local)
}

impl Failover {
    /// Connects to the first reachable of `hosts`, which must not be empty.
    pub(super) async fn connect(
        hosts: Vec<Host>,
        auth: Option<TlsAuth>,
        hook: FailoverHook,
    ) -> Result<Self, ConnectError> {
        let failover = Self { hosts, auth, hook, state: Mutex::default() };
        failover.connection(None).await?;
        Ok(failover)
    }

    /// Returns whether the only host is a socket on this machine.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.hosts[..], [Host::Unix(_)])
    }

    /// Returns a connection and its host's index. The host at index `avoid` is tried last.
    async fn connection(&self, avoid: Option<usize>) -> Result<(Connection, usize), ConnectError> {
        let mut state = self.state.lock().await;
        let must_move = avoid == Some(state.index);
        if let Some(open) =
            state.connection.as_ref().filter(|connection| !connection.is_closed() && !must_move)
        {
            return Ok((open.clone(), state.index));
        }

        let first = if must_move { state.index + 1 } else { state.index };
        let mut errors = Vec::new();
        for offset in 0..self.hosts.len() {
            let index = (first + offset) % self.hosts.len();
            match Connection::open(&self.hosts[index], self.auth.as_ref()).await {
                Ok(connection) => {
                    if index != state.index {
                        (self.hook)(&self.hosts[state.index], &self.hosts[index]);
                    }
                    *state = State { index, connection: Some(connection.clone()) };
                    return Ok((connection, index));
                }
                Err(error) if self.hosts.len() == 1 => return Err(error),
                Err(error) => errors.push(error),
            }
        }
        Err(ConnectError::AllFailed(errors))
    }

    /// Sends a call. Tries the other hosts if it is refused, and repeats it after an interruption
    /// if it is idempotent.
    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let method = Method::lookup(request.uri().path()).ok().filter(|known| is_replayable(known));
        let Some(method) = method.filter(|_| !self.is_local()) else {
            let (connection, _) = self.connection(None).await.map_err(unavailable)?;
            return connection.send(request).await;
        };

        let (head, body) = request.into_parts();
        let body = Full::new(body.collect().await?.to_bytes());

        let mut avoid = None;
        let mut refusals = 0;
        let mut repeats = 0;
        loop {
            let (connection, index) = self.connection(avoid).await.map_err(unavailable)?;
            let request = Request::from_parts(head.clone(), Body::new(body.clone()));
            let response = connection.send(request).await;

            match Outcome::of(&response, method.route) {
                Outcome::Refused if refusals + 1 < self.hosts.len() => {
                    avoid = Some(index);
                    refusals += 1;
                }
                Outcome::Interrupted if !method.is_idempotent => {
                    return response.map_err(|lost| {
                        Status::unavailable(format!(
                            "{}; check whether the change was applied, and try again if not",
                            lost.message()
                        ))
                    });
                }
                Outcome::Interrupted if repeats < MAX_REPEATS => {
                    // The first failure is usually the leader's, not this host's.
                    let should_move = repeats > 0 && self.hosts.len() > 1;
                    avoid = should_move.then_some(index);
                    repeats += 1;
                    tokio::time::sleep(REPEAT_INTERVAL).await;
                }
                _ => return response,
            }
        }
    }
}

fn unavailable(error: ConnectError) -> Status {
    Status::unavailable(error.to_string().replace("\n ", ""))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    /// Calls `method` while the first of two hosts responds with `first`, or resets the stream.
    /// Returns the number of calls that each host received.
    async fn calls(method: &str, first: Option<Status>) -> Vec<usize> {
        let dir = tempfile::tempdir().unwrap();
        let (mut hosts, mut counts) = (Vec::new(), Vec::new());
        for (name, status) in [("a", first), ("b", Some(Status::ok("")))] {
            let listener = tokio::net::UnixListener::bind(dir.path().join(name)).unwrap();
            hosts.push(Host::Unix(dir.path().join(name).display().to_string()));
            let count = Arc::new(AtomicUsize::new(0));
            counts.push(Arc::clone(&count));
            let service = hyper::service::service_fn(move |_| {
                count.fetch_add(1, Ordering::SeqCst);
                let response = status.clone().map(Status::into_http::<Body>);
                std::future::ready(response.ok_or(std::fmt::Error))
            });
            tokio::spawn(async move {
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
            });
        }
        let failover = Failover::connect(hosts, None, |_, _| {}).await.unwrap();
        let request = Request::post(format!("/shoal.v1.Control/{method}"));
        let _ = failover.send(request.body(Body::empty()).unwrap()).await;
        counts.iter().map(|count| count.load(Ordering::SeqCst)).collect()
    }

    #[tokio::test]
    async fn repeats_a_change_only_if_it_had_no_effect() {
        let unknown = Status::unavailable("the leader changed");
        let refused = unknown.clone().with_reason(ErrorReason::NoLeader);
        assert_eq!(calls("RollbackService", None).await, [1, 0]);
        assert_eq!(calls("RollbackService", Some(unknown)).await, [1, 0]);
        assert_eq!(calls("RollbackService", Some(refused)).await, [1, 1]);
        assert_eq!(calls("ListNodes", None).await, [2, 1]);
        assert_eq!(calls("ListNodes", Some(Status::unauthenticated(""))).await, [1, 0]);
    }
}
