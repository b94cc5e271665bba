//! The one-time login links and the sessions of a dashboard on loopback.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use shoal_lock::Mutex;
use shoal_rpc::client::Transport;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;

use crate::login::no_randomness;
use crate::session;

/// Time from the use of a link until its session expires.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The one-time login codes of a loopback dashboard, and the sessions that they have started.
#[derive(Clone, Default)]
pub struct LoginLinks(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    codes: HashSet<String>,
    /// The expiry time of each session. Dropping the sender ends the session's open calls.
    sessions: HashMap<String, watch::Sender<Instant>>,
}

impl LoginLinks {
    /// Returns the path and fragment of a link that logs in once.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn issue(&self) -> Result<String, Status> {
        let code = session::random_text().ok_or_else(no_randomness)?;
        self.0.lock().codes.insert(code.clone());
        Ok(format!("/#login={code}"))
    }

    /// Starts a session, and returns its credential and lifetime.
    pub(crate) fn redeem(&self, code: &str) -> Result<(String, Duration), Status> {
        let mut links = self.0.lock();
        if !links.codes.remove(code) {
            return Err(Status::unauthenticated(
                "this login link is invalid or has been used; get a new link from \"ctl dashboard\"",
            ));
        }
        let session = session::random_text().ok_or_else(no_randomness)?;
        links.sessions.insert(session.clone(), watch::Sender::new(Instant::now() + LIFETIME));
        Ok((session, LIFETIME))
    }

    pub(crate) fn end(&self, session: &str) {
        self.0.lock().sessions.remove(session);
    }

    /// Returns `api` with responses that end together with `session`, or `None` if it has ended.
    pub(crate) fn api_for(&self, session: &str, api: Transport) -> Option<Transport> {
        let session = self.0.lock().sessions.get(session)?.subscribe();
        let expiry = *session.borrow();
        (Instant::now() < expiry).then(|| {
            Transport::from_fn(move |request| {
                let (response, mut session) = (api.send(request), session.clone());
                let end = async move { timeout_at(expiry, session.changed()).await.is_ok() };
                let limit =
                    |body| Body::new(StreamBody::new(BodyStream::new(body).take_until(end)));
                async move { Ok(response.await.map(limit)) }
            })
        })
    }
}
