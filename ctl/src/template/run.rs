//! Executes a template with the semantics of Go's `text/template`.

use super::parse::{Branch, Command, Node, Operand, Pipeline, Term, Tree};
use super::{Error, Nothing, Value, function};

/// Maximum nesting depth of `{{template}}` calls.
const MAX_DEPTH: usize = 1000;

/// The control flow result of executing a list of nodes.
enum Flow {
    Normal,
    Break,
    Continue,
}

struct Executor<'t> {
    tree: &'t Tree,
    text: String,
    variables: Vec<(String, Value)>,
    depth: usize,
    /// Whether a table's header row is being rendered.
    is_header: bool,
}

/// Executes `tree` with `value` as the initial dot.
///
/// # Errors
///
/// Returns an error if a field does not exist or a function gets invalid arguments.
pub(super) fn run(tree: &Tree, value: &Value, is_header: bool) -> Result<String, Error> {
    let variables = vec![("$".to_owned(), value.clone())];
    let mut run = Executor { tree, text: String::new(), variables, depth: 0, is_header };
    run.nodes(&tree.nodes, value)?;
    Ok(run.text)
}

impl Executor<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, Error> {
        for node in nodes {
            match node {
                Node::Text(text) => self.text.push_str(text),
                Node::Print(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    // A declaration or an assignment prints nothing.
                    if pipeline.variables.is_empty() {
                        self.text.push_str(&value.to_string());
                    }
                }
                Node::Branch { kind, on, body, other } => {
                    let outer_variable_count = self.variables.len();
                    let flow = match kind {
                        Branch::Range => self.range(on, body, other, dot)?,
                        _ => self.branch(*kind, on, body, other, dot)?,
                    };
                    self.variables.truncate(outer_variable_count);
                    if !matches!(flow, Flow::Normal) {
                        return Ok(flow);
                    }
                }
                Node::Template { name, with, at } => {
                    self.template(name, with.as_ref(), *at, dot)?
                }
                Node::Break => return Ok(Flow::Break),
                Node::Continue => return Ok(Flow::Continue),
            }
        }
        Ok(Flow::Normal)
    }

    fn branch(
        &mut self,
        kind: Branch,
        on: &Pipeline,
        body: &[Node],
        other: &[Node],
        dot: &Value,
    ) -> Result<Flow, Error> {
        let value = self.pipeline(on, dot)?;
        match (value.is_true(), kind) {
            (true, Branch::With) => self.nodes(body, &value),
            (true, _) => self.nodes(body, dot),
            (false, _) => self.nodes(other, dot),
        }
    }

    fn range(
        &mut self,
        on: &Pipeline,
        body: &[Node],
        other: &[Node],
        dot: &Value,
    ) -> Result<Flow, Error> {
        // The pipeline's variables are set per iteration, not here.
        let over = self.commands(on, dot)?;
        let entries: Vec<(Value, Value)> = match over {
            Value::Nothing(_) => Vec::new(),
            Value::List(list) => {
                list.into_iter().enumerate().map(|(index, value)| (index.into(), value)).collect()
            }
            Value::Map(entries) => {
                entries.into_iter().map(|(key, value)| (key.into(), value)).collect()
            }
            Value::Int(count) => (0..count).map(|number| (number.into(), number.into())).collect(),
            other => {
                let at = on.commands.first().and_then(|command| command.words.first());
                let message = format!("range can't iterate over {other}");
                return Err(Error::new(at.map_or(0, |word| word.at), message));
            }
        };
        if entries.is_empty() {
            return self.nodes(other, dot);
        }

        for (key, value) in entries {
            let outer_variable_count = self.variables.len();
            match &on.variables[..] {
                [value_name] => self.set(value_name, value.clone(), on.assigns),
                [key_name, value_name] => {
                    self.set(key_name, key, on.assigns);
                    self.set(value_name, value.clone(), on.assigns);
                }
                _ => {}
            }
            let flow = self.nodes(body, &value)?;
            self.variables.truncate(outer_variable_count);
            if matches!(flow, Flow::Break) {
                break;
            }
        }
        Ok(Flow::Normal)
    }

    fn template(
        &mut self,
        name: &str,
        with: Option<&Pipeline>,
        at: usize,
        dot: &Value,
    ) -> Result<(), Error> {
        let Some(nodes) = self.tree.defined.get(name) else {
            return Err(Error::new(at, format!("template {name:?} not defined")));
        };
        if self.depth == MAX_DEPTH {
            return Err(Error::new(at, format!("exceeded maximum template depth ({MAX_DEPTH})")));
        }

        let value = match with {
            Some(pipeline) => self.pipeline(pipeline, dot)?,
            None => Value::MISSING,
        };
        let variables = vec![("$".to_owned(), value.clone())];
        let caller_variables = std::mem::replace(&mut self.variables, variables);
        self.depth += 1;
        self.nodes(nodes, &value)?;
        self.depth -= 1;
        self.variables = caller_variables;
        Ok(())
    }

    /// Overwrites the innermost variable `name` if `assigns` is set (`=`), and otherwise declares
    /// a new variable (`:=`).
    fn set(&mut self, name: &str, value: Value, assigns: bool) {
        let assigned =
            self.variables.iter_mut().rev().find(|(declared, _)| assigns && declared == name);
        match assigned {
            Some((_, old_value)) => *old_value = value,
            None => self.variables.push((name.to_owned(), value)),
        }
    }

    /// Evaluates a pipeline and stores its result in the pipeline's variables.
    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Error> {
        let value = self.commands(pipeline, dot)?;
        for name in &pipeline.variables {
            self.set(name, value.clone(), pipeline.assigns);
        }
        Ok(value)
    }

    /// Evaluates a pipeline without setting its variables.
    fn commands(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Error> {
        let mut last = None;
        for command in &pipeline.commands {
            last = Some(self.command(command, last, dot)?);
        }
        Ok(last.unwrap_or(Value::MISSING))
    }

    /// Evaluates a command. `last` is the previous command's result.
    fn command(
        &mut self,
        command: &Command,
        last: Option<Value>,
        dot: &Value,
    ) -> Result<Value, Error> {
        let Some((first, rest)) = command.words.split_first() else { return Ok(Value::MISSING) };
        if let Term::Function(name) = &first.term
            && first.fields.is_empty()
        {
            return self.call(name, first, rest, last, dot);
        }
        if matches!(first.term, Term::Nil) {
            return Err(Error::new(first.at, "nil is not a command"));
        }

        let value = self.operand(first, dot, false)?;
        if let Value::Method(method) = &value {
            let mut args = rest
                .iter()
                .map(|word| self.operand(word, dot, true))
                .collect::<Result<Vec<_>, _>>()?;
            args.extend(last);
            return match &args[..] {
                [Value::Text(text)] => Ok((method.0)(text).into()),
                [other] => {
                    Err(error_at(first, &format!("expected string; found {}", other.kind())))
                }
                _ => Err(error_at(
                    first,
                    &format!("wrong number of args: want 1 got {}", args.len()),
                )),
            };
        }

        match rest.is_empty() && last.is_none() {
            true => Ok(value),
            false => Err(error_at(
                first,
                &format!("can't give argument to non-function {}", first.source),
            )),
        }
    }

    fn call(
        &mut self,
        name: &str,
        callee: &Operand,
        rest: &[Operand],
        last: Option<Value>,
        dot: &Value,
    ) -> Result<Value, Error> {
        let mut args = Vec::new();
        for word in rest {
            let value = self.operand(word, dot, true)?;
            // `and` and `or` short-circuit.
            let decides = match name {
                "and" => !value.is_true(),
                "or" => value.is_true(),
                _ => false,
            };
            if decides {
                return Ok(value);
            }
            args.push(value);
        }
        args.extend(last);

        // A header row shows the column title unchanged, without the transformation.
        if self.is_header
            && function::STRING_TRANSFORMS.contains(&name)
            && let Some(head) = args.first()
        {
            return Ok(head.clone());
        }
        function::call(name, &args)
            .map_err(|message| error_at(callee, &format!("error calling {name}: {message}")))
    }

    /// Evaluates an operand. If `as_argument` is set, a method is an error because it would be
    /// called without arguments.
    fn operand(&mut self, word: &Operand, dot: &Value, as_argument: bool) -> Result<Value, Error> {
        let mut value = match &word.term {
            Term::Dot => dot.clone(),
            Term::Nil => Value::NIL,
            Term::Constant(value) => value.clone(),
            Term::Variable(name) => {
                let known = self.variables.iter().rev().find(|(declared, _)| declared == name);
                known.map_or(Value::MISSING, |(_, value)| value.clone())
            }
            Term::Function(name) => self.call(name, word, &[], None, dot)?,
            Term::Pipeline(pipeline) => self.pipeline(pipeline, dot)?,
        };

        for name in &word.fields {
            value = field(value, name).map_err(|message| error_at(word, &message))?;
        }
        match value {
            Value::Method(_) if as_argument => {
                Err(error_at(word, "wrong number of args: want 1 got 0"))
            }
            value => Ok(value),
        }
    }
}

fn error_at(word: &Operand, message: &str) -> Error {
    Error::new(word.at, format!("at <{}>: {message}", word.source))
}

fn field(value: Value, name: &str) -> Result<Value, String> {
    match value {
        Value::Map(mut entries) => Ok(entries.remove(name).unwrap_or(Value::MISSING)),
        Value::Struct(fields) => {
            let names: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
            let known = names.join(", ");
            // Docker accepts both the JSON name `Id` and the Go name `ID`.
            let at = fields.iter().position(|(field_name, _)| *field_name == name);
            let at = at.or_else(|| {
                fields.iter().position(|(field_name, _)| field_name.eq_ignore_ascii_case(name))
            });
            at.and_then(|at| fields.into_iter().nth(at))
                .map(|(_, value)| match value {
                    Value::Omitted(empty) => *empty,
                    value => value,
                })
                .ok_or_else(|| format!("can't evaluate field {name}; valid fields: {known}"))
        }
        Value::Nothing(Nothing::Missing | Nothing::Map) => Ok(Value::MISSING),
        Value::Nothing(_) => Err(format!("nil pointer evaluating {name}")),
        other => Err(format!("can't evaluate field {name} in type {}", other.kind())),
    }
}
