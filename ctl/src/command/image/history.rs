//! Implements `ctl image history`, which lists an image's build steps.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::history::{MISSING_ID, Step, steps};
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{InspectImageRequest, InspectImageResponse};

use super::short_id;
use crate::client::Client;
use crate::command::ListArgs;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

/// Width of the CREATED BY column.
const CREATED_BY_WIDTH: usize = 45;

/// Options for `ctl image history`.
#[derive(Debug, Args)]
pub(crate) struct History {
    /// Image name, digest or ID
    image: String,
    #[command(flatten)]
    ids: ListArgs,
    #[command(flatten)]
    form: DisplayOptions,
}

#[derive(Debug, Clone, Copy, Args)]
struct DisplayOptions {
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Print sizes and dates in human-readable format
    #[arg(short = 'H', long, value_name = "YES", default_value = "true", num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set)]
    human: bool,
}

pub(in crate::command) async fn run(
    client: &mut Client,
    args: History,
) -> anyhow::Result<ExitCode> {
    let request = InspectImageRequest { image: args.image };
    let details = client.images.inspect_image(request).await?.into_inner();
    args.ids.print(TABLE, &rows(&details, args.form)?, [&details])?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "IMAGE"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("CreatedBy", "CREATED BY"),
        ("Size", "SIZE"),
        ("Comment", "COMMENT"),
    ],
    shown: &["ID", "CreatedSince", "CreatedBy", "Size", "Comment"],
};

fn row(step: &Step, id: &str, DisplayOptions { no_trunc, human }: DisplayOptions) -> Row {
    let at = step.created.as_ref().map(time::rfc3339).unwrap_or_default();
    let by = step.created_by.replace(char::is_whitespace, " ");
    let fields = object! {
        "ID": id,
        "CreatedSince": if human { time::ago(step.created.as_ref()) } else { at.clone() },
        "CreatedAt": at,
        "CreatedBy": if no_trunc { step.created_by.clone() } else { output::truncate(&by, CREATED_BY_WIDTH) },
        "Size": if human { ByteSize(step.size).to_string() } else { step.size.to_string() },
        "Comment": &step.comment,
    };
    Row::new(id, fields)
}

/// Returns the table rows, newest first. Only the first row has the image ID.
fn rows(details: &InspectImageResponse, form: DisplayOptions) -> anyhow::Result<Vec<Row>> {
    let id = short_id(&details.image.clone().unwrap_or_default().id, form.no_trunc);
    let ids = std::iter::once(id.as_str()).chain(std::iter::repeat(MISSING_ID));
    Ok(steps(details)?.iter().rev().zip(ids).map(|(step, id)| row(step, id, form)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_proto::v1::{ImageLayer, ImageSummary};

    use super::*;

    #[test]
    fn each_step_has_its_own_layer() {
        let config = json!({
            "history": [
                {"created_by": "ADD rootfs.tar /", "comment": "base", "created": "1970-01-01T00:01:00Z"},
                {"created_by": "CMD  [\"sh\"]", "empty_layer": true},
                {"created_by": "RUN make"},
            ],
        });
        let layer = |size| ImageLayer { size, ..ImageLayer::default() };
        let details = InspectImageResponse {
            image: Some(ImageSummary {
                id: "sha256:0123456789abcdef".to_owned(),
                ..Default::default()
            }),
            config: config.to_string(),
            layers: vec![layer(1024), layer(2048)],
            ..InspectImageResponse::default()
        };
        let shown = |no_trunc, human, names: [&str; 3]| -> Vec<String> {
            let rows = rows(&details, DisplayOptions { no_trunc, human }).unwrap();
            rows.iter().map(|row| names.map(|name| row.cell(name)).join("|")).collect()
        };
        assert_eq!(
            shown(false, true, ["ID", "CreatedBy", "Size"]),
            [
                "0123456789ab|RUN make|2KiB",
                "<missing>|CMD  [\"sh\"]|0B",
                "<missing>|ADD rootfs.tar /|1KiB",
            ]
        );
        let whole = shown(true, false, ["CreatedSince", "Size", "CreatedBy"]);
        assert_eq!(whole[2], "1970-01-01T00:01:00Z|1024|ADD rootfs.tar /");
        assert_eq!(whole[1], "|0|CMD  [\"sh\"]");
    }
}
