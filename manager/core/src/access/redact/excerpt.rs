//! The parts of redacted fields that viewers get: why a sync has failed or waits, and which settings
//! a revision has changed.
//!
//! An error about a project has the form of a compiler's: a line with a location and a message, which
//! quotes values, and then the line of the file. Viewers get the location, and the message without
//! its quotations and without the values that the source stores.

use prost::{DecodeError, Message};
use shoal_proto::v1::{self, GitMissingInputs, GitSourceState, GitSync};

use super::masks::Masks;
use crate::store::Store;

/// Returns the encoded fields to merge into the redacted form of an encoded message.
pub(super) type Excerpt = fn(&Store, &[u8]) -> Result<Vec<u8>, DecodeError>;

const MASK: &str = "<redacted>";
/// Stands for an error about settings whose values are no longer known, and so cannot be masked.
const OUTDATED: &str = "the reason is hidden, because the source has changed since";
const LOG_NOTE: &str =
    "The log can quote the project's files, so only the stack's deployers see it.";
/// The compose keys whose values a viewer sees in a diff, as it does in the service itself.
const PUBLIC_KEYS: [&str; 6] = ["image", "deploy", "ports", "depends_on", "networks", "restart"];

/// Returns the excerpt of the named message type, if it has one.
pub(super) fn of(message: &str) -> Option<Excerpt> {
    match message {
        "GitSource" => Some(of_source),
        "WatchGitSyncResponse" => Some(of_log),
        "GetStackRevisionResponse" => Some(of_revision),
        _ => None,
    }
}

fn of_source(store: &Store, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let source = v1::GitSource::decode(message)?;
    let sync = source.sync.as_ref().map(|sync| {
        let masks = || masks_of(store, &source.stack, sync.generation);
        let missing =
            sync.missing.as_ref().and_then(|missing| Some(of_missing(&masks()?, missing)));
        GitSync { error: sync_error(store, &source.stack, sync), missing, ..GitSync::default() }
    });

    let error = &source.poll_error;
    let poll_error = reduce(store, &source.stack, source.polled_generation, error, summarize);
    Ok(v1::GitSource { sync, poll_error, ..v1::GitSource::default() }.encode_to_vec())
}

/// Replaces a log with the sync's error, in the last response of a stream.
fn of_log(store: &Store, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
    use GitSourceState::{Building, Deploying, Pending};

    let source = v1::WatchGitSyncResponse::decode(message)?.source.unwrap_or_default();
    let is_over = !matches!(source.state(), Pending | Building | Deploying);
    let Some(sync) = source.sync.as_ref().filter(|_| is_over) else { return Ok(Vec::new()) };

    let log = match sync_error(store, &source.stack, sync).as_str() {
        "" => format!("{LOG_NOTE}\n"),
        error => format!("{LOG_NOTE}\nerror: {error}\n"),
    };
    Ok(v1::WatchGitSyncResponse { log, ..Default::default() }.encode_to_vec())
}

fn of_revision(_: &Store, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut changes = v1::GetStackRevisionResponse::decode(message)?.changes;
    for field in changes.iter_mut().flat_map(|object| &mut object.fields) {
        let key = field.path.split(['.', '[']).next().unwrap_or_default();
        let is_public = PUBLIC_KEYS.contains(&key);
        let shown = |value: Option<String>| {
            value.map(|value| if is_public { value } else { MASK.to_owned() })
        };

        let v1::FieldDiff { path, before, after, .. } = std::mem::take(field);
        let (before, after) = (shown(before), shown(after));
        *field = v1::FieldDiff { path, before, after, ..v1::FieldDiff::default() };
    }
    Ok(v1::GetStackRevisionResponse { changes, ..Default::default() }.encode_to_vec())
}

fn sync_error(store: &Store, stack: &str, sync: &GitSync) -> String {
    // The error of a rollout consists of status messages and logs, which viewers can read anyway.
    let filter = if sync.rollout_number > 0 { mask_values } else { summarize };
    reduce(store, stack, sync.generation, &sync.error, filter)
}

/// Filters an `error` that the source of `stack` has had in its `generation`.
fn reduce(
    store: &Store,
    stack: &str,
    generation: u64,
    error: &str,
    filter: fn(&Masks, &str) -> String,
) -> String {
    if error.is_empty() {
        return String::new();
    }
    let masks = masks_of(store, stack, generation);
    masks.map_or_else(|| OUTDATED.to_owned(), |masks| filter(&masks, error))
}

/// Returns the values that the source of `stack` had in `generation`, if it still has them.
fn masks_of(store: &Store, stack: &str, generation: u64) -> Option<Masks> {
    let source = store.git_source(stack).filter(|source| source.status.generation == generation);
    source.map(|source| Masks::for_viewers(&source.secrets))
}

fn mask_values(masks: &Masks, text: &str) -> String {
    masks.apply(text, MASK)
}

/// Returns the first line of `error` and those with a location, without values and quotations.
fn summarize(masks: &Masks, error: &str) -> String {
    let mut lines = error.lines();
    let kept = lines.next().into_iter().chain(lines.filter(|line| has_location(line)));
    Vec::from_iter(kept.map(|line| mask_values(masks, &mask_quotations(line)))).join("\n")
}

/// Returns `missing` without the texts that come from the project's files.
fn of_missing(masks: &Masks, missing: &GitMissingInputs) -> GitMissingInputs {
    let mut missing = missing.clone();
    missing.variables.iter_mut().for_each(|variable| variable.hint.clear());
    let grants = missing.grants.iter_mut().flat_map(|need| [&mut need.grant, &mut need.reason]);
    for text in grants.chain(&mut missing.files) {
        *text = summarize(masks, text);
    }
    missing
}

/// Returns whether `line` starts with `FILE:LINE:COLUMN: `.
fn has_location(line: &str) -> bool {
    let location = line.split(' ').next().and_then(|word| word.strip_suffix(':'));
    let parts = Vec::from_iter(location.unwrap_or_default().rsplitn(3, ':'));
    parts.len() == 3 && parts[..2].iter().all(|number| number.parse::<u32>().is_ok())
}

/// Masks everything from the first quotation mark of `line` to its last, because a quoted value can
/// contain such marks too. An apostrophe within a word is not one.
fn mask_quotations(line: &str) -> String {
    const MARKS: [char; 3] = ['"', '\'', '`'];
    let is_in_word = |at: usize| line[..at].ends_with(char::is_alphanumeric);
    let mut marks = line.match_indices(MARKS);
    let Some((start, mark)) = marks.find(|(at, mark)| *mark != "'" || !is_in_word(*at)) else {
        return line.to_owned();
    };

    let rest = &line[start + 1..];
    // Without a closing mark, the quotation continues on the next line.
    let is_closed = rest.matches(mark).count() % 2 == 1;
    let end = rest.rfind(MARKS).filter(|_| is_closed).map_or(rest.len(), |at| at + 1);
    format!("{}{MASK}{}", &line[..start], &rest[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_place_and_the_cause_but_no_value() {
        let masks = Masks::for_viewers(&v1::GitSecrets {
            token: "the-token".to_owned(),
            variables: [("A".into(), "variable".into()), ("B".into(), "1".into())].into(),
            files: [(".env".to_owned(), b"KEY='from-file'\n".to_vec())].into(),
            override_file: "x:\n  key: overridden\n  list:\n    - element\n".to_owned(),
            ..v1::GitSecrets::default()
        });
        for (error, expected) in [
            (
                "cannot use the compose file\nc.yml:3:9: ports: \"abc\" is no port\n 3 | ports: [abc]\n   |  ^",
                "cannot use the compose file\nc.yml:3:9: ports: # is no port",
            ),
            ("Dockerfile:2:1: exit code 1\noutput", "Dockerfile:2:1: exit code 1"),
            ("the-token variable from-file overridden element", "# # # # #"),
            (r#"bad "a\" b \"c" here"#, "bad # here"),
            (r#"bad "a\" b" here"#, "bad #"),
            ("the stack's 'it's' and `x` fail", "the stack's #"),
            ("bad \"first\nsecond\" line", "bad #"),
        ] {
            assert_eq!(summarize(&masks, error), expected.replace('#', MASK));
        }
    }
}
