//! The arguments and the output of the commands for silences.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_docker::object;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{AlertCondition, CreateSilenceRequest, Silence, SilenceScope};

use crate::command::cluster;
use crate::ui::listing::{Row, Table};
use crate::ui::time;

pub(super) const TABLE: Table<'static> = Table {
    headers: &[
        ("ID", "ID"),
        ("Scope", "SCOPE"),
        ("Ends", "ENDS"),
        ("Author", "AUTHOR"),
        ("Comment", "COMMENT"),
    ],
    shown: &["ID", "Scope", "Ends", "Author", "Comment"],
};

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Length of the silence, such as 30m or 2h; at most 30 days
    #[arg(value_parser = cluster::time)]
    duration: ProtoDuration,
    /// Only silence this stack
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    stack: Option<String>,
    /// Only silence this service, node, volume or host
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Only silence this condition, such as node_down
    #[arg(long, value_parser = condition)]
    condition: Option<AlertCondition>,
    /// Reason for the silence
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

impl Create {
    pub(super) fn into_request(self) -> CreateSilenceRequest {
        let scope = SilenceScope {
            stack: self.stack.unwrap_or_default(),
            subject: self.subject.unwrap_or_default(),
            condition: self.condition.unwrap_or_default().into(),
        };
        let comment = self.comment.unwrap_or_default();
        CreateSilenceRequest { scope: Some(scope), duration: Some(self.duration), comment }
    }
}

fn condition(text: &str) -> anyhow::Result<AlertCondition> {
    let all =
        || (1..=i32::from(u8::MAX)).filter_map(|number| AlertCondition::try_from(number).ok());
    all().find(|condition| condition.name() == text).ok_or_else(|| {
        let names: Vec<_> = all().map(AlertCondition::name).collect();
        anyhow::anyhow!("valid values: {}", names.join(", "))
    })
}

fn scope(silence: &Silence) -> String {
    let scope = silence.scope.clone().unwrap_or_default();
    let mut text = match scope.condition() {
        AlertCondition::Unspecified => "all alerts".to_owned(),
        condition => condition.name(),
    };
    for (prefix, name) in [(" of ", &scope.subject), (" in stack ", &scope.stack)] {
        if !name.is_empty() {
            text = text + prefix + name;
        }
    }
    text
}

fn ends(silence: &Silence) -> String {
    time::format_go(silence.ends_at.as_ref())
}

/// Describes a silence in one line.
pub(crate) fn describe(silence: &Silence) -> String {
    format!("{} until {} ({})", scope(silence), ends(silence), silence.id)
}

pub(super) fn row(silence: &Silence) -> Row {
    let fields = object! {
        "ID": &silence.id,
        "Scope": scope(silence),
        "Ends": ends(silence),
        "Author": &silence.author,
        "Comment": &silence.comment,
    };
    Row::new(&silence.id, fields)
}
