//! Agent logging. Logged values come from images, containers, local users and other nodes, so
//! control characters are escaped to prevent log and terminal injection.

use std::fmt::{self, Write};
use std::io::{self, IsTerminal};

use tracing::field::Field;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Start of the field in a directive that follows a stack, such as `[{stack=shop}]=debug`.
const STACK_FIELD: &str = "{stack=";

/// Initializes logging to stderr. `filter` is the value of `--log`.
pub(crate) fn init(filter: &str) -> anyhow::Result<()> {
    subscriber(filter, io::stderr, io::stderr().is_terminal())?.init();
    Ok(())
}

fn subscriber(
    filter: &str,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
    has_colors: bool,
) -> anyhow::Result<impl Subscriber + Send + Sync + 'static> {
    let follows_stack = filter.contains(STACK_FIELD);
    // A value is a regular expression that is anchored only at its end, unless it parses as a number
    // or a Boolean. `step` has no stack, so it must be named to appear in the lines inside it.
    let mut directives = filter.replace(STACK_FIELD, &format!("{STACK_FIELD}^"));
    if follows_stack {
        directives.push_str(",[step]=off");
    }
    let directives = EnvFilter::try_new(directives)
        .map_err(|error| anyhow::anyhow!("invalid --log filter {filter:?}: {error}"))?;
    Ok(tracing_subscriber::fmt()
        .with_env_filter(directives)
        .with_writer(writer)
        // Reporting a failed write to the same stderr would panic.
        .log_internal_errors(false)
        .with_ansi(has_colors)
        .fmt_fields(debug_fn(write_field).delimited(" "))
        .finish()
        .with(super::logged_problems::LoggedProblems)
        // A span's directive applies to all crates, and h2 logs every frame.
        .with(filter_fn(move |metadata| !(follows_stack && is_library_detail(metadata)))))
}

fn is_library_detail(metadata: &Metadata<'_>) -> bool {
    let is_own = ["agent", "shoal_"].iter().any(|name| metadata.target().starts_with(name));
    !is_own && *metadata.level() > Level::INFO
}

fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    match field.name() {
        "message" => write!(Escaped(line), "{value:?}"),
        name => write!(Escaped(line), "{name}={value:?}"),
    }
}

/// Writes control characters as `\n` and `\u{1b}`.
struct Escaped<W>(W);

impl<W: Write> Write for Escaped<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character.is_control() {
            true => write!(self.0, "{}", character.escape_default()),
            false => self.0.write_char(character),
        })
    }
}

#[cfg(test)]
mod tests {
    use shoal_rpc::trace::{self, RequestTrace};
    use tracing::level_filters::LevelFilter;

    use super::*;

    /// Returns the log of a request and a step for each of `stacks`.
    fn log(filter: &str, stacks: &[&str]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = subscriber(filter, file.reopen().unwrap(), false).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            for stack in stacks {
                let request = RequestTrace::start(&"Deploy", Some(&"ann"));
                request.span().in_scope(|| trace::record_stack(stack));
                request.span().in_scope(|| tracing::debug!(target: "h2::codec", "frame"));
                request.finish(&0);
                let _step = tracing::debug_span!("step", name = %"plan").entered();
                tracing::debug!("unrelated");
                let _service = tracing::debug_span!("service", %stack).entered();
                tracing::debug!("changed");
                tracing::info!("notice");
            }
        });
        std::fs::read_to_string(file.path()).unwrap()
    }

    #[test]
    fn stack_filter_selects_exactly_that_stack_and_default_shows_no_spans() {
        let stacks = ["sho", "shop", "shop2", "workshop", "2024"];
        for stack in ["shop", "2024"] {
            let log = log(&format!("info,[{{stack={stack}}}]=debug"), &stacks);
            let lines: Vec<&str> = log.lines().filter(|line| line.contains("DEBUG")).collect();
            let request = format!("request{{method=Deploy caller=ann stack={stack}}}:");
            let step = format!("step{{name=plan}}:service{{stack={stack}}}:");
            assert_eq!(lines.len(), 3, "{log}");
            assert!(lines[0].contains(&request) && lines[1].contains(&request), "{log}");
            assert!(lines[2].contains(&step), "{log}");
        }
        let log = log("info", &["shop"]);
        assert!(log.lines().count() == 1 && !log.contains('{'), "{log}");
        // A disabled span or event then costs one comparison.
        let default = subscriber("info", io::sink, false).unwrap();
        assert_eq!(default.max_level_hint(), Some(LevelFilter::INFO));
    }

    #[test]
    fn escapes_control_characters() {
        let mut line = Escaped(String::new());
        line.write_str("ü\n\u{1b}]0;\u{7}").unwrap();
        assert_eq!(line.0, r"ü\n\u{1b}]0;\u{7}");
    }
}
