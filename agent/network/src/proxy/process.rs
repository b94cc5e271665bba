//! The process's own side. It goes by what the last agent has told it, whether one is there or not.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nameindex;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::config::{Fronts, Role};
use super::protocol::{self, FINISH, FRONTS, HAND_OVER, NAMES, OK, SOCKET};
use super::published_ports::Published;
use super::sockets::{SocketId, id};
use super::{NAME, privileges};
use crate::proxy::dns::Dns;

/// Between two looks whether there is anything left to serve, while there is no agent.
const LOOK: Duration = Duration::from_secs(10);
/// Between two looks whether clients have all ended.
const PAUSE: Duration = Duration::from_millis(100);

/// Must come first in `main`: when this process was started to be the proxy, is that and does not return. `confine`
/// puts a seccomp profile in Docker's form in force.
pub fn run_if_proxy(confine: fn(&str) -> io::Result<()>) {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    let ended = prepare(confine).and_then(run);
    if let Err(error) = &ended {
        // To the agent that has started it, if that is there still.
        let _ = writeln!(io::stderr(), "{error}");
    }
    std::process::exit(ended.is_err().into())
}

/// Leaves what it was started with, but for the socket that agents come to.
fn prepare(confine: fn(&str) -> io::Result<()>) -> io::Result<StdUnixListener> {
    // Whatever the agent or its libraries leave open is not for a process that outlives it.
    let open = fs::read_dir("/proc/self/fd")?.flatten();
    let open = open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    for inherited in open.filter(|number| *number > 2).collect::<Vec<_>>() {
        // The folder's own has gone by now.
        let _ = nix::unistd::close(inherited);
    }
    let agents = StdUnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    agents.set_nonblocking(true)?;
    // Signals to the agent's terminal are not for it. It leads no session yet.
    let _ = rustix::process::setsid();
    rustix::thread::set_name(c"shoal-proxy")?;
    privileges::leave(confine)?;
    Ok(agents)
}

fn run(agents: StdUnixListener) -> io::Result<()> {
    // One thread: the kernel moves the bytes. Names have another one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { serve(UnixListener::from_std(agents)?).await })
}

/// Until an agent says that another process takes over, or there is neither an agent nor anything to serve.
async fn serve(agents: UnixListener) -> io::Result<()> {
    let mut served = Served::new()?;
    loop {
        match timeout(LOOK, agents.accept()).await {
            Ok(Ok((mut agent, _))) => {
                if served.follow(&mut agent).await.is_ok() {
                    break;
                }
                // It has gone, maybe in the middle of a word.
                served.handed.clear();
            }
            Ok(Err(_)) => sleep(PAUSE).await,
            Err(_) if served.is_over() => return Ok(()),
            Err(_) => {}
        }
    }
    drop(agents);
    served.finish().await;
    Ok(())
}

struct Served {
    dns: Dns,
    ports: Published,
    /// Sockets that have come and of which is not known yet what they are for.
    handed: BTreeMap<SocketId, OwnedFd>,
    listening: BTreeMap<SocketId, Listening>,
    leads_elsewhere: bool,
    devices: String,
}

struct Listening {
    /// Once more, for the next process.
    socket: OwnedFd,
    is_port: bool,
    task: JoinHandle<()>,
}

impl Served {
    fn new() -> io::Result<Self> {
        Ok(Self {
            dns: Dns::new()?,
            ports: Published::new(),
            handed: BTreeMap::new(),
            listening: BTreeMap::new(),
            leads_elsewhere: false,
            devices: String::new(),
        })
    }

    /// Does what an agent says. Returns when that is to finish; an error when the agent has gone, or what it says
    /// makes no sense.
    async fn follow(&mut self, agent: &mut UnixStream) -> io::Result<()> {
        loop {
            let frame = protocol::receive(agent).await?;
            match (frame.kind, frame.socket) {
                (SOCKET, Some(socket)) => {
                    self.handed.insert(id(&socket)?, socket);
                    continue;
                }
                (HAND_OVER, _) => {
                    for listening in self.listening.values() {
                        protocol::send_socket(agent, &listening.socket).await?;
                    }
                }
                (NAMES, _) => self.dns.know(serde_json::from_slice(&frame.payload)?),
                (FRONTS, _) => self.listen(serde_json::from_slice(&frame.payload)?).await?,
                (FINISH, _) => {
                    self.listen_no_more().await;
                    // Whoever has asked may not wait for it.
                    let _ = protocol::send(agent, OK, &[]).await;
                    return Ok(());
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
            protocol::send(agent, OK, &[]).await?;
        }
    }

    /// Listens on these sockets and no others.
    async fn listen(&mut self, fronts: Fronts) -> io::Result<()> {
        let Fronts { sockets, leads_elsewhere, devices } = fronts;
        (self.leads_elsewhere, self.devices) = (leads_elsewhere, devices);
        self.close_others(&sockets).await;
        let choice = |(id, role): (&SocketId, &Role)| match role {
            Role::Names => None,
            Role::Port(choice) => Some((*id, Arc::new(choice.clone()))),
        };
        self.ports.lead(sockets.iter().filter_map(choice).collect());
        for (id, role) in sockets {
            if self.listening.contains_key(&id) {
                continue;
            }
            let socket = self.handed.remove(&id).ok_or(io::ErrorKind::InvalidData)?;
            let own = socket.try_clone()?;
            let is_port = role != Role::Names;
            let task = match is_port {
                true => self.ports.serve(id, own)?,
                false => self.dns.serve(own)?,
            };
            self.listening.insert(id, Listening { socket, is_port, task });
        }
        self.handed.clear();
        Ok(())
    }

    async fn close_others(&mut self, sockets: &BTreeMap<SocketId, Role>) {
        for (id, listening) in std::mem::take(&mut self.listening) {
            if sockets.contains_key(&id) {
                self.listening.insert(id, listening);
                continue;
            }
            listening.task.abort();
            // The port is free when the agent hears of it.
            let _ = listening.task.await;
        }
    }

    /// No container is here whose packets it serves, and no port leads to others. Without an agent none comes.
    fn is_over(&self) -> bool {
        let is_own = |name: &CStr| name.to_bytes().starts_with(self.devices.as_bytes());
        let is_told = !self.devices.is_empty();
        // Where nobody can say, there may be some.
        let has_containers =
            || if_nameindex().map_or(true, |all| all.iter().any(|one| is_own(one.name())));
        !(self.leads_elsewhere || is_told && has_containers())
    }

    /// Another process has the same sockets, and takes what comes from now on. Questions that were taken in here are
    /// answered first: this one may end at once.
    async fn listen_no_more(&mut self) {
        self.ports.finish();
        for listening in std::mem::take(&mut self.listening).into_values() {
            if !listening.is_port {
                listening.task.abort();
                let _ = listening.task.await;
            }
        }
    }

    /// Until clients have all ended.
    async fn finish(self) {
        while !self.dns.is_quiet() || !self.ports.is_quiet() {
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::proxy::config::encoded;
    use crate::proxy::published_ports::Choice;

    /// An agent at a process of its own.
    async fn start() -> (UnixStream, JoinHandle<io::Result<()>>, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let served = tokio::spawn(serve(UnixListener::bind(&path).unwrap()));
        (UnixStream::connect(path).await.unwrap(), served, dir)
    }

    async fn ask(agent: &mut UnixStream, kind: u8, payload: &[u8]) -> Vec<OwnedFd> {
        protocol::send(agent, kind, payload).await.unwrap();
        let mut sockets = Vec::new();
        loop {
            let frame = protocol::receive(agent).await.unwrap();
            match frame.socket {
                Some(socket) => sockets.push(socket),
                None => return sockets,
            }
        }
    }

    async fn listen(agent: &mut UnixStream, socket: &OwnedFd, to: SocketAddr) {
        protocol::send_socket(agent, socket).await.unwrap();
        let choice = Choice { endpoints: vec![to], ..Choice::default() };
        let sockets = BTreeMap::from([(id(socket).unwrap(), Role::Port(choice))]);
        ask(agent, FRONTS, &encoded(&Fronts { sockets, ..Fronts::default() })).await;
    }

    #[tokio::test]
    async fn the_next_process_takes_over_and_what_clients_have_open_goes_on() {
        let endpoint = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let to = endpoint.local_addr().unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let (mut agent, served, _dir) = start().await;
        listen(&mut agent, &listener.into(), to).await;
        let connect = || tokio::net::TcpStream::connect(address);
        let mut client = connect().await.unwrap();
        let (mut server, _) = endpoint.accept().await.unwrap();

        let sockets = ask(&mut agent, HAND_OVER, &[]).await;
        let (mut next_agent, next, _next_dir) = start().await;
        listen(&mut next_agent, &sockets[0], to).await;
        ask(&mut agent, FINISH, &[]).await;
        let mut second = connect().await.unwrap();
        let (mut second_server, _) = endpoint.accept().await.unwrap();
        for (client, server) in [(&mut client, &mut server), (&mut second, &mut second_server)] {
            client.write_all(b"a").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'a');
        }
        assert!(!served.is_finished(), "a client has something open");
        drop((client, server));
        timeout(Duration::from_secs(20), served).await.expect("it stays").unwrap().unwrap();
        assert!(!next.is_finished());

        // Closed on the answer.
        drop(sockets);
        ask(&mut next_agent, FRONTS, &encoded(&Fronts::default())).await;
        assert!(TcpStream::connect(address).is_err());
        next.abort();
    }
}
