//! The results of the client's requests, as `client.py` records them.

use std::cell::{Ref, RefCell};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::time::UNIX_EPOCH;

use super::NODES;
use super::model::Release;

/// Returns the Unix time in seconds.
pub(super) fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) key: String,
    /// The node whose ingress received the request.
    pub(super) node: usize,
    pub(super) started: f64,
    /// The release and the host name of the web server, or `None` if the request failed.
    pub(super) server: Option<(Release, String)>,
    pub(super) line: String,
}

impl Request {
    fn parse(line: &str) -> Self {
        let words: Vec<_> = line.split(' ').collect();
        let number = |index: usize| words[index].parse().unwrap();
        let server = || (Release { version: number(3), secret: number(4) }, words[5].to_owned());
        Self {
            key: words[1].to_owned(),
            node: words[1].split_once('-').unwrap().0.parse().unwrap(),
            started: words[2].parse().unwrap(),
            server: (words[0] == "ok").then(server),
            line: line.to_owned(),
        }
    }
}

pub(super) struct Journal {
    /// The file and its incomplete last line.
    reader: RefCell<(BufReader<File>, String)>,
    requests: RefCell<Vec<Request>>,
}

impl Journal {
    pub(super) fn create(path: &str) -> Self {
        let reader = BufReader::new(File::create_new(path).unwrap());
        Self { reader: RefCell::new((reader, String::new())), requests: RefCell::default() }
    }

    fn requests(&self) -> Ref<'_, Vec<Request>> {
        let (reader, line) = &mut *self.reader.borrow_mut();
        while reader.read_line(line).unwrap() > 0 && line.ends_with('\n') {
            self.requests.borrow_mut().push(Request::parse(line.trim_end()));
            line.clear();
        }
        self.requests.borrow()
    }

    /// Returns the completed requests that started after `time`.
    pub(super) fn since(&self, time: f64) -> Vec<Request> {
        self.requests().iter().filter(|request| request.started > time).cloned().collect()
    }

    /// Returns the keys of the acknowledged writes, oldest first.
    pub(super) fn acknowledged(&self) -> Vec<String> {
        let key = |request: &Request| request.server.as_ref().map(|_| request.key.clone());
        self.requests().iter().filter_map(key).collect()
    }

    /// Returns the start of each period of over `seconds` in which a node served no write.
    pub(super) fn outages(&self, since: f64, seconds: f64) -> Vec<f64> {
        let served = self.since(since).into_iter().filter(|request| request.server.is_some());
        let ends = (0..NODES.len()).map(|node| (node, now()));
        let (mut latest, mut outages) = ([since; NODES.len()], Vec::new());
        for (node, time) in served.map(|request| (request.node, request.started)).chain(ends) {
            if time - latest[node] > seconds {
                outages.push(latest[node]);
            }
            latest[node] = time;
        }
        outages
    }

    pub(super) fn assert_no_failure(&self, since: f64, absent_node: Option<usize>) {
        let mut failed = self.since(since);
        failed.retain(|request| request.server.is_none() && Some(request.node) != absent_node);
        let first: Vec<_> = failed.iter().take(10).map(|request| &request.line).collect();
        assert!(failed.is_empty(), "{} requests failed since {since}: {first:#?}", failed.len());
    }

    pub(super) fn summary(&self) -> String {
        let acknowledged = self.acknowledged().len();
        format!("{acknowledged} of {} writes acknowledged", self.requests().len())
    }
}
