//! What people and programs see of builds while they run.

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

/// No eye sees more pictures.
const REFRESH: Duration = Duration::from_millis(50);

/// How it is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(in crate::command) enum Style {
    /// tty on a terminal, else plain
    #[default]
    Auto,
    /// A line for whatever happens
    Plain,
    /// Drawn anew in its place
    Tty,
    /// BuildKit's events, as JSON
    Rawjson,
    /// The events of the API, as JSON
    Json,
    /// Only what is wrong
    #[value(alias = "none")]
    Quiet,
}

/// Shows several builds at once.
pub(super) struct Display {
    style: Style,
    started: SystemTime,
    steps: Steps,
    /// Of [`Style::Plain`]: the steps whose names are told.
    begun: Vec<bool>,
    frame: Frame,
    drawn: Option<Instant>,
}

impl Display {
    /// `names`: of the builds, where there are several.
    pub(super) fn new(style: Style, names: Vec<String>) -> Self {
        let style = match style {
            Style::Auto if output::on_terminal() => Style::Tty,
            // There is nothing to draw on, or whoever is there wants no drawings.
            Style::Auto | Style::Tty if !output::on_terminal() => Style::Plain,
            style => style,
        };
        let started = SystemTime::now();
        let (steps, begun, frame) = (Steps::new(names), Vec::new(), Frame::default());
        Self { style, started, steps, begun, frame, drawn: None }
    }

    pub(super) fn show(&mut self, build: usize, news: &Progress) {
        let now = SystemTime::now();
        let name = || self.steps.names.get(build).cloned().unwrap_or_default();
        match self.style {
            Style::Json => output::record(&json::own(&name(), news)),
            Style::Rawjson => {
                let record = json::of_buildkit(&name(), news, &timestamp(now));
                record.iter().for_each(output::record);
            }
            _ => {}
        }
        let lines = plain::lines(&mut self.steps, &mut self.begun, (build, news), now);
        if self.style == Style::Plain {
            lines.iter().for_each(output::note);
        }
    }

    /// Draws how things are by now, unless that was done just before.
    pub(super) fn draw(&mut self) {
        let is_fresh = self.drawn.is_some_and(|at| at.elapsed() < REFRESH);
        if self.style == Style::Tty && !self.steps.all.is_empty() && !is_fresh {
            self.picture(false);
            self.drawn = Some(Instant::now());
        }
    }

    fn picture(&mut self, whole: bool) {
        let size = output::size();
        let now = SystemTime::now();
        self.frame.draw(&tty::picture(&self.steps, self.started, now, size, whole));
    }

    /// Leaves the last picture where it is.
    pub(super) fn end(&mut self) {
        if self.style == Style::Tty && !self.steps.all.is_empty() {
            self.picture(true);
        }
    }
}

/// `0.3s`
fn seconds(time: Duration) -> String {
    format!("{:.1}s", time.as_secs_f64())
}

#[cfg(test)]
mod tests;
