//! Filters and output shared by the `prune` commands.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::{ByteSize, Timestamp};

use crate::ui::{output, time};

/// Prints the removed objects of one kind in Docker's format.
pub(super) fn print_deleted(kind: &str, removed: &[String]) -> anyhow::Result<()> {
    if removed.is_empty() {
        return Ok(());
    }
    output::line(format!("Deleted {kind}:"))?;
    removed.iter().try_for_each(output::line)?;
    output::line("")
}

/// Prints the removed objects and the errors. Returns a failure code if there are errors.
pub(crate) fn report(
    kind: &str,
    removed: &[String],
    errors: &[String],
) -> anyhow::Result<ExitCode> {
    for error in errors {
        output::note(format_args!("error: {error}"));
    }
    print_deleted(kind, removed)?;
    Ok(if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the final line with the total reclaimed space.
pub(super) fn print_reclaimed(freed: u64) -> anyhow::Result<()> {
    output::line(format!("Total reclaimed space: {}", ByteSize(freed)))
}

/// The `--filter` option of `prune` commands. Without filters, everything matches.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct PruneFilter {
    /// Provide filter values: until=TIME (created before a timestamp or relative time such as 24h),
    /// label=…[=…], label!=…[=…]
    #[arg(long, value_name = "FILTER", value_parser = rule)]
    filter: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Rule {
    Until(Timestamp),
    Label(String),
    NoLabel(String),
}

pub(super) fn rule(text: &str) -> Result<Rule, String> {
    match text.split_once('=') {
        Some(("until", time)) => time::parse(time).map(Rule::Until),
        Some(("label", label)) => Ok(Rule::Label(label.to_owned())),
        Some(("label!", label)) => Ok(Rule::NoLabel(label.to_owned())),
        _ => Err(format!("unknown filter {text:?}; valid filters: until=, label= and label!=")),
    }
}

impl PruneFilter {
    /// Appends filter rules.
    pub(super) fn add(&mut self, rules: &[Rule]) {
        self.filter.extend_from_slice(rules);
    }

    /// Returns the earliest `until` cutoff, if any.
    pub(super) fn until(&self) -> Option<Timestamp> {
        let times = self.filter.iter().filter_map(|rule| match rule {
            Rule::Until(time) => Some(*time),
            _ => None,
        });
        times.min_by_key(order)
    }

    /// Returns the label selectors that an object must match.
    pub(super) fn labels(&self) -> Vec<String> {
        let labels = self.filter.iter().filter_map(|rule| match rule {
            Rule::Label(label) => Some(label.clone()),
            _ => None,
        });
        labels.collect()
    }

    /// Returns the label selectors that an object must not match.
    pub(super) fn without_labels(&self) -> Vec<String> {
        let labels = self.filter.iter().filter_map(|rule| match rule {
            Rule::NoLabel(label) => Some(label.clone()),
            _ => None,
        });
        labels.collect()
    }
}

fn order(time: &Timestamp) -> (i64, i32) {
    (time.seconds, time.nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_label_and_age_filters() {
        let filters = PruneFilter {
            filter: ["label=team=a", "label!=other", "until=1h"]
                .map(|text| rule(text).unwrap())
                .into(),
        };
        assert_eq!([filters.labels(), filters.without_labels()], [["team=a"], ["other"]]);
        assert!(rule("until=yesterday").is_err() && rule("name=a").is_err());
        let filters =
            PruneFilter { filter: vec![rule("until=9").unwrap(), rule("until=5").unwrap()] };
        assert_eq!(filters.until().unwrap().seconds, 5);
    }
}
