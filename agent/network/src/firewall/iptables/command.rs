//! Runs the iptables binaries, in either their legacy or their nft variant.

use crate::error::NetworkError;
use crate::kernel::subprocess::{self, Outcome};
use crate::model::firewall::Family;

/// Flag that sets the xtables lock timeout in seconds.
pub(crate) const WAIT: &str = "--wait=20";

/// Checks that the IPv4 binaries and kernel tables are available. IPv6 is checked separately.
pub(super) async fn check() -> Result<(), NetworkError> {
    shoal_findings::program::IPTABLES.check_banner(&run("iptables", &["--version"], "").await?)?;
    restore(Family::V4, "*nat\nCOMMIT\n*filter\nCOMMIT\n").await?;
    save(Family::V4).await.map(drop)
}

/// Returns all rules of an address family, without counters.
pub(super) async fn save(family: Family) -> Result<String, NetworkError> {
    let program = match family {
        Family::V4 => "iptables-save",
        Family::V6 => "ip6tables-save",
    };
    run(program, &[], "").await
}

/// Applies `iptables-restore` input without flushing other rules.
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

/// Runs an iptables binary and returns its stdout.
pub(crate) async fn run(
    program: &'static str,
    args: &[&str],
    input: &str,
) -> Result<String, NetworkError> {
    let missing = |source| NetworkError::NoProgram { program, package: "iptables", source };
    match subprocess::run(program, args, input).await.map_err(missing)? {
        Outcome::Success(output) => Ok(output),
        Outcome::Failure(error) => Err(NetworkError::Iptables(reason(&error, input))),
    }
}

/// Summarizes an iptables error and appends the input line that it refers to.
fn reason(error: &str, input: &str) -> String {
    let message = error.lines().map(str::trim);
    let message: Vec<&str> =
        message.filter(|line| !line.is_empty() && !line.starts_with("Try `")).take(3).collect();
    if message.is_empty() {
        return "no reason given".to_owned();
    }
    let message = message.join("; ");
    let number = message.split("line").skip(1).find_map(|rest| {
        let digits: String =
            rest.trim_start_matches([':', ' ']).chars().take_while(char::is_ascii_digit).collect();
        digits.parse::<usize>().ok()
    });
    let line = number.and_then(|number| input.lines().nth(number.checked_sub(1)?));
    match line {
        Some(line) => format!("{message} ({line})"),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_includes_failing_line() {
        let input = "*nat\n-D OUTPUT -j SHOAL-OUTPUT\nCOMMIT\n";
        for message in [
            "iptables-restore: line 2 failed\n",
            "iptables-restore v1.8.9 (legacy): Couldn't load match `u32'\n\nError occurred at line: 2\nTry `iptables-restore -h' or 'iptables-restore --help' for more information.\n",
            "iptables-restore v1.8.9 (nf_tables): \nline 2: RULE_DELETE failed (No such file or directory): rule in chain OUTPUT\n",
        ] {
            let reason = reason(message, input);
            assert!(reason.ends_with(" (-D OUTPUT -j SHOAL-OUTPUT)"), "{reason}");
            assert!(!reason.contains("--help"), "{reason}");
        }
        assert_eq!(reason("", input), "no reason given");
        assert_eq!(reason("Fatal: can't open lock file\n", input), "Fatal: can't open lock file");
    }
}
