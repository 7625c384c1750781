//! Evaluates address templates, such as `{{ GetInterfaceIP "eth0" }}`, over a list of interfaces. It has no I/O.
//!
//! The syntax is that of Go's `text/template`, and the functions are those that
//! <https://pkg.go.dev/github.com/hashicorp/go-sockaddr/template> documents, and `GetAgentIP`.

mod address;
mod functions;
mod parse;
mod select;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

pub(super) use address::Interface;
#[cfg(any(test, debug_assertions))]
pub(super) use address::examples;
use functions::{Functions, Value};
use parse::{Control, Node, Operand, Pipeline};

/// Maximum length of a template. Longer ones are errors.
const TEMPLATE_BYTES_MAX: usize = 4096;
/// Maximum length of the result, and of each text from which it is built. Longer ones are errors.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of steps, which are calls and rounds of `range`. A template that needs more is an error.
const STEPS_MAX: usize = 10_000;

/// Returns whether a text contains a template.
pub(super) fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// Returns the text that a template produces on a host with these interfaces. `own_address` is that of an invited agent.
pub(super) fn evaluate(
    template: &str,
    interfaces: &[Interface],
    own_address: Option<IpAddr>,
) -> Result<String, String> {
    if template.len() > TEMPLATE_BYTES_MAX {
        return Err(format!("it has {} bytes; expected at most {TEMPLATE_BYTES_MAX}", template.len()));
    }
    let nodes = parse::parse(template)?;
    let all = Value::List(interfaces.into());
    let mut evaluation = Evaluation {
        functions: Functions::new(interfaces, own_address),
        variables: vec![("", all.clone())],
        output: String::new(),
        steps: 0,
    };
    evaluation.nodes(&nodes, &all)?;
    Ok(evaluation.output)
}

struct Evaluation<'a> {
    functions: Functions<'a>,
    /// The variables in scope without their `$`, the innermost last.
    variables: Vec<(&'a str, Value)>,
    output: String,
    steps: usize,
}

impl<'a> Evaluation<'a> {
    /// Appends the output of these nodes. `dot` is the value of `.` in them.
    fn nodes(&mut self, nodes: &[Node<'a>], dot: &Value) -> Result<(), String> {
        self.step()?;
        for node in nodes {
            match node {
                Node::Text(text) => self.output.push_str(text),
                Node::Action(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    match pipeline.declared.first() {
                        Some(name) => self.variables.push((name, value)),
                        None => self.output.push_str(&value.text()?),
                    }
                }
                Node::Block { control, pipeline, body, otherwise } => {
                    let (value, scope) = (self.pipeline(pipeline, dot)?, self.variables.len());
                    self.variables.extend(pipeline.declared.last().map(|name| (*name, value.clone())));
                    match control {
                        _ if !value.is_true() => self.nodes(otherwise, dot)?,
                        Control::If => self.nodes(body, dot)?,
                        Control::With => self.nodes(body, &value)?,
                        Control::Range => self.range(&pipeline.declared, &value, body)?,
                    }
                    self.variables.truncate(scope);
                }
            }
            check_length(&self.output)?;
        }
        Ok(())
    }

    /// Evaluates `body` for each address. The last name gets the address, and the one before it the position.
    fn range(&mut self, names: &[&'a str], list: &Value, body: &[Node<'a>]) -> Result<(), String> {
        let Value::List(interfaces) = list else { return Err("range expects a list of addresses".into()) };
        for (at, interface) in (0..).zip(interfaces.iter()) {
            let (item, scope) = (Value::Address(interface.clone()), self.variables.len());
            self.variables.extend(names.iter().rev().copied().zip([item.clone(), Value::Number(at)]));
            self.nodes(body, &item)?;
            self.variables.truncate(scope);
        }
        Ok(())
    }

    /// Returns the result of the last command. The result of each other one is the last argument of the next.
    fn pipeline(&mut self, pipeline: &Pipeline<'a>, dot: &Value) -> Result<Value, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(match (command.as_slice(), piped) {
                ([Operand::Function(name), operands @ ..], piped) => {
                    let arguments = operands.iter().map(|operand| self.operand(operand, dot));
                    let mut arguments = arguments.collect::<Result<Vec<_>, _>>()?;
                    arguments.extend(piped);
                    self.call(name, &arguments)?
                }
                ([operand], None) => self.operand(operand, dot)?,
                _ => return Err("only a function can have arguments or follow a |".into()),
            });
        }
        piped.ok_or_else(|| "found an empty action; expected a function such as GetPrivateIP".into())
    }

    fn operand(&mut self, operand: &Operand<'a>, dot: &Value) -> Result<Value, String> {
        match operand {
            Operand::Dot => Ok(dot.clone()),
            Operand::Text(text) => Ok(Value::Text(text.clone())),
            Operand::Number(number) => Ok(Value::Number(*number)),
            Operand::Variable(name) => {
                let found = self.variables.iter().rfind(|(known, _)| known == name);
                found.map(|(_, value)| value.clone()).ok_or_else(|| format!("undefined variable ${name}"))
            }
            Operand::Function(name) => self.call(name, &[]),
            Operand::Pipeline(pipeline) => self.pipeline(pipeline, dot),
        }
    }

    fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        self.step()?;
        let value = self.functions.call(name, arguments).map_err(|error| format!("{name}: {error}"))?;
        if let Value::Text(text) = &value {
            check_length(text)?;
        }
        Ok(value)
    }

    fn step(&mut self) -> Result<(), String> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(format!("it needs more than {STEPS_MAX} steps")) } else { Ok(()) }
    }
}

fn check_length(text: &str) -> Result<(), String> {
    match text.len() > TEXT_BYTES_MAX {
        true => Err(format!("it produces more than {TEXT_BYTES_MAX} bytes")),
        false => Ok(()),
    }
}
