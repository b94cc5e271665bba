//! Forwards connections from one Unix socket to another, like SSH socket forwarding.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

pub struct Relay {
    /// Address to pass to `--host`.
    pub address: String,
    sent: Arc<AtomicUsize>,
}

impl Relay {
    pub(crate) fn start(listen_path: &Path, upstream: PathBuf) -> Self {
        let (listener, sent) = (UnixListener::bind(listen_path).unwrap(), Arc::default());
        let count = Arc::clone(&sent);
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let server = UnixStream::connect(&upstream).unwrap();
                forward(
                    client.try_clone().unwrap(),
                    server.try_clone().unwrap(),
                    Arc::clone(&count),
                );
                forward(server, client, Arc::default());
            }
        });
        Self { address: format!("unix://{}", listen_path.display()), sent }
    }

    /// Returns the number of bytes that clients have sent since the last call.
    #[must_use]
    pub fn take_sent(&self) -> usize {
        self.sent.swap(0, Ordering::Relaxed)
    }
}

fn forward(mut from: UnixStream, mut to: UnixStream, count: Arc<AtomicUsize>) {
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            count.fetch_add(length, Ordering::Relaxed);
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
