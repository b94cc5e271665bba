//! Layer progress for pulls and pushes: progress bars on a terminal, otherwise one line per state
//! change.

use std::collections::BTreeMap;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use shoal_proto::v1::LayerProgress;

use crate::ui::output;

/// Progress display for an image's layers.
pub(super) struct LayerDisplay {
    is_quiet: bool,
    all: MultiProgress,
    bars: BTreeMap<String, ProgressBar>,
    states: BTreeMap<String, String>,
}

impl LayerDisplay {
    pub(super) fn new(is_quiet: bool) -> Self {
        let (all, bars, states) = (MultiProgress::new(), BTreeMap::new(), BTreeMap::new());
        Self { is_quiet, all, bars, states }
    }

    pub(super) fn show(&mut self, layer: &LayerProgress) {
        if self.is_quiet {
            return;
        }
        if output::on_terminal() {
            return self.draw(layer);
        }
        let old = self.states.insert(layer.digest.clone(), layer.state.clone());
        if old.as_ref() != Some(&layer.state) {
            output::note(format!("{}: {}", short(&layer.digest), layer.state));
        }
    }

    fn draw(&mut self, layer: &LayerProgress) {
        let bar = self.bars.entry(layer.digest.clone()).or_insert_with(|| {
            let bar = self.all.add(ProgressBar::new(layer.total_bytes));
            let style = ProgressStyle::with_template(
                "{prefix} {bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta} {msg}",
            );
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar.set_prefix(short(&layer.digest));
            bar
        });
        bar.set_length(layer.total_bytes);
        bar.set_message(layer.state.clone());
        let is_complete = matches!(layer.state.as_str(), "done" | "exists" | "mounted");
        bar.set_position(if is_complete { layer.total_bytes } else { layer.current_bytes });
        if is_complete {
            bar.abandon();
        }
    }
}

fn short(digest: &str) -> String {
    digest.strip_prefix("sha256:").unwrap_or(digest).chars().take(12).collect()
}
