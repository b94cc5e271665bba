//! A shared handle to the node's current certificate. It is replaced at runtime, and new
//! connections use the latest certificate and roots.

use std::sync::Arc;

use tokio::sync::watch;

use super::NodeCertificate;

/// The node's current TLS credentials. Clones share the same state.
#[derive(Clone)]
pub struct Credentials {
    current: Arc<watch::Sender<NodeCertificate>>,
}

impl Credentials {
    /// Creates a handle with an initial certificate.
    #[must_use]
    pub fn new(certificate: NodeCertificate) -> Self {
        Self { current: Arc::new(watch::channel(certificate).0) }
    }

    /// Returns the current certificate.
    #[must_use]
    pub fn current(&self) -> NodeCertificate {
        self.current.borrow().clone()
    }

    /// Replaces the certificate and notifies watchers.
    pub fn replace(&self, certificate: NodeCertificate) {
        self.current.send_replace(certificate);
    }

    /// Subscribes to certificate changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<NodeCertificate> {
        self.current.subscribe()
    }
}
