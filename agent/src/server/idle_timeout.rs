//! Tracks a connection's last activity, so that idle or dead connections can be closed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Time of a connection's last read or write.
#[derive(Clone)]
pub(crate) struct LastActivity(Arc<Mutex<Instant>>);

impl LastActivity {
    fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Waits until the connection has been idle for `idle_timeout`.
    pub(crate) async fn wait_idle(&self, idle_timeout: Duration) {
        loop {
            let idle = self.0.lock().elapsed();
            match idle_timeout.checked_sub(idle).filter(|rest| !rest.is_zero()) {
                Some(rest) => tokio::time::sleep(rest).await,
                None => return,
            }
        }
    }
}

pub(crate) struct TrackedStream<S> {
    stream: S,
    activity: LastActivity,
}

impl<S> TrackedStream<S> {
    pub(crate) fn new(stream: S) -> (Self, LastActivity) {
        let activity = LastActivity(Arc::new(Mutex::new(Instant::now())));
        (Self { stream, activity: activity.clone() }, activity)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.activity.touch();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if written.is_ready() {
            self.activity.touch();
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn times_out_only_when_idle() {
        let (near, mut far) = duplex(8);
        let (mut live, activity) = TrackedStream::new(near);
        let idle_timeout = Duration::from_millis(200);
        let talk = async {
            for _ in 0..6 {
                tokio::time::sleep(idle_timeout / 4).await;
                far.write_all(b"x").await.unwrap();
                live.read_u8().await.unwrap();
            }
        };
        tokio::select! {
            () = talk => {}
            () = activity.wait_idle(idle_timeout) => panic!("an active connection timed out"),
        }
        tokio::time::timeout(idle_timeout * 10, activity.wait_idle(idle_timeout)).await.unwrap();
    }
}
