//! The CEL parser: builds a syntax tree, and resolves variables, functions and macros.
//!
//! Invariant: a tree is at most [`MAX_HEIGHT`] levels high, so walking it cannot overflow the stack.

use kube_cel::cel::Value;
use quorate_objects::quoting::truncate;

use super::{
    error::CompileError,
    lexer::{Token, tokenize},
    library::{self, Function},
};

/// Maximum length of an expression, as in Kubernetes.
/// Manual: limits/custom-resources; unit: bytes
const MAX_LENGTH: usize = 100_000;

/// Maximum nesting of parentheses, arguments and literals in an expression.
/// Manual: limits/custom-resources
const MAX_NESTING: usize = 32;

/// Maximum height of an expression's syntax tree. Each selection, and each operator other than `&&` and `||`, adds to
/// the height of its chain.
/// Manual: limits/custom-resources
const MAX_HEIGHT: usize = 100;

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 5] =
    [&["||"], &["&&"], &["==", "!=", "<", "<=", ">", ">=", "in"], &["+", "-"], &["*", "/", "%"]];

/// The macros that are called like methods: name, variables, and the other arguments.
const MACROS: [(&str, usize, usize, Macro); 16] = [
    ("all", 1, 1, Macro::All),
    ("all", 2, 1, Macro::All),
    ("exists", 1, 1, Macro::Exists),
    ("exists", 2, 1, Macro::Exists),
    ("exists_one", 1, 1, Macro::ExistsOne),
    ("exists_one", 2, 1, Macro::ExistsOne),
    ("existsOne", 2, 1, Macro::ExistsOne),
    ("filter", 1, 1, Macro::Filter),
    ("map", 1, 1, Macro::Map),
    ("map", 1, 2, Macro::Map),
    ("transformList", 2, 1, Macro::Map),
    ("transformList", 2, 2, Macro::Map),
    ("transformMap", 2, 1, Macro::TransformMap),
    ("transformMap", 2, 2, Macro::TransformMap),
    ("optMap", 1, 1, Macro::OptionalMap),
    ("optFlatMap", 1, 1, Macro::OptionalFlatMap),
];

/// A node of the syntax tree.
#[derive(Debug)]
pub(super) struct Expression {
    pub(super) operation: Operation,
    pub(super) operands: Vec<Expression>,
    height: usize,
}

/// The operation of an [`Expression`].
#[derive(Debug)]
pub(super) enum Operation {
    Literal(Value),
    Variable(String),
    Select(String, Access),
    Index(Access),
    /// A list. Each flag tells whether the item is optional (`[?x]`).
    List(Vec<bool>),
    /// A map with alternating keys and values. Each flag tells whether the entry is optional.
    Map(Vec<bool>),
    /// A unary or binary operator. `&&` and `||` have any number of operands.
    Operator(&'static str),
    Conditional,
    /// A call. The receiver of a method is the first operand.
    Call(&'static Function),
    /// A macro with its variables. The operands are the range, an optional filter, and the body.
    Macro(Macro, Vec<String>),
}

/// The way in which a field or an item is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// `a.b`
    Plain,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

/// A macro that binds variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
    TransformMap,
    OptionalMap,
    OptionalFlatMap,
    /// `cel.bind(name, value, body)`. The value takes the place of the range.
    Bind,
}

type Parsed = Result<Expression, CompileError>;

/// Parses an expression in which `variables` are declared.
pub(super) fn parse(source: &str, variables: &[&str]) -> Parsed {
    if source.len() > MAX_LENGTH {
        let message = format!("the expression exceeds the limit of {MAX_LENGTH} bytes");
        return Err(CompileError { message, offset: MAX_LENGTH });
    }
    let mut parser = Parser { tokens: tokenize(source)?, position: 0, nesting: 0, scope: variables.to_vec() };
    let expression = parser.expression()?;
    if *parser.peek(0) == Token::End { Ok(expression) } else { Err(parser.error("expected an operator")) }
}

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    position: usize,
    nesting: usize,
    /// The declared variables.
    scope: Vec<&'a str>,
}

impl<'a> Parser<'a> {
    fn peek(&self, ahead: usize) -> &Token<'a> {
        self.tokens.get(self.position + ahead).map_or(&Token::End, |(_, token)| token)
    }

    /// Consumes a symbol if it is next.
    fn skip(&mut self, symbol: &'static str) -> bool {
        let is_next = *self.peek(0) == Token::Symbol(symbol);
        self.position += usize::from(is_next);
        is_next
    }

    fn require(&mut self, symbol: &'static str) -> Result<(), CompileError> {
        if self.skip(symbol) { Ok(()) } else { Err(self.error(format!("Syntax error: expected `{symbol}`"))) }
    }

    fn error(&self, message: impl Into<String>) -> CompileError {
        let offset = self.tokens.get(self.position).or(self.tokens.last()).map_or(0, |(offset, _)| *offset);
        CompileError { message: message.into(), offset }
    }

    fn node(&self, operation: Operation, operands: Vec<Expression>) -> Parsed {
        let height = 1 + operands.iter().map(|operand| operand.height).max().unwrap_or_default();
        if height > MAX_HEIGHT {
            return Err(self.error(format!("the expression chains more than {MAX_HEIGHT} operations")));
        }
        Ok(Expression { operation, operands, height })
    }

    fn expression(&mut self) -> Parsed {
        if self.nesting == MAX_NESTING {
            return Err(self.error(format!("the expression is nested more than {MAX_NESTING} levels deep")));
        }
        self.nesting += 1;
        let mut expression = self.binary(0)?;
        if self.skip("?") {
            let consequent = self.binary(0)?;
            self.require(":")?;
            let alternative = self.expression()?;
            expression = self.node(Operation::Conditional, vec![expression, consequent, alternative])?;
        }
        self.nesting -= 1;
        Ok(expression)
    }

    fn binary(&mut self, precedence: usize) -> Parsed {
        let Some(symbols) = OPERATORS.get(precedence) else { return self.unary() };
        let mut left = self.binary(precedence + 1)?;
        while let Some(symbol) = symbols.iter().copied().find(|symbol| self.skip(symbol)) {
            let mut operands = vec![left, self.binary(precedence + 1)?];
            while matches!(symbol, "&&" | "||") && self.skip(symbol) {
                operands.push(self.binary(precedence + 1)?);
            }
            left = self.node(Operation::Operator(symbol), operands)?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed {
        let mut symbols = Vec::new();
        // The sign of an integer belongs to the literal.
        while let Token::Symbol(symbol @ ("!" | "-")) = *self.peek(0)
            && (symbol == "!" || !matches!(self.peek(1), Token::Integer(_)))
        {
            symbols.push(symbol);
            self.position += 1;
        }
        let operand = self.member()?;
        symbols
            .into_iter()
            .rev()
            .try_fold(operand, |operand, symbol| self.node(Operation::Operator(symbol), vec![operand]))
    }

    fn member(&mut self) -> Parsed {
        let mut operand = self.primary()?;
        loop {
            operand = if self.skip("[") {
                let (access, index) = (self.access(), self.expression()?);
                self.require("]")?;
                self.node(Operation::Index(access), vec![operand, index])?
            } else if self.skip(".") {
                let (access, name) = (self.access(), self.identifier()?);
                if access == Access::Plain && self.skip("(") {
                    self.method(name, operand)?
                } else {
                    self.node(Operation::Select(name.to_owned(), access), vec![operand])?
                }
            } else {
                return Ok(operand);
            };
        }
    }

    fn access(&mut self) -> Access {
        if self.skip("?") { Access::Optional } else { Access::Plain }
    }

    fn identifier(&mut self) -> Result<&'a str, CompileError> {
        let Token::Identifier(name) = *self.peek(0) else {
            return Err(self.error("Syntax error: expected an identifier"));
        };
        self.position += 1;
        Ok(name)
    }

    fn primary(&mut self) -> Parsed {
        let sign = if self.skip("-") { -1 } else { 1 };
        let token = self.peek(0).clone();
        self.position += 1;
        match token {
            Token::Integer(magnitude) => match i64::try_from(sign * i128::from(magnitude)) {
                Ok(number) => self.node(Operation::Literal(Value::Int(number)), Vec::new()),
                Err(_) => Err(self.error("the integer is out of range")),
            },
            Token::Literal(value) => self.node(Operation::Literal(value), Vec::new()),
            Token::Identifier(name) => self.name(name),
            Token::Symbol("(") => self.expression().and_then(|inner| self.require(")").map(|()| inner)),
            Token::Symbol(open @ ("[" | "{")) => self.collection(open == "{"),
            _ => {
                self.position -= 1;
                Err(self.error("Syntax error: expected an operand"))
            }
        }
    }

    fn collection(&mut self, is_map: bool) -> Parsed {
        let (close, mut optional, mut operands) = (if is_map { "}" } else { "]" }, Vec::new(), Vec::new());
        while !self.skip(close) {
            optional.push(self.skip("?"));
            operands.push(self.expression()?);
            if is_map {
                self.require(":")?;
                operands.push(self.expression()?);
            }
            if *self.peek(0) != Token::Symbol(close) {
                self.require(",")?;
            }
        }
        self.node(if is_map { Operation::Map(optional) } else { Operation::List(optional) }, operands)
    }

    /// Parses what starts with an identifier: a call, a variable or a type.
    fn name(&mut self, name: &'a str) -> Parsed {
        if self.skip("(") {
            let mut arguments = self.arguments(Vec::new())?;
            if let ("has", [Expression { operation: Operation::Select(_, access @ Access::Plain), .. }]) =
                (name, &mut *arguments)
            {
                *access = Access::Presence;
                return Ok(arguments.swap_remove(0));
            }
            return self.call(name, arguments);
        }
        if self.scope.contains(&name) {
            return self.node(Operation::Variable(name.to_owned()), Vec::new());
        }
        if let (Token::Symbol("."), &Token::Identifier(function), Token::Symbol("(")) =
            (self.peek(0), self.peek(1), self.peek(2))
        {
            self.position += 3;
            if (name, function) == ("cel", "bind") {
                return self.binding();
            }
            let arguments = self.arguments(Vec::new())?;
            return self.call(&format!("{name}.{function}"), arguments);
        }
        match library::type_named(name) {
            Some(type_) => self.node(Operation::Literal(type_), Vec::new()),
            None => Err(self.error(format!("undeclared reference to `{}`", truncate(name)))),
        }
    }

    /// Parses the arguments of `cel.bind`. The variable is in scope only in the last one.
    fn binding(&mut self) -> Parsed {
        let variable = self.identifier()?;
        self.require(",")?;
        let value = self.expression()?;
        self.require(",")?;
        self.scope.push(variable);
        let body = self.expression()?;
        self.scope.pop();
        self.require(")")?;
        self.node(Operation::Macro(Macro::Bind, vec![variable.to_owned()]), vec![value, body])
    }

    /// Parses the arguments after an opening parenthesis, and appends them to `operands`.
    fn arguments(&mut self, mut operands: Vec<Expression>) -> Result<Vec<Expression>, CompileError> {
        let mut is_done = self.skip(")");
        while !is_done {
            operands.push(self.expression()?);
            is_done = !self.skip(",");
            if is_done {
                self.require(")")?;
            }
        }
        Ok(operands)
    }

    fn method(&mut self, name: &str, receiver: Expression) -> Parsed {
        let forms = MACROS.iter().filter(|(known, ..)| *known == name);
        let Some(most_variables) = forms.clone().map(|(_, variables, ..)| *variables).max() else {
            let arguments = self.arguments(vec![receiver])?;
            return self.call(name, arguments);
        };
        let outer = self.scope.len();
        while self.scope.len() - outer < most_variables && *self.peek(1) == Token::Symbol(",") {
            let variable = self.identifier()?;
            self.scope.push(variable);
            self.position += 1;
        }
        let operands = self.arguments(vec![receiver])?;
        let variables: Vec<_> = self.scope.drain(outer..).map(str::to_owned).collect();
        match forms.clone().find(|form| (form.1, form.2) == (variables.len(), operands.len() - 1)) {
            Some((.., kind)) => self.node(Operation::Macro(*kind, variables), operands),
            None => Err(self.error(format!("wrong arguments for the macro `{name}`"))),
        }
    }

    fn call(&self, name: &str, arguments: Vec<Expression>) -> Parsed {
        match library::find(name) {
            Some(function) if function.arity.contains(&arguments.len()) => {
                self.node(Operation::Call(function), arguments)
            }
            Some(_) => Err(self.error(format!("wrong number of arguments for `{name}`"))),
            None => Err(self.error(format!("undeclared reference to `{}`", truncate(name)))),
        }
    }
}
