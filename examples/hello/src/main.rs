//! The example application.
//!
//! - `hello web` serves a page.
//! - `hello counter` counts the page's requests.
//! - `hello check URL` runs a health check.
//! - `hello datagrams PORT` and `hello datagram ADDRESS:PORT FROM` test UDP.
//!
//! It builds to a static binary, which is the only file in the image.

#![allow(clippy::print_stdout, clippy::print_stderr)] // The example logs to stdout and stderr.

mod counter;
mod datagram;
mod http;
mod web;

use std::process::ExitCode;

fn main() -> ExitCode {
    // PID 1 ignores SIGTERM unless it installs a handler, so it would be killed after the grace
    // period.
    match signal_hook::iterator::Signals::new([15, 2]) {
        Ok(mut signals) => {
            std::thread::spawn(move || {
                signals.forever().next();
                http::drain();
                std::process::exit(0);
            });
        }
        Err(error) => eprintln!("hello: cannot install signal handlers: {error}"),
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        ["web"] => web::serve(),
        ["counter"] => counter::serve(),
        ["check", url] => http::get(url).map(drop),
        ["datagrams", port] => datagram::serve(port),
        ["datagram", address, from] => datagram::query(address, from),
        _ => {
            eprintln!(
                "usage: hello web | hello counter | hello check URL | hello datagrams PORT | \
                 hello datagram ADDRESS:PORT FROM"
            );
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("hello: {error}");
            ExitCode::FAILURE
        }
    }
}
