//! Displays build progress in human-readable or JSON form.

mod json;
mod plain;
mod steps;
mod tty;

use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::build_progress::Progress;

use crate::ui::output::{self, Frame};
use steps::Steps;

/// Minimum interval between terminal redraws.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// Progress output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(in crate::command) enum Style {
    /// Use tty on a terminal, otherwise plain
    #[default]
    Auto,
    /// Print one line per event
    Plain,
    /// Update the display in place
    Tty,
    /// Print BuildKit-compatible JSON events
    Rawjson,
    /// Print Shoal API events as JSON
    Json,
    /// Print only errors
    #[value(alias = "none")]
    Quiet,
}

/// Progress display for one or more concurrent builds.
pub(super) struct Display {
    style: Style,
    started: SystemTime,
    steps: Steps,
    /// Whether each step's name has been printed, for [`Style::Plain`].
    begun: Vec<bool>,
    frame: Frame,
    drawn: Option<Instant>,
}

impl Display {
    /// Creates a display. `names` labels the builds if there are several.
    pub(super) fn new(style: Style, names: Vec<String>) -> Self {
        let style = match style {
            Style::Auto if output::on_terminal() => Style::Tty,
            // There is no terminal, or the user has disabled terminal drawing.
            Style::Auto | Style::Tty if !output::on_terminal() => Style::Plain,
            style => style,
        };
        Self {
            style,
            started: SystemTime::now(),
            steps: Steps::new(names),
            begun: Vec::new(),
            frame: Frame::default(),
            drawn: None,
        }
    }

    pub(super) fn show(&mut self, build: usize, event: &Progress) {
        let now = SystemTime::now();
        let name = || self.steps.names.get(build).cloned().unwrap_or_default();
        match self.style {
            Style::Json => output::record(&json::native_event(&name(), event)),
            Style::Rawjson => {
                let record = json::buildkit_event(&name(), event, &timestamp(now));
                record.iter().for_each(output::record);
            }
            _ => {}
        }
        // This also updates `steps`, so it runs for every style.
        let lines = plain::lines(&mut self.steps, &mut self.begun, (build, event), now);
        if self.style == Style::Plain {
            lines.iter().for_each(output::note);
        }
    }

    /// Redraws the terminal display, at most once per refresh interval.
    pub(super) fn draw(&mut self) {
        let is_fresh = self.drawn.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL);
        if self.style == Style::Tty && !self.steps.all.is_empty() && !is_fresh {
            self.render(false);
            self.drawn = Some(Instant::now());
        }
    }

    fn render(&mut self, is_final: bool) {
        let size = output::terminal_size();
        let now = SystemTime::now();
        self.frame.draw(&tty::render(&self.steps, self.started, now, size, is_final));
    }

    /// Draws the final frame and leaves it on screen.
    pub(super) fn finish(&mut self) {
        if self.style == Style::Tty && !self.steps.all.is_empty() {
            self.render(true);
        }
    }
}

/// Formats a duration as `0.3s`.
fn seconds(time: Duration) -> String {
    format!("{:.1}s", time.as_secs_f64())
}

#[cfg(test)]
mod tests;
