//! Puts rules in force: one transaction a call, all or nothing. Whole tables go through the program
//! `nft`, single elements of a set straight to the kernel.

mod drift;
mod driver;
mod generation;
pub(crate) mod ruleset;
mod set_elements;

use crate::error::NetworkError;
use crate::kernel::subprocess::{self, Outcome};
use crate::model::firewall::Family;

pub(crate) use driver::Nft;
pub(crate) use generation::generation;
use set_elements::{Connection, Set};

/// Whether the program is there and can talk to the kernel.
async fn check() -> Result<(), NetworkError> {
    run(&["list", "tables"], "").await.map(drop)
}

/// Puts a script in force.
async fn apply(script: &str) -> Result<(), NetworkError> {
    run(&["-f", "-"], script).await.map(drop)
}

/// What is in a table, without counters; none when there is no such table.
async fn list(family: Family, table: &str) -> Option<String> {
    run(&["-s", "list", "table", &family.words("FAMILY"), table], "").await.ok()
}

/// The chains of all tables, without their rules.
pub(crate) async fn list_chains() -> Result<String, NetworkError> {
    run(&["list", "chains"], "").await
}

/// What is in a table of somebody's; none when it is gone.
pub(crate) async fn list_table(family: &str, table: &str) -> Option<String> {
    run(&["list", "table", family, table], "").await.ok()
}

/// Takes tables away; fine when they are not there.
async fn delete_tables(table: &str, families: &[Family]) -> Result<(), NetworkError> {
    let script: String = families
        .iter()
        .map(|family| {
            family.words(&format!("table FAMILY {table} {{}}\ndelete table FAMILY {table}\n"))
        })
        .collect();
    apply(&script).await
}

async fn run(args: &[&str], input: &str) -> Result<String, NetworkError> {
    match subprocess::run("nft", args, input).await.map_err(missing)? {
        Outcome::Done(output) => Ok(output),
        Outcome::Refused(error) => {
            Err(NetworkError::Nft(error.lines().next().unwrap_or("no reason given").to_owned()))
        }
    }
}

fn missing(source: std::io::Error) -> NetworkError {
    NetworkError::NoProgram { program: "nft", package: "nftables", source }
}
