//! The threads that serve clients. Each has its own runtime and accepts from every listener.

use std::net::TcpListener;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::proxy::{Proxy, Scheme};

/// Maximum number of threads. Each keeps its own connections to the tasks.
const MAX_WORKERS: usize = 8;

pub(super) struct Workers(Vec<Handle>);

/// A listening socket. Dropping it stops accepting, and leaves accepted connections open.
pub(super) struct Listener {
    pub(super) socket: TcpListener,
    tasks: JoinSet<()>,
}

pub(super) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

impl Workers {
    pub(super) fn start() -> io::Result<Self> {
        let mut handles = Vec::new();
        for _ in 0..thread::available_parallelism().map_or(1, usize::from).min(MAX_WORKERS) {
            let runtime = runtime()?;
            handles.push(runtime.handle().clone());
            thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        }
        Ok(Self(handles))
    }

    pub(super) fn serve(
        &self,
        proxy: &Proxy,
        socket: TcpListener,
        scheme: Scheme,
    ) -> io::Result<Listener> {
        let mut tasks = JoinSet::new();
        for worker in &self.0 {
            let _context = worker.enter();
            let listener = tokio::net::TcpListener::from_std(socket.try_clone()?)?;
            let proxy = proxy.clone();
            tasks.spawn_on(async move { proxy.serve(listener, scheme).await }, worker);
        }
        Ok(Listener { socket, tasks })
    }
}

impl Listener {
    /// Waits until no thread accepts connections any more.
    pub(super) async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}
