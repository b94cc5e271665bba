//! Records benchmark results for scripts/bench-page.py, as JSON lines in the file that
//! `SHOAL_BENCH_RESULTS` names. Each figure is written at once, so a later panic loses nothing.
//!
//! Uses only the standard library, because the benchmarks of other crates include this file.

use std::fs::File;
use std::io::Write as _;

/// One measurement of Shoal and of its peers.
#[must_use]
pub struct Figure {
    fields: Vec<String>,
    peers: Vec<String>,
}

impl Figure {
    /// Starts a figure for which less is better. An empty `section` selects the title that
    /// scripts/bench.sh gives to the running part.
    pub fn lower(section: &str, name: &str, unit: &str) -> Self {
        Self::new(section, name, unit, "lower")
    }

    /// Starts a figure for which more is better.
    pub fn higher(section: &str, name: &str, unit: &str) -> Self {
        Self::new(section, name, unit, "higher")
    }

    fn new(section: &str, name: &str, unit: &str, better: &str) -> Self {
        let fields = [("section", section), ("name", name), ("unit", unit), ("better", better)];
        let fields = fields.map(|(key, value)| format!("{key:?}: {value:?}")).into();
        Self { fields, peers: Vec::new() }
    }

    pub fn shoal(mut self, samples: &[f64]) -> Self {
        self.fields.push(series("shoal", samples));
        self
    }

    pub fn peer(mut self, name: &str, samples: &[f64]) -> Self {
        self.peers.push(series(name, samples));
        self
    }

    /// Adds a sentence about the method.
    pub fn note(mut self, text: &str) -> Self {
        self.fields.push(format!("\"note\": {text:?}"));
        self
    }

    /// Adds a JSON object for the page: `timelines` has one run of Shoal and of each peer, by name,
    /// and `case` has the figure's place in the table of features.
    pub fn json(mut self, key: &str, json: &str) -> Self {
        self.fields.push(format!("{key:?}: {json}"));
        self
    }

    pub fn record(self) {
        let Some(path) = std::env::var_os("SHOAL_BENCH_RESULTS") else { return };
        let (fields, peers) = (self.fields.join(", "), self.peers.join(", "));
        let mut file = File::options().create(true).append(true).open(path).unwrap();
        file.write_all(format!("{{{fields}, \"peers\": {{{peers}}}}}\n").as_bytes()).unwrap();
    }
}

fn series(name: &str, samples: &[f64]) -> String {
    let finite: Vec<&f64> = samples.iter().filter(|sample| sample.is_finite()).collect();
    format!("{name:?}: {finite:?}")
}
