//! The programs: they do the talking to the kernel, by whichever of its interfaces they are made for.

use crate::error::NetworkError;
use crate::kernel::subprocess::{self, Outcome};
use crate::model::firewall::Family;

/// How long others may hold the lock on all rules.
pub(crate) const WAIT: &str = "--wait=20";

/// Whether they are there and the kernel has tables. IPv6 is looked at when a network has it.
pub(super) async fn check() -> Result<(), NetworkError> {
    restore(Family::V4, "*nat\nCOMMIT\n*filter\nCOMMIT\n").await?;
    save(Family::V4).await.map(drop)
}

/// All rules of a family, without counters.
pub(super) async fn save(family: Family) -> Result<String, NetworkError> {
    let program = match family {
        Family::V4 => "iptables-save",
        Family::V6 => "ip6tables-save",
    };
    run(program, &[], "").await
}

/// Puts a text in force, and leaves alone what it does not speak of.
pub(super) async fn restore(family: Family, text: &str) -> Result<(), NetworkError> {
    if text.is_empty() {
        return Ok(());
    }
    let program = match family {
        Family::V4 => "iptables-restore",
        Family::V6 => "ip6tables-restore",
    };
    run(program, &["--noflush", WAIT], text).await.map(drop)
}

/// What the program writes.
pub(crate) async fn run(
    program: &'static str,
    args: &[&str],
    input: &str,
) -> Result<String, NetworkError> {
    let missing = |source| NetworkError::NoProgram { program, package: "iptables", source };
    match subprocess::run(program, args, input).await.map_err(missing)? {
        Outcome::Done(output) => Ok(output),
        Outcome::Refused(error) => Err(NetworkError::Iptables(reason(&error, input))),
    }
}

/// What the program says, with the line that it says it of.
fn reason(error: &str, input: &str) -> String {
    let said = error.lines().map(str::trim);
    let said: Vec<&str> =
        said.filter(|line| !line.is_empty() && !line.starts_with("Try `")).take(3).collect();
    if said.is_empty() {
        return "no reason given".to_owned();
    }
    let said = said.join("; ");
    let number = said.split("line").skip(1).find_map(|rest| {
        let digits: String =
            rest.trim_start_matches([':', ' ']).chars().take_while(char::is_ascii_digit).collect();
        digits.parse::<usize>().ok()
    });
    let line = number.and_then(|number| input.lines().nth(number.checked_sub(1)?));
    match line {
        Some(line) => format!("{said} ({line})"),
        None => said,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_its_line() {
        let input = "*nat\n-D OUTPUT -j SHOAL-OUTPUT\nCOMMIT\n";
        for said in [
            "iptables-restore: line 2 failed\n",
            "iptables-restore v1.8.9 (legacy): Couldn't load match `u32'\n\nError occurred at line: 2\nTry `iptables-restore -h' or 'iptables-restore --help' for more information.\n",
            "iptables-restore v1.8.9 (nf_tables): \nline 2: RULE_DELETE failed (No such file or directory): rule in chain OUTPUT\n",
        ] {
            let reason = reason(said, input);
            assert!(reason.ends_with(" (-D OUTPUT -j SHOAL-OUTPUT)"), "{reason}");
            assert!(!reason.contains("--help"), "{reason}");
        }
        assert_eq!(reason("", input), "no reason given");
        assert_eq!(reason("Fatal: can't open lock file\n", input), "Fatal: can't open lock file");
    }
}
