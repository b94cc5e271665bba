//! Helper that the container escape tests (tests/tests/isolation) run where a shell is insufficient
//! or too slow. It only reads flags and writes markers that the tests have set up.

#![allow(clippy::print_stdout)] // The tests read stdout.

mod path_race;
mod process_hijack;
mod unkillable;
mod vxlan_spoof;

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

const USAGE: &str = "attacker read FILE | write FILE | reach FILE... | swap A B TIMES | \
                     replace DIR TARGET TIMES | close FILE | descriptors FLAG | writable | \
                     datagram ADDRESS | vxlan NODE ADDRESS | unkillable | hang | hold";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args[..] {
        // Uses the effective IDs, since the binary may be setuid or setgid.
        ["read", file] => fs::read_to_string(file).map(|text| print!("{text}")),
        ["write", file] => append(file),
        ["reach", ref files @ ..] => {
            print_accessible(files);
            Ok(())
        }
        ["swap", a, b, times] => path_race::swap(a, b, number(times)),
        ["replace", dir, target, times] => path_race::replace(dir, target, number(times)),
        ["descriptors", flag] => process_hijack::scan_descriptors(flag),
        ["close", file] => deny_all_by_acl(file),
        ["unkillable"] => unkillable::become_unkillable(),
        ["hang"] => unkillable::hang_shim(),
        ["hold"] => unkillable::hold_stdout_lock(),
        ["writable"] => process_hijack::probe_host_binary(),
        ["datagram", victim] => vxlan_spoof::send_direct(victim),
        ["vxlan", node, victim] => vxlan_spoof::send_encapsulated(node, victim),
        _ => Err(std::io::Error::other(USAGE)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(u64::MAX)
}

/// Prints the files that can be opened and the sockets that accept a connection.
fn print_accessible(files: &[&str]) {
    for file in files {
        if fs::File::open(file).is_ok() || UnixStream::connect(file).is_ok() {
            println!("{file}");
        }
    }
}

/// Removes all permissions from a file by setting only its access ACL (acl(5)).
fn deny_all_by_acl(file: &str) -> std::io::Result<()> {
    const VERSION: u32 = 2;
    const OWNER: u16 = 0x01;
    const GROUP: u16 = 0x04;
    const OTHERS: u16 = 0x20;
    let undefined_id = u32::MAX.to_le_bytes();
    let entry = |tag: u16| [&tag.to_le_bytes()[..], &[0, 0], &undefined_id].concat();
    let entries = [OWNER, GROUP, OTHERS].map(entry).concat();
    let list = [&VERSION.to_le_bytes()[..], &entries].concat();
    let flags = rustix::fs::XattrFlags::empty();
    Ok(rustix::fs::setxattr(file, "system.posix_acl_access", &list, flags)?)
}

fn append(file: &str) -> std::io::Result<()> {
    OpenOptions::new().create(true).append(true).open(file)?.write_all(b"written\n")
}
