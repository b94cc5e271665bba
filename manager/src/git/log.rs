//! The bounded log of a sync, in the leader's memory.

use std::sync::Arc;

use shoal_core::access::Masks;
use shoal_core::git_source::machine::{GitError, JobResult};
use shoal_lock::Mutex;
use shoal_proto::v1::{GitCommit, GitSecrets};

/// Size in bytes at which the log drops its older half.
const MAX_LOG_BYTES: usize = 256 << 10;
/// Size in bytes of the end of the log, which is stored with the source.
const MAX_STORED_BYTES: usize = 32 << 10;
const MAX_LINE_CHARS: usize = 2000;
/// Limits the work for each line of output. The longest values are masked.
const MAX_MASKS: usize = 1000;
const MASK: &str = "***";
const OMISSION: &str = "(earlier lines omitted)\n";

/// Collects the output of a sync. Clones share their state.
#[derive(Clone, Default)]
pub struct SyncLog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    text: String,
    /// Number of bytes that preceded `text`.
    dropped: usize,
    commit: Option<GitCommit>,
    inputs: String,
    /// The lines of the token and of the secret files.
    secrets: Masks,
    /// The lines of the variables.
    variables: Masks,
}

impl State {
    fn append(&mut self, text: &str) {
        for line in text.lines() {
            let printable = line.chars().filter(|c| !c.is_control() || *c == '\t');
            self.text.extend(printable.take(MAX_LINE_CHARS).chain(['\n']));
        }
        if self.text.len() > MAX_LOG_BYTES {
            let start = self.start_of_last(MAX_LOG_BYTES / 2);
            self.text = self.text.split_off(start);
            self.dropped += start;
        }
    }

    /// Returns the index of the first line that lies within the last `bytes` of the text.
    fn start_of_last(&self, bytes: usize) -> usize {
        let mut starts = [0].into_iter().chain(self.text.match_indices('\n').map(|(at, _)| at + 1));
        starts.find(|start| self.text.len() - start <= bytes).unwrap_or(0)
    }
}

impl SyncLog {
    /// Creates a log that masks the values in `secrets`.
    pub(super) fn new(secrets: &GitSecrets) -> Self {
        Self(Arc::new(Mutex::new(State {
            secrets: Masks::of_credentials(secrets).longest(MAX_MASKS),
            variables: Masks::of_variables(secrets).longest(MAX_MASKS),
            ..State::default()
        })))
    }

    /// Appends one or more whole lines.
    pub fn line(&self, text: &str) {
        let mut state = self.0.lock();
        let text = state.variables.apply(&state.secrets.apply(text, MASK), MASK);
        state.append(&text);
    }

    /// Stops masking the variables that are part of the stack's host names or URLs. Every role can see
    /// a host name, so a mask in it would only show where a variable is used.
    pub fn unmask_hosts(&self, hosts: &[String]) {
        let mut state = self.0.lock();
        for host in hosts {
            state.variables.unmask(host);
        }
    }

    /// Records the details of the fetched commit.
    pub fn set_commit(&self, commit: GitCommit) {
        self.0.lock().commit = Some(commit);
    }

    /// Records the hash of the commit's inputs.
    pub fn set_inputs(&self, hash: String) {
        self.0.lock().inputs = hash;
    }

    /// Returns the lines from byte `offset` on, and advances `offset` past them.
    pub(crate) fn read(&self, offset: &mut usize) -> String {
        let state = self.0.lock();
        let start = std::mem::replace(offset, state.dropped + state.text.len());
        match start.checked_sub(state.dropped) {
            Some(start) => state.text.get(start..).unwrap_or_default().to_owned(),
            None => format!("{OMISSION}{}", state.text),
        }
    }

    /// Logs the end of a job and returns its result. The error keeps the values of variables, because
    /// it may name a host or an image for which the source needs a grant.
    pub(super) fn finish(&self, mut error: Option<GitError>) -> JobResult {
        let mut state = self.0.lock();
        if let Some(GitError::Transient(text) | GitError::Permanent(text)) = &mut error {
            *text = state.secrets.apply(text, MASK);
            state.append(&format!("error: {text}"));
        }
        let start = state.start_of_last(MAX_STORED_BYTES);
        let log = format!("{}{}", if start > 0 { OMISSION } else { "" }, &state.text[start..]);
        JobResult { commit: state.commit.clone(), inputs: state.inputs.clone(), error, log }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_secrets_and_drops_control_characters() {
        let log = SyncLog::new(&GitSecrets {
            token: "token-value".to_owned(),
            variables: [("A".into(), "variable".into()), ("B".into(), "80".into())].into(),
            files: [(".env".to_owned(), b"KEY='from-file'\n".to_vec())].into(),
            ..GitSecrets::default()
        });
        log.line("token-value variable from-file 80\x07");
        assert_eq!(log.read(&mut 0), "*** *** *** 80\n");
    }

    #[test]
    fn shows_host_names_but_not_the_values_that_contain_them() {
        let variables = [
            ("DOMAIN", "shop.test"),
            ("URL", "https://key@pr-2.shop.test"),
            ("ORIGIN", "https://pr-2.shop.test"),
        ];
        let log = SyncLog::new(&GitSecrets {
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..GitSecrets::default()
        });
        log.unmask_hosts(&["https://pr-2.shop.test".to_owned()]);
        log.line("https://pr-2.shop.test https://key@pr-2.shop.test");
        assert_eq!(log.read(&mut 0), "https://pr-2.shop.test ***\n");
    }

    #[test]
    fn endless_output_keeps_its_end() {
        let (log, mut offset) = (SyncLog::default(), 0);
        (0..200).for_each(|_| log.line(&"ä".repeat(3000)));
        let text = log.read(&mut offset);
        assert!(text.starts_with(OMISSION) && text.len() <= MAX_LOG_BYTES + OMISSION.len());
        let stored = log.finish(Some(GitError::Permanent("failed".to_owned()))).log;
        assert!(stored.len() <= MAX_STORED_BYTES + OMISSION.len() && stored.ends_with("failed\n"));
        assert_eq!(log.read(&mut offset), "error: failed\n");
    }
}
