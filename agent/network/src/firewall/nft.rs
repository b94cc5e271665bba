//! The nftables backend. Each call is one atomic transaction. Tables are loaded with the `nft`
//! binary. Changes of tasks, services, networks and peers are applied directly over netlink.

mod change;
mod connection;
mod drift;
mod driver;
mod element;
mod fingerprint;
mod layout;
mod message;
mod rule;
pub(crate) mod ruleset;

use crate::error::NetworkError;
use crate::kernel::subprocess::{self, Outcome};
use crate::model::firewall::Family;

pub(crate) use connection::Connection;
pub(crate) use driver::Nft;

/// Checks that `nft` can parse the engine's rules.
pub(super) async fn check_version() -> Result<(), NetworkError> {
    Ok(shoal_findings::program::NFT.check_banner(&run(&["--version"], "").await?)?)
}

/// Checks that `nft` is installed and that the kernel supports nftables.
async fn check() -> Result<(), NetworkError> {
    run(&["list", "tables"], "").await.map(drop)
}

/// Applies an nft script.
pub(crate) async fn apply(script: &str) -> Result<(), NetworkError> {
    run(&["-f", "-"], script).await.map(drop)
}

/// Lists the chains of all tables, without their rules.
pub(crate) async fn list_chains() -> Result<String, NetworkError> {
    run(&["list", "chains"], "").await
}

/// Lists a foreign table in JSON, without the elements of its named sets. Returns `None` if it no
/// longer exists.
pub(crate) async fn list_table(family: &str, table: &str) -> Option<String> {
    run(&["-j", "-t", "list", "table", family, table], "").await.ok()
}

/// Lists an object of the `kind` `set` or `map` in JSON. Returns `None` if it no longer exists.
pub(crate) async fn list_elements(
    kind: &str,
    family: &str,
    table: &str,
    name: &str,
) -> Option<String> {
    run(&["-j", "list", kind, family, table, name], "").await.ok()
}

/// How much of a table a listing has. Each level includes the previous ones.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Detail {
    Rules,
    /// The elements of named sets.
    Elements,
    /// Counters, and the time until elements expire.
    State,
}

/// Lists a table as a script with numeric priorities.
pub(crate) async fn list_source(
    family: &str,
    table: &str,
    detail: Detail,
) -> Result<String, NetworkError> {
    let options = match detail {
        Detail::Rules => "-yst",
        Detail::Elements => "-ys",
        Detail::State => "-y",
    };
    run(&[options, "list", "table", family, table], "").await
}

/// Lists all tables, without the elements of their named sets.
pub(crate) async fn list_ruleset() -> Result<String, NetworkError> {
    run(&["-t", "list", "ruleset"], "").await
}

/// Deletes the table in each address family, if it exists.
async fn delete_tables(table: &str, families: &[Family]) -> Result<(), NetworkError> {
    let script: String = families
        .iter()
        .map(|family| {
            family.expand(&format!("table FAMILY {table} {{}}\ndelete table FAMILY {table}\n"))
        })
        .collect();
    apply(&script).await
}

async fn run(args: &[&str], input: &str) -> Result<String, NetworkError> {
    match subprocess::run("nft", args, input).await.map_err(missing)? {
        Outcome::Success(output) => Ok(output),
        Outcome::Failure(error) => {
            Err(NetworkError::Nft(error.lines().next().unwrap_or("no reason given").to_owned()))
        }
    }
}

fn missing(source: std::io::Error) -> NetworkError {
    NetworkError::NoProgram { program: "nft", package: "nftables", source }
}
