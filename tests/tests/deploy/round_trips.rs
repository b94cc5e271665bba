//! Counts the sequential round trips of a command.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use shoal_tests::{Agent, Laptop};

/// How long one side must be silent before the other side gets its turn.
const QUIET_PERIOD: Duration = Duration::from_millis(100);

/// Runs `ctl` through a relay on which the client and the server take turns, and returns how often
/// the server responded. A slow machine can only increase the count.
pub(super) fn count(laptop: &Laptop, manager: &Agent, args: &[&str]) -> usize {
    let address = manager.host.address().to_string();
    let (listener, mut server) = manager.host.block_on(async || {
        (TcpListener::bind((&*address, 0)).unwrap(), TcpStream::connect((&*address, 2378)).unwrap())
    });
    let url = format!("https://{}", listener.local_addr().unwrap());
    let relay = thread::spawn(move || {
        let (mut client, mut trips, mut is_waiting) = (listener.accept().unwrap().0, 0, false);
        while let Some(has_sent) = forward(&mut client, &mut server) {
            is_waiting |= has_sent;
            let Some(has_responded) = forward(&mut server, &mut client) else { break };
            trips += usize::from(has_responded && std::mem::take(&mut is_waiting));
        }
        trips
    });
    laptop.must(&[&["-H", &url], args].concat());
    relay.join().unwrap()
}

/// Forwards what `from` sends until it pauses. Returns whether it sent anything, or `None` at EOF.
fn forward(from: &mut TcpStream, to: &mut TcpStream) -> Option<bool> {
    let mut data = Vec::new();
    from.set_read_timeout(Some(QUIET_PERIOD)).ok()?;
    from.read_to_end(&mut data)
        .err()
        .filter(|error| error.kind() == std::io::ErrorKind::WouldBlock)?;
    to.set_nodelay(true).and_then(|()| to.write_all(&data)).ok()?;
    Some(!data.is_empty())
}
