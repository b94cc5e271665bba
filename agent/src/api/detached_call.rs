//! Detaches RPC handlers from their clients. Each call runs in its own task and completes even if
//! the client disconnects. Handlers that should be canceled instead watch their [`Caller`].

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{Request, Response};
use http_body_util::BodyExt as _;
use shoal_engine::Caller;
use shoal_proto::panic_scope::catch_future;
use shoal_rpc::client::Presence;
use shoal_rpc::method::Method;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use tracing::Instrument as _;

/// A service whose calls outlive their clients.
#[derive(Clone)]
pub(crate) struct DetachedCalls<S> {
    service: S,
    /// In-flight calls.
    calls: TaskTracker,
}

impl<S> DetachedCalls<S> {
    pub(crate) fn new(service: S, calls: TaskTracker) -> Self {
        Self { service, calls }
    }
}

impl<S> Service<Request<Body>> for DetachedCalls<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if Method::lookup(request.uri().path()).is_ok_and(|method| !method.outlives_client) {
            return Box::pin(self.service.call(request));
        }

        // The caller counts as disconnected if its request body fails or it drops the future.
        let disconnected = CancellationToken::new();
        request.extensions_mut().insert(Caller::new(disconnected.clone()));
        let (presence, presence_guard) = Presence::with_guard();
        request.extensions_mut().insert(presence);

        let on_body_error = disconnected.clone();
        let request = request.map(|body| {
            Body::new(body.map_err(move |error| {
                on_body_error.cancel();
                error
            }))
        });
        let work = self.calls.spawn(catch_future(self.service.call(request)).in_current_span());
        let cancel_on_drop = disconnected.drop_guard();
        Box::pin(async move {
            let response = work.await;
            cancel_on_drop.disarm();
            drop(presence_guard);

            let failure = match response {
                Ok(Ok(response)) => return response,
                Ok(Err(panicked)) => Status::from(panicked),
                Err(error) => {
                    Status::internal(format!("the request handler failed unexpectedly: {error}"))
                }
            };
            Ok(failure.into_http())
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn call_completes_after_client_disconnects() {
        let (steps, mut seen) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: Request<Body>| {
            let steps = steps.clone();
            let caller = request.extensions().get::<Caller>().unwrap().clone();
            let presence = request.extensions().get::<Presence>().unwrap().clone();
            async move {
                assert!(!presence.has_ended());
                steps.send("begun").unwrap();
                caller.disconnected().await;
                tokio::task::yield_now().await;
                assert!(presence.has_ended());
                steps.send("done").unwrap();
                Ok::<_, Infallible>(Response::new(Body::empty()))
            }
        });
        let mut service = DetachedCalls::new(service, TaskTracker::new());
        let response = service.call(Request::new(Body::empty()));
        assert_eq!(seen.recv().await, Some("begun"));
        drop(response);
        assert_eq!(seen.recv().await, Some("done"));
    }
}
