//! Groups the instructions of a Dockerfile into stages.

use std::sync::Arc;

use crate::diagnostic::{Diagnostic, Errors, Source, SourceLocation, truncated};
use crate::directive::Directives;
use crate::instruction::{self, Statement};
use crate::logical_line::{Line, Lines};
use crate::memory_budget::{MemoryBudget, source_bytes};
use crate::{Dockerfile, Instruction, Kind, Stage, tokenize};

impl Dockerfile {
    /// Parses a Dockerfile. `name` is used in diagnostics.
    ///
    /// # Errors
    ///
    /// Returns the syntax errors with their locations. Also fails if the file needs too much memory.
    pub fn parse(name: &str, text: &str) -> Result<Self, Errors> {
        let memory = MemoryBudget::default();
        let source = open_source(name, text, &memory)?;
        let mut errors = Errors::default();
        let Directives { syntax, escape, checks, end } = Directives::parse(&source)?;
        let (globals, stages, empty_continuations) = (Vec::new(), Vec::new(), Vec::new());
        let mut lines = Lines::new(&source, end, escape, memory.clone());
        let mut file = Self { syntax, globals, stages, checks, empty_continuations, memory };
        let mut is_empty = true;
        while let Some(mut line) = lines.next().filter(|_| !errors.is_full()) {
            is_empty = false;
            file.empty_continuations.extend(line.empty_continuation.take());
            if let Err(error) = instruction::reserve(&line, &lines) {
                errors.push(error);
                break;
            }
            if let Err(error) = file.add(&line, &mut lines) {
                errors.push(error);
            }
        }
        if file.stages.is_empty() && errors.as_slice().is_empty() {
            let what = if is_empty { "the file is empty" } else { "no FROM instruction found" };
            let message =
                format!("{what}: a Dockerfile must begin with FROM IMAGE or FROM scratch");
            errors.push(SourceLocation::new(&source, 0).error(message));
        }
        errors.into_result(file)
    }

    fn add(&mut self, line: &Line, lines: &mut Lines) -> Result<(), Diagnostic> {
        let name = tokenize::first(&line.text).0;
        if name.eq_ignore_ascii_case("FROM") {
            self.stages.push(stage(line, lines)?);
            return Ok(());
        }
        let instruction = Instruction::read(line, lines)?;
        let is_argument = matches!(instruction.kind, Kind::Arg(_));
        match self.stages.last_mut() {
            Some(stage) => stage.instructions.push(instruction),
            None if is_argument => self.globals.push(instruction),
            None => {
                let message = format!(
                    "{name} cannot appear before the first FROM; only ARG is allowed there"
                );
                return Err(instruction.location.error(message));
            }
        }
        Ok(())
    }
}

impl Instruction {
    fn read(line: &Line, lines: &mut Lines) -> Result<Self, Diagnostic> {
        let kind = instruction::read(line, 0, lines)?;
        let original = line.text.trim().to_owned();
        Ok(Self { location: line.location(0), original, kind, comments: line.comments.clone() })
    }

    /// Parses a single instruction outside of a Dockerfile. `name` is used in diagnostics.
    pub(crate) fn parse_single(
        name: &str,
        text: &str,
        memory: &MemoryBudget,
    ) -> Result<Self, Errors> {
        let source = open_source(name, text, memory)?;
        let mut lines = Lines::new(&source, 0, '\\', memory.clone());
        let start = lines.location();
        let line = lines.next().ok_or_else(|| start.error("no instruction found"))?;
        instruction::reserve(&line, &lines)?;
        let instruction = Self::read(&line, &mut lines)?;
        match lines.next() {
            None => Ok(instruction),
            Some(second) => Err(second.location(0).error("only one instruction is allowed").into()),
        }
    }
}

/// Charges the memory for `text`, and indexes its lines.
fn open_source(name: &str, text: &str, memory: &MemoryBudget) -> Result<Arc<Source>, Diagnostic> {
    match memory.reserve(source_bytes(text)) {
        Ok(()) => Ok(Source::new(name, text)),
        Err(reason) => {
            Err(SourceLocation::new(&Source::new(name, ""), 0).error(reason.to_string()))
        }
    }
}

fn stage(line: &Line, lines: &mut Lines) -> Result<Stage, Diagnostic> {
    let mut statement = Statement::read(line, 0, lines)?;
    let platform = statement.flags.text("platform", statement.escape)?;
    let (base, name) = match tokenize::plain(statement.rest)[..] {
        [(at, base)] => (statement.text(at, base), None),
        [(at, base), (_, word), (name_at, name)] if word.eq_ignore_ascii_case("as") => {
            let lower = name.to_ascii_lowercase();
            let is_part = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            if !lower.starts_with(|c: char| c.is_ascii_lowercase()) || !lower.chars().all(is_part) {
                let rule =
                    "must start with a letter and contain only letters, digits, '-', '_' and '.'";
                let message = format!("invalid stage name {:?}: {rule}", truncated(name));
                return Err(statement.location(name_at).error(message));
            }
            (statement.text(at, base), Some(lower))
        }
        _ => return Err(statement.location(0).error("expected FROM IMAGE or FROM IMAGE AS NAME")),
    };
    statement.flags.finish("FROM")?;
    Ok(Stage {
        location: line.location(0),
        original: line.text.trim().to_owned(),
        name,
        base,
        platform,
        instructions: Vec::new(),
        comments: line.comments.clone(),
    })
}
