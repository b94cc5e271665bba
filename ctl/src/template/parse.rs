//! Parses template tokens into a tree, following Go's `text/template/parse`.

use std::collections::BTreeMap;

use super::lex::{Kind, Piece, Token};
use super::{Error, Value, function};

/// A template's nodes and the named templates it defines.
#[derive(Debug, Clone, Default)]
pub(super) struct Tree {
    pub(super) nodes: Vec<Node>,
    pub(super) defined: BTreeMap<String, Vec<Node>>,
}

#[derive(Debug, Clone)]
pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    /// An `if`, `with` or `range` over the pipeline `on`. `other` is the `else` block.
    Branch {
        kind: Branch,
        on: Pipeline,
        body: Vec<Node>,
        other: Vec<Node>,
    },
    /// A `{{template}}` call, whose dot is `with`. `at` is its byte offset in the source.
    Template {
        name: String,
        with: Option<Pipeline>,
        at: usize,
    },
    Break,
    Continue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Branch {
    If,
    With,
    Range,
}

/// A sequence of commands. Each result becomes the last argument of the next command.
#[derive(Debug, Clone, Default)]
pub(super) struct Pipeline {
    /// Variables that receive the result. `range` allows two.
    pub(super) variables: Vec<String>,
    /// Whether the variables are assigned (`=`) rather than declared (`:=`).
    pub(super) assigns: bool,
    pub(super) commands: Vec<Command>,
}

#[derive(Debug, Clone)]
pub(super) struct Command {
    /// The function or value, followed by its arguments.
    pub(super) words: Vec<Operand>,
}

#[derive(Debug, Clone)]
pub(super) struct Operand {
    pub(super) term: Term,
    /// Chain of field accesses, as in `.A.B`, `$x.A` or `(…).A`.
    pub(super) fields: Vec<String>,
    /// Byte offset in the source.
    pub(super) at: usize,
    pub(super) source: String,
}

#[derive(Debug, Clone)]
pub(super) enum Term {
    Dot,
    Nil,
    Constant(Value),
    Variable(String),
    Function(String),
    Pipeline(Pipeline),
}

/// Parses tokenized input into a tree.
///
/// # Errors
///
/// Returns an error for syntax that Go also rejects.
pub(super) fn tree(source: &str, pieces: Vec<Piece>) -> Result<Tree, Error> {
    let mut parser = Parser {
        source,
        pieces: pieces.into_iter(),
        variables: vec!["$".to_owned()],
        loops: 0,
        defined: BTreeMap::new(),
    };
    match parser.list()? {
        (nodes, None) => Ok(Tree { nodes, defined: parser.defined }),
        (_, Some(end)) => Err(Error::new(end.at, format!("unexpected {{{{{}}}}}", end.word))),
    }
}

/// An `{{end}}` or `{{else …}}` action that terminates a block.
struct End {
    word: &'static str,
    rest: Vec<Token>,
    at: usize,
}

struct Parser<'a> {
    source: &'a str,
    pieces: std::vec::IntoIter<Piece>,
    /// Variables in scope.
    variables: Vec<String>,
    /// Number of enclosing `range` blocks.
    loops: usize,
    defined: BTreeMap<String, Vec<Node>>,
}

impl Parser<'_> {
    /// Parses nodes up to the end of input or the enclosing block's `{{end}}` or `{{else}}`.
    fn list(&mut self) -> Result<(Vec<Node>, Option<End>), Error> {
        let mut nodes = Vec::new();
        while let Some(piece) = self.pieces.next() {
            let (mut tokens, at) = match piece {
                Piece::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Piece::Action { tokens, at } => (tokens, at),
            };

            let word = match tokens.first().map(|token| &token.kind) {
                Some(Kind::Word(word)) => word.clone(),
                _ => String::new(),
            };
            let mut rest = || tokens.split_off(1);
            let node = match word.as_str() {
                "end" => return Ok((nodes, Some(End { word: "end", rest: rest(), at }))),
                "else" => return Ok((nodes, Some(End { word: "else", rest: rest(), at }))),
                "if" => self.branch(Branch::If, rest(), at)?,
                "with" => self.branch(Branch::With, rest(), at)?,
                "range" => self.branch(Branch::Range, rest(), at)?,
                "define" => {
                    self.define(&rest(), at)?;
                    continue;
                }
                "block" => self.block(rest(), at)?,
                "template" => self.template(rest(), at)?,
                "break" | "continue" => self.loop_control(&word, &rest(), at)?,
                _ => Node::Print(self.whole_pipeline(tokens, at, "command")?),
            };
            nodes.push(node);
        }
        Ok((nodes, None))
    }

    /// Parses `break` or `continue`.
    fn loop_control(&self, word: &str, rest: &[Token], at: usize) -> Result<Node, Error> {
        expect_empty(rest, word)?;
        if self.loops == 0 {
            return Err(Error::new(at, format!("{{{{{word}}}}} outside {{{{range}}}}")));
        }
        Ok(if word == "break" { Node::Break } else { Node::Continue })
    }

    /// Parses a block up to its `{{end}}`.
    fn body(&mut self, at: usize) -> Result<Vec<Node>, Error> {
        match self.list()? {
            (nodes, Some(End { word: "end", rest, .. })) => {
                expect_empty(&rest, "end")?;
                Ok(nodes)
            }
            (_, Some(end)) => Err(Error::new(end.at, "unexpected {{else}}")),
            (_, None) => Err(Error::new(at, "unexpected EOF: missing {{end}}")),
        }
    }

    /// Parses an `if`, `with` or `range` up to its `{{end}}`. `tokens` follow the keyword.
    fn branch(&mut self, kind: Branch, tokens: Vec<Token>, at: usize) -> Result<Node, Error> {
        let outer_variable_count = self.variables.len();
        let word = match kind {
            Branch::If => "if",
            Branch::With => "with",
            Branch::Range => "range",
        };
        let on = self.whole_pipeline(tokens, at, word)?;

        self.loops += usize::from(kind == Branch::Range);
        let (body, end) = self.list()?;
        self.loops -= usize::from(kind == Branch::Range);
        let end = end.ok_or_else(|| Error::new(at, "unexpected EOF: missing {{end}}"))?;

        let other = match (end.word, end.rest.first().map(|token| &token.kind)) {
            ("else", None) => self.body(at)?,
            // `else if` and `else with` share the outer block's `{{end}}`.
            ("else", Some(Kind::Word(next))) if next == word && kind != Branch::Range => {
                let rest = end.rest.get(1..).unwrap_or_default().to_vec();
                vec![self.branch(kind, rest, end.at)?]
            }
            _ => {
                expect_empty(&end.rest, end.word)?;
                Vec::new()
            }
        };

        self.variables.truncate(outer_variable_count);
        Ok(Node::Branch { kind, on, body, other })
    }

    /// Parses a named template, which sees neither the variables nor the loops around it.
    fn define(&mut self, tokens: &[Token], at: usize) -> Result<(), Error> {
        let [Token { kind: Kind::Constant(Value::Text(name)), .. }] = tokens else {
            return Err(Error::new(at, "expected {{define \"NAME\"}}"));
        };
        let variables = std::mem::replace(&mut self.variables, vec!["$".to_owned()]);
        let loops = std::mem::take(&mut self.loops);
        let body = self.body(at)?;
        (self.variables, self.loops) = (variables, loops);
        self.defined.insert(name.clone(), body);
        Ok(())
    }

    /// Parses `{{block}}`, which both defines a template and calls it.
    fn block(&mut self, tokens: Vec<Token>, at: usize) -> Result<Node, Error> {
        let node = self.template(tokens.clone(), at)?;
        self.define(tokens.get(..1).unwrap_or_default(), at)?;
        Ok(node)
    }

    fn template(&mut self, mut tokens: Vec<Token>, at: usize) -> Result<Node, Error> {
        let Some(Kind::Constant(Value::Text(name))) = tokens.first().map(|token| &token.kind)
        else {
            return Err(Error::new(at, "expected {{template \"NAME\"}}"));
        };
        let name = name.clone();
        let rest = tokens.split_off(1);
        let with = match rest.is_empty() {
            true => None,
            false => Some(self.whole_pipeline(rest, at, "template")?),
        };
        Ok(Node::Template { name, with, at })
    }

    /// Parses a pipeline that must consume the entire action.
    fn whole_pipeline(
        &mut self,
        tokens: Vec<Token>,
        at: usize,
        context: &str,
    ) -> Result<Pipeline, Error> {
        let mut tokens = Tokens { list: tokens, next: 0, end: at };
        let pipeline = self.pipeline(&mut tokens, context)?;
        match tokens.next() {
            None => Ok(pipeline),
            Some(token) => Err(self.unexpected(&token, context)),
        }
    }

    fn unexpected(&self, token: &Token, context: &str) -> Error {
        let text = self.source.get(token.at..token.end).unwrap_or_default();
        Error::new(token.at, format!("unexpected {text:?} in {context}"))
    }

    /// Parses a pipeline up to a closing parenthesis or the end of the action.
    fn pipeline(&mut self, tokens: &mut Tokens, context: &str) -> Result<Pipeline, Error> {
        let mut pipeline = Pipeline::default();
        self.declarations(&mut pipeline, tokens, context)?;

        let begin = tokens.offset();
        loop {
            let command = self.command(tokens)?;
            let Some(first) = command.words.first() else {
                let message = if pipeline.commands.is_empty() { context } else { "command" };
                return Err(Error::new(begin, format!("missing value for {message}")));
            };

            // A constant cannot receive the previous command's result.
            let is_constant = matches!(first.term, Term::Dot | Term::Nil | Term::Constant(_));
            if is_constant && first.fields.is_empty() && !pipeline.commands.is_empty() {
                let stage = pipeline.commands.len() + 1;
                let message = format!("non executable command in pipeline stage {stage}");
                return Err(Error::new(first.at, message));
            }

            pipeline.commands.push(command);
            if tokens.peek() != Some(&Kind::Pipe) {
                break;
            }
            tokens.next();
        }

        if !pipeline.assigns {
            self.variables.extend(pipeline.variables.iter().cloned());
        }
        Ok(pipeline)
    }

    /// Parses an optional `$x :=` or `$x =`, or `$i, $x :=` in a `range`.
    fn declarations(
        &mut self,
        pipeline: &mut Pipeline,
        tokens: &mut Tokens,
        context: &str,
    ) -> Result<(), Error> {
        let ahead = |number: usize| tokens.list.get(tokens.next + number).map(|token| &token.kind);
        let names: Vec<String> = match [0, 1, 2, 3].map(ahead) {
            [Some(Kind::Variable(variable)), Some(Kind::Declare | Kind::Assign), ..] => {
                vec![variable.clone()]
            }
            [
                Some(Kind::Variable(key)),
                Some(Kind::Comma),
                Some(Kind::Variable(element)),
                Some(Kind::Declare | Kind::Assign),
            ] if context == "range" => vec![key.clone(), element.clone()],
            _ => return Ok(()),
        };

        // Skip each name and the `,`, `:=` or `=` after it.
        tokens.next += 2 * names.len();
        let assigns =
            tokens.list.get(tokens.next - 1).map(|token| &token.kind) == Some(&Kind::Assign);
        let undeclared = names.iter().find(|name| !self.variables.contains(name));
        if assigns && let Some(name) = undeclared {
            return Err(Error::new(tokens.offset(), format!("undefined variable {name:?}")));
        }

        pipeline.variables = names;
        pipeline.assigns = assigns;
        Ok(())
    }

    fn command(&mut self, tokens: &mut Tokens) -> Result<Command, Error> {
        let mut words: Vec<Operand> = Vec::new();
        while !matches!(tokens.peek(), None | Some(Kind::Pipe | Kind::Close)) {
            let Some(token) = tokens.next() else { break };
            if !words.is_empty() && !token.follows_space {
                return Err(self.unexpected(&token, "operand"));
            }
            words.push(self.operand(&token, tokens)?);
        }
        Ok(Command { words })
    }

    fn operand(&mut self, token: &Token, tokens: &mut Tokens) -> Result<Operand, Error> {
        let mut fields = Vec::new();
        let term = match &token.kind {
            Kind::Dot => Term::Dot,
            Kind::Field(name) => {
                fields.push(name.clone());
                Term::Dot
            }
            Kind::Variable(name) if self.variables.contains(name) => Term::Variable(name.clone()),
            Kind::Variable(name) => {
                return Err(Error::new(token.at, format!("undefined variable {name:?}")));
            }
            Kind::Constant(value) => Term::Constant(value.clone()),
            Kind::Word(word) => word_term(word, token.at)?,
            Kind::Open => {
                let inner = self.pipeline(tokens, "parenthesized pipeline")?;
                match tokens.next() {
                    Some(Token { kind: Kind::Close, .. }) => Term::Pipeline(inner),
                    _ => return Err(Error::new(token.at, "unclosed left paren")),
                }
            }
            _ => return Err(self.unexpected(token, "operand")),
        };

        while let Some(Token { kind: Kind::Field(name), follows_space: false, .. }) =
            tokens.list.get(tokens.next)
        {
            fields.push(name.clone());
            tokens.next += 1;
        }

        let end = tokens.list.get(tokens.next - 1).map_or(token.end, |last| last.end);
        let source = self.source.get(token.at..end).unwrap_or_default().to_owned();
        if !fields.is_empty() && matches!(term, Term::Nil | Term::Constant(_)) {
            return Err(Error::new(token.at, format!("unexpected . after term {source:?}")));
        }
        Ok(Operand { term, fields, at: token.at, source })
    }
}

/// Parses a keyword or a function name.
fn word_term(word: &str, at: usize) -> Result<Term, Error> {
    match word {
        "nil" => Ok(Term::Nil),
        "true" => Ok(Term::Constant(Value::Bool(true))),
        "false" => Ok(Term::Constant(Value::Bool(false))),
        name if function::is_known(name) => Ok(Term::Function(name.to_owned())),
        name => {
            let known = function::NAMES.join(", ");
            Err(Error::new(at, format!("function {name:?} not defined; valid functions: {known}")))
        }
    }
}

fn expect_empty(rest: &[Token], word: &str) -> Result<(), Error> {
    match rest.first() {
        None => Ok(()),
        Some(token) => Err(Error::new(token.at, format!("unexpected text in {word}"))),
    }
}

/// A cursor over the tokens of one action.
struct Tokens {
    list: Vec<Token>,
    next: usize,
    /// Offset to report when no tokens remain.
    end: usize,
}

impl Tokens {
    fn peek(&self) -> Option<&Kind> {
        self.list.get(self.next).map(|token| &token.kind)
    }

    fn next(&mut self) -> Option<Token> {
        let token = self.list.get(self.next).cloned();
        self.next += 1;
        token
    }

    fn offset(&self) -> usize {
        self.list.get(self.next).map_or(self.end, |token| token.at)
    }
}
