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

/// The oldest `nft` that is known to parse the ruleset. Version 0.9.8 lacks NAT maps with ports.
const MIN_VERSION: [u32; 3] = [1, 0, 2];

/// Checks that `nft` can parse the engine's rules.
pub(super) async fn check_version() -> Result<(), NetworkError> {
    match outdated_version(&run(&["--version"], "").await?) {
        Some(version) => Err(NetworkError::OldNft(version.to_owned())),
        None => Ok(()),
    }
}

fn outdated_version(banner: &str) -> Option<&str> {
    let version = banner.split_whitespace().nth(1)?.strip_prefix('v')?;
    let parts: Vec<u32> =
        version.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    (parts[..] < MIN_VERSION[..]).then_some(version)
}

/// Checks that `nft` is installed and that the kernel supports nftables.
async fn check() -> Result<(), NetworkError> {
    run(&["list", "tables"], "").await.map(drop)
}

/// Applies an nft script.
async fn apply(script: &str) -> Result<(), NetworkError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_outdated_versions() {
        assert_eq!(outdated_version("nftables v0.9.8 (E.D.S.)\n"), Some("0.9.8"));
        for banner in ["nftables v1.0.2 (Lester Gooch)", "nftables v1.0.10", "nftables v1.1", ""] {
            assert_eq!(outdated_version(banner), None, "{banner}");
        }
    }
}
