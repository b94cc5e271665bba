//! Spawns shims through a fork server, which is started on first use and replaced if it fails.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use shoal_lock::Mutex;

use crate::container_types::NamespaceFile;
use crate::error::RuntimeError;
use crate::launch::namespace_fds::SharedNamespaces;
use crate::launch::settings::Settings;
use crate::sealed_binary::Binary;
use crate::{shim, shim_protocol, sys};

/// Timeout for a shim's setup response. Setup takes milliseconds, so a shim that exceeds this is
/// stuck.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Spawner {
    binary: Binary,
    /// Socket of the fork server, which exits when the socket is closed.
    server: Mutex<Option<UnixStream>>,
}

fn system(what: &'static str) -> impl FnOnce(io::Error) -> RuntimeError {
    move |source| RuntimeError::System { what, source }
}

impl Spawner {
    pub(crate) fn new() -> Result<Self, RuntimeError> {
        Ok(Self { binary: Binary::copy_self()?, server: Mutex::default() })
    }

    /// Returns the binary that shims run.
    pub(crate) fn binary(&self) -> &Binary {
        &self.binary
    }

    /// Sends a shim its settings, waits for it to set up the container, and returns init's PID.
    /// Calls `on_network` if the shim sends a new network namespace meanwhile.
    pub(crate) fn run(
        &self,
        mut shim: UnixStream,
        settings: &Settings,
        joined: &SharedNamespaces,
        on_network: impl FnOnce(NamespaceFile),
    ) -> Result<u32, RuntimeError> {
        let request = shim_protocol::frame(shim_protocol::OK, &settings.encode());
        if shim.write_all(&request).and_then(|()| joined.send(&shim)).is_err() {
            // The response may explain the failure. A shim exits if its settings are incomplete.
            let _ = shim.shutdown(std::net::Shutdown::Write);
        }
        // A truncated response means that the shim was killed before it could report an error.
        let (kind, response) = read_response(&shim, on_network)
            // The fork server may be stuck.
            .inspect_err(|_| *self.server.lock() = None)
            .map_err(system("read the shim's response"))?;
        match (kind, <[u8; 4]>::try_from(response.as_slice())) {
            (shim_protocol::OK, Ok(pid)) => Ok(u32::from_le_bytes(pid)),
            _ => Err(RuntimeError::Setup(String::from_utf8_lossy(&response).into_owned())),
        }
    }

    /// Requests a new shim and returns the connection to it. An unused shim exits when it is closed.
    pub(crate) fn fork(&self) -> Result<UnixStream, RuntimeError> {
        let (own, shim) = socket_pair()?;
        let request =
            |server: &UnixStream| sys::send_descriptor(server, shim_protocol::OK, shim.as_fd());
        let mut server = self.server.lock();
        let is_requested = server.as_ref().is_some_and(|server| request(server).is_ok());
        if !is_requested {
            request(server.insert(self.start_server()?)).map_err(system("start the shim"))?;
        }
        Ok(own)
    }

    fn start_server(&self) -> Result<UnixStream, RuntimeError> {
        let (own, shim) = socket_pair()?;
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
        // The server daemonizes: this child exits at once, and its fork is reparented to init.
        child.wait().map_err(system("wait for the shim"))?;
        Ok(own)
    }
}

/// Creates connected sockets, of which the first has timeouts.
fn socket_pair() -> Result<(UnixStream, UnixStream), RuntimeError> {
    let (own, other) = UnixStream::pair().map_err(system("create a socket"))?;
    own.set_read_timeout(Some(SETUP_TIMEOUT))
        .and_then(|()| own.set_write_timeout(Some(SETUP_TIMEOUT)))
        .map_err(system("set up a socket"))?;
    Ok((own, other))
}

fn read_response(
    mut shim: &UnixStream,
    on_network: impl FnOnce(NamespaceFile),
) -> io::Result<(u8, Vec<u8>)> {
    loop {
        match sys::receive_descriptor(shim) {
            Ok((Some(shim_protocol::NETWORK), network)) => {
                if let Some(network) = network {
                    on_network(NamespaceFile(network.into()));
                }
                return shim_protocol::read_frame(&mut shim);
            }
            // Any other byte is the start of the response, so put it back in front of the rest.
            Ok((kind, _)) => return shim_protocol::read_frame(&mut kind.as_slice().chain(shim)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
