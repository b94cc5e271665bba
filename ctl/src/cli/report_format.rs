//! The `--format` flag of the commands that print one report instead of a list.
//!
//! The names that lists use are accepted too, so that a script can pass one format to every read.

use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ReportFormat {
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    #[default]
    #[value(alias = "table")]
    Text,
    #[value(alias = "api")]
    Json,
}

impl ReportFormat {
    pub(crate) fn is_json(self) -> bool {
        self.format == Format::Json
    }
}

/// The flag of a report that has no text form.
#[derive(Debug, Args)]
pub(crate) struct JsonFormat {
    /// Output format
    #[arg(long, value_parser = ["json", "api"], default_value = "json")]
    format: String,
}
