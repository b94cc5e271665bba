//! Converts the `healthcheck:` section of a service.

use shoal_proto::spec::http_check::{HttpCheckError, HttpTarget};
use shoal_proto::v1::HealthCheck;

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::syntax_tree::Node;

pub(super) fn read(service: &mut Section<'_>, log: &mut Log) -> Option<HealthCheck> {
    let mut section = service.subsection("healthcheck")?;
    let test = section.take("test");
    let words = test.map(Node::as_list).unwrap_or_default().iter().filter_map(Node::as_text);
    let mut check = HealthCheck {
        test: words.map(str::to_owned).collect(),
        interval: section.duration("interval"),
        timeout: section.duration("timeout"),
        start_period: section.duration("start_period"),
        start_interval: section.duration("start_interval"),
        retries: section.parsed("retries", log, parse_int::<u32>).unwrap_or(0),
        http: section.parsed("x-shoal-http", log, parse_http).unwrap_or_default(),
    };
    if section.flag("disable") == Some(true) {
        check.test = vec!["NONE".to_owned()];
    }
    if check.test.first().is_some_and(|kind| kind == "NONE") {
        check.http.clear();
    }
    if let Err(error) = HttpTarget::of(Some(&check)) {
        log.error(section.location(), format!("{}: {error}", section.key_path("x-shoal-http")));
    }

    let words: Vec<&str> = check.test.iter().map(String::as_str).collect();
    let path = section.key_path("test");
    match (test, &words[..]) {
        // An empty test inherits the image's health check command.
        (None, _) | (_, [] | ["NONE", ..] | ["CMD", _, ..] | ["CMD-SHELL", _]) => {}
        (Some(test), ["CMD-SHELL", first, ..]) => {
            let rule = format!(
                "as in Docker, the shell runs only {first:?} and receives the remaining items as \
                 $0, $1, etc."
            );
            log.warn_at(
                test.location,
                &path,
                &format!("{rule}; write the command as a single string"),
            );
        }
        (Some(test), _) => {
            let rule =
                "expected [\"CMD\", COMMAND…], [\"CMD-SHELL\", LINE], [\"NONE\"] or a string";
            log.error(test.location, format!("{path}: {rule}"));
        }
    }
    section.finish(log);
    Some(check)
}

fn parse_http(text: &str) -> Result<String, HttpCheckError> {
    HttpTarget::parse(text).map(|_| text.to_owned())
}
