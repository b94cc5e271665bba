//! Prints lists as a table, as JSON or through a template, using Docker's field names.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use prost::{Message, Name};
use shoal_docker::{Method, Value};

use crate::template::Template;
use crate::ui::output;

/// The `--format` option of list commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct Listing {
    /// Output format: table, json (Docker-compatible JSON lines), api (a JSON array with all gRPC
    /// fields), or a template such as '{{.ID}} {{.Name}}' or 'table {{.ID}}\t{{.Name}}'
    #[arg(long, default_value = "table", value_parser = Format::parse)]
    pub(crate) format: Format,
}

/// The `--format` and `--quiet` options of list commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) listing: Listing,
    /// Only display IDs (or names, for objects identified by name)
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Format {
    Table,
    Json,
    Api,
    /// A template rendered once per row.
    Lines(Template),
    /// A `table` template, with headers and tab-separated columns.
    Columns(Template),
}

impl Format {
    /// Parses a `--format` value.
    ///
    /// # Errors
    ///
    /// Returns an error if the template is invalid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "" | "table" => return Ok(Self::Table),
            "json" => return Ok(Self::Json),
            "api" => return Ok(Self::Api),
            _ => {}
        }
        // Shell quoting passes these escapes through literally.
        let text = text.replace("\\t", "\t").replace("\\n", "\n");
        match text.strip_prefix("table") {
            Some(columns) => Template::parse(columns.trim_matches(' ')).map(Self::Columns),
            None => Template::parse(&text).map(Self::Lines),
        }
    }
}

/// One listed object, with Docker's field names.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    /// The value printed by `-q`.
    id: String,
    fields: Value,
}

impl Row {
    pub(crate) fn new(id: impl Into<String>, fields: Value) -> Self {
        let fields = match fields {
            // Docker's JSON output has sorted keys.
            Value::Struct(mut fields) => {
                fields.sort_by_key(|(name, _)| *name);
                Value::Struct(fields)
            }
            other => other,
        };
        Self { id: id.into(), fields }
    }

    /// Returns a field as text, or an empty string if it is missing.
    pub(crate) fn cell(&self, name: &str) -> String {
        self.fields.get(name).map(ToString::to_string).unwrap_or_default()
    }
}

impl From<Row> for Value {
    fn from(row: Row) -> Self {
        row.fields
    }
}

/// The columns of a listing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Table<'a> {
    /// Field names and their column headers.
    pub(crate) headers: &'a [(&'static str, &'static str)],
    /// Fields shown by default.
    pub(crate) shown: &'a [&'static str],
}

impl Table<'_> {
    fn header(&self, name: &str) -> &'static str {
        self.headers.iter().find(|(field, _)| *field == name).map_or("", |(_, head)| *head)
    }

    /// Prints the default columns. A narrow terminal omits the `optional` fields first.
    fn print(&self, rows: &[Row], optional: &[&str]) -> anyhow::Result<()> {
        let heads: Vec<&str> = self.shown.iter().map(|name| self.header(name)).collect();
        let optional: Vec<&str> = optional.iter().map(|name| self.header(name)).collect();
        let cells = |row: &Row| self.shown.iter().map(|name| row.cell(name)).collect();
        let rows: Vec<Vec<String>> = rows.iter().map(cells).collect();
        output::table_with_optional(&heads, &rows, &optional)
    }

    /// Returns the value that a `table` template renders as its header row.
    fn header_row(&self) -> Value {
        let heads = self.headers.iter().map(|(name, head)| (*name, Value::from(*head)));
        // The header for the label `com.example.the-team` is "the team".
        let label =
            |name: &str| name.rsplit('.').next().unwrap_or_default().replace(['-', '_'], " ");
        let label = ("Label", Method(Arc::new(label)).into());
        Value::Struct(heads.chain([label]).collect())
    }
}

impl Listing {
    /// Prints `rows`, or the underlying `messages` for `--format api`.
    ///
    /// # Errors
    ///
    /// Returns an error if the template refers to a missing field or writing fails.
    pub(crate) fn print<'a, M: Message + Name + 'a>(
        &self,
        table: Table<'_>,
        rows: &[Row],
        messages: impl IntoIterator<Item = &'a M>,
    ) -> anyhow::Result<()> {
        match &self.format {
            Format::Api => output::json(messages),
            format => format.print(table, rows),
        }
    }
}

impl Format {
    /// Returns whether the template references the field `name`.
    pub(crate) fn has_field(&self, name: &str) -> bool {
        match self {
            Self::Lines(template) | Self::Columns(template) => {
                template.to_string().contains(&format!(".{name}"))
            }
            Self::Table | Self::Json | Self::Api => false,
        }
    }

    pub(crate) fn print(&self, table: Table<'_>, rows: &[Row]) -> anyhow::Result<()> {
        match self {
            Self::Table | Self::Api => table.print(rows, &[]),
            Self::Json => {
                rows.iter().try_for_each(|row| output::raw_line(row.fields.to_json_text()))
            }
            Self::Lines(template) => {
                let texts: Vec<String> = rows
                    .iter()
                    .map(|row| render(template, &row.fields))
                    .collect::<Result<_, _>>()?;
                texts.iter().try_for_each(output::raw_line)
            }
            Self::Columns(template) => {
                let head =
                    template.render_header(&table.header_row()).map_err(anyhow::Error::msg)?;
                let rows = rows.iter().map(|row| render(template, &row.fields));
                let lines: Vec<String> =
                    std::iter::once(Ok(head)).chain(rows).collect::<Result<_, _>>()?;
                output::columns(&lines)
            }
        }
    }
}

fn render(template: &Template, value: &Value) -> anyhow::Result<String> {
    template.render(value).map_err(anyhow::Error::msg)
}

impl ListArgs {
    /// Prints like [`Self::print`]. On a narrow terminal, the default table omits the `optional`
    /// fields in their order, as far as necessary.
    pub(crate) fn print_fitted<'a, M: Message + Name + 'a>(
        &self,
        table: Table<'_>,
        optional: &[&str],
        rows: &[Row],
        messages: impl IntoIterator<Item = &'a M>,
    ) -> anyhow::Result<()> {
        if self.quiet || !matches!(self.listing.format, Format::Table) {
            return self.print(table, rows, messages);
        }
        table.print(rows, optional)
    }

    /// Prints only the IDs with `--quiet`; otherwise calls [`Listing::print`].
    pub(crate) fn print<'a, M: Message + Name + 'a>(
        &self,
        table: Table<'_>,
        rows: &[Row],
        messages: impl IntoIterator<Item = &'a M>,
    ) -> anyhow::Result<()> {
        match (self.quiet, &self.listing.format) {
            (true, Format::Table) => rows.iter().try_for_each(|row| output::line(&row.id)),
            _ => self.listing.print(table, rows, messages),
        }
    }
}

/// Formats labels as `a=1,b=2`.
pub(crate) fn labels(labels: &BTreeMap<String, String>) -> String {
    let words: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    words.join(",")
}

/// Returns the `.Label "NAME"` template method.
pub(crate) fn label(labels: &BTreeMap<String, String>) -> Method {
    let labels = labels.clone();
    Method(Arc::new(move |name| labels.get(name).cloned().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use shoal_docker::object;

    use super::*;

    const TABLE: Table<'_> =
        Table { headers: &[("ID", "CONTAINER ID"), ("Names", "NAMES")], shown: &["ID", "Names"] };

    #[test]
    fn parses_each_format() {
        assert!(matches!(Format::parse("json"), Ok(Format::Json)));
        assert!(matches!(Format::parse("table"), Ok(Format::Table)));
        assert!(matches!(Format::parse("table {{.ID}}\\t{{.Names}}"), Ok(Format::Columns(_))));
        assert!(matches!(Format::parse("{{.ID}}"), Ok(Format::Lines(_))));
        assert!(Format::parse("{{.ID}").unwrap_err().contains("1:6"));
    }

    #[test]
    fn one_template_renders_headers_and_rows() {
        let Ok(Format::Columns(template)) =
            Format::parse("table {{.Names}}\\t{{.Label \"a.the-team\"}}")
        else {
            panic!("expected a table template");
        };
        let labels = BTreeMap::from([("a.the-team".to_owned(), "red".to_owned())]);
        let row = Row::new("1", object! { "Names": "web", "Label": label(&labels), "ID": "1" });
        assert_eq!(template.render_header(&TABLE.header_row()).unwrap(), "NAMES\tthe team");
        assert!(
            Format::Columns(template.clone()).has_field("Names") && !Format::Json.has_field("ID")
        );
        assert_eq!(render(&template, &row.fields).unwrap(), "web\tred");
        assert_eq!(row.fields.to_json().to_string(), r#"{"ID":"1","Names":"web"}"#);
    }
}
