//! Spawns shims. One spare shim is started in advance and waits for its settings, which removes
//! exec latency from container startup. During a burst, additional shims are spawned on demand.

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::RuntimeError;
use crate::launch::namespace_fds::SharedNamespaces;
use crate::launch::settings::Settings;
use crate::sealed_binary::Binary;
use crate::shim;
use crate::shim_protocol;

/// Timeout for a shim's setup response. Setup takes milliseconds, so a shim that exceeds this is
/// stuck.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Spawner {
    binary: Binary,
    /// Socket of the spare shim, which exits when the socket is closed.
    spare: Mutex<Option<UnixStream>>,
    /// Number of containers currently being set up.
    busy: AtomicUsize,
}

impl Spawner {
    pub(crate) fn new() -> Result<Arc<Self>, RuntimeError> {
        let binary = Binary::copy_self()?;
        let (spare, busy) = (Mutex::default(), AtomicUsize::new(0));
        let spawner = Arc::new(Self { binary, spare, busy });
        spawner.prepare_spare();
        Ok(spawner)
    }

    /// Returns the binary that shims run.
    pub(crate) fn binary(&self) -> &Binary {
        &self.binary
    }

    /// Sends a shim its settings, waits for it to set up the container, and returns init's PID.
    pub(crate) fn run(
        self: &Arc<Self>,
        settings: &Settings,
        joined: &SharedNamespaces,
    ) -> Result<u32, RuntimeError> {
        self.busy.fetch_add(1, Ordering::Relaxed);
        let result = self.try_run(settings, joined);
        if self.busy.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.prepare_spare();
        }
        result
    }

    fn try_run(&self, settings: &Settings, joined: &SharedNamespaces) -> Result<u32, RuntimeError> {
        let system = |what: &'static str| move |source| RuntimeError::System { what, source };
        let request = shim_protocol::frame(shim_protocol::OK, &settings.encode());
        let send = |mut shim: UnixStream| {
            shim.write_all(&request).and_then(|()| joined.send(&shim)).map(|()| shim)
        };
        let sent = self.take_spare().and_then(|spare| send(spare).ok());
        let mut shim = match sent {
            Some(shim) => shim,
            // There is no spare shim, or it was killed.
            None => send(self.start()?).map_err(system("send settings to the shim"))?,
        };
        // A truncated response means that the shim was killed before it could report an error.
        let (kind, response) =
            shim_protocol::read_frame(&mut shim).map_err(system("read the shim's response"))?;
        match (kind, <[u8; 4]>::try_from(response.as_slice())) {
            (shim_protocol::OK, Ok(pid)) => Ok(u32::from_le_bytes(pid)),
            _ => Err(RuntimeError::Setup(String::from_utf8_lossy(&response).into_owned())),
        }
    }

    fn take_spare(&self) -> Option<UnixStream> {
        self.spare.lock().take()
    }

    /// Starts a spare shim in the background.
    fn prepare_spare(self: &Arc<Self>) {
        let this = self.clone();
        let ready = move || {
            // Spawn before locking so that container starts are not blocked.
            let Ok(started) = this.start() else { return };
            let mut spare = this.spare.lock();
            // If there is already a spare, dropping the new socket makes its shim exit.
            let _ = spare.get_or_insert(started);
        };
        // If the thread cannot be spawned, the next container starts a shim on demand.
        let _ = std::thread::Builder::new().name("shim-spare".to_owned()).spawn(ready);
    }

    fn start(&self) -> Result<UnixStream, RuntimeError> {
        let system =
            |what: &'static str| move |source: io::Error| RuntimeError::System { what, source };
        let (own, shim) = UnixStream::pair().map_err(system("create a socket"))?;
        own.set_read_timeout(Some(SETUP_TIMEOUT)).map_err(system("set up a socket"))?;
        let mut child = self
            .binary
            .command()
            .map_err(system("open the shim binary"))?
            .arg0(shim::NAME)
            // Reserve argv space for the process title, which shows the container's directory in
            // `ps`.
            .arg(" ".repeat(shim::MAX_TITLE_LEN))
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(OwnedFd::from(shim)))
            .stderr(Stdio::null())
            .spawn()
            .map_err(system("start the shim"))?;
        // The shim daemonizes: this child exits at once, and its fork is reparented to init.
        child.wait().map_err(system("wait for the shim"))?;
        Ok(own)
    }
}
