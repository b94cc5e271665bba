//! A UDP server and client for checking which replica responds and whether a flow sticks to it.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Replies to every datagram with the hostname. Returns only on error.
pub(crate) fn serve(port: &str) -> io::Result<()> {
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
    let name = fs::read_to_string("/etc/hostname")?;
    let mut buffer = [0; 1500];
    loop {
        let (_, client) = socket.recv_from(&mut buffer)?;
        // A failed reply must not stop the server.
        let _ = socket.send_to(name.as_bytes(), client);
    }
}

/// Sends one datagram from local port `from` and prints the reply.
pub(crate) fn query(address: &str, from: &str) -> io::Result<()> {
    let from: u16 = from.parse().map_err(io::Error::other)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, from))?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    socket.connect(address)?;
    socket.send(b"?")?;
    let mut buffer = [0; 1500];
    let length = socket.recv(&mut buffer)?;
    println!("{}", String::from_utf8_lossy(&buffer[..length]).trim());
    Ok(())
}
