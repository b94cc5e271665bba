//! The `--accept` flag of the commands whose changes can need consent.

use std::str::FromStr;

use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::ConsequenceKind;

#[derive(Debug, Args)]
pub(crate) struct AcceptFlag {
    /// Accept these kinds of consequences without asking, such as auth-outage; a refused command
    /// prints the kinds that it needs
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = ConsequenceKind::from_str)]
    accept: Vec<ConsequenceKind>,
}

impl AcceptFlag {
    /// Returns the kinds that the flag names.
    pub(crate) fn consent(&self) -> Consent {
        self.accept.iter().copied().collect()
    }

    /// Returns the kinds that the flag names, and also `forced` if `force` is set. `--force`
    /// never accepts the other kinds.
    pub(crate) fn with_force(&self, force: bool, forced: &[ConsequenceKind]) -> Consent {
        let forced = if force { forced } else { &[] };
        self.accept.iter().chain(forced).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser;

    use super::*;
    use crate::command::Cli;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        accept: AcceptFlag,
    }

    fn parse(line: &str) -> Result<AcceptFlag, clap::Error> {
        Line::try_parse_from(line.split(' ')).map(|line| line.accept)
    }

    #[test]
    fn accepts_lists_and_repetitions() {
        let flag = parse("ctl --accept other-data,auth-outage --accept lost-source").unwrap();
        assert_eq!(flag.consent().to_string(), "other-data,auth-outage,lost-source");
    }

    #[test]
    fn unknown_kind_lists_valid_kinds() {
        let error = parse("ctl --accept all").unwrap_err().to_string();
        assert!(error.contains("other-project"), "{error}");
    }

    #[test]
    fn force_adds_only_its_own_kinds() {
        let flag = parse("ctl --accept other-data").unwrap();
        for (force, kinds) in [(false, "other-data"), (true, "other-data,auth-outage")] {
            assert_eq!(flag.with_force(force, &[ConsequenceKind::AuthOutage]).to_string(), kinds);
        }
    }

    #[test]
    fn commands_that_refusals_name_have_the_flag() {
        for command in [
            "stack deploy",
            "stack up",
            "stack plan",
            "stack rm a",
            "stack down a",
            "stack stop a",
            "stack promote a",
            "stack source rm a",
            "stack rollback a",
            "stack restore a",
            "stack clone a b",
            "stack backup a",
            "backup run",
            "service update a",
            "service scale a=0",
            "service stop a",
            "service rm a",
            "service rollback a",
            "volume restore a",
            "volume import a",
            "volume adopt a --node b",
            "volume reset a",
            "cluster resume",
            "cluster drill",
            "image updates apply a",
        ] {
            assert_accepts_outage(&format!("ctl {command} --accept auth-outage"));
        }
        assert_accepts_outage("ctl service create --accept auth-outage web");
    }

    fn assert_accepts_outage(line: &str) {
        let parsed = format!("{:?}", Cli::parse_args(line.split(' ').map(OsString::from)));
        assert!(parsed.contains("accept: [AuthOutage]"), "{line}: {parsed}");
    }
}
