//! Parses the syntax of address templates.

/// A part of a template.
pub enum Node<'a> {
    Text(&'a str),
    Action(Pipeline<'a>),
    /// `otherwise` is the part after `else`.
    Block {
        control: Control,
        pipeline: Pipeline<'a>,
        body: Vec<Node<'a>>,
        otherwise: Vec<Node<'a>>,
    },
}

#[derive(Clone, Copy)]
pub enum Control {
    If,
    With,
    Range,
}

/// Commands that are separated by `|`.
pub struct Pipeline<'a> {
    /// Names of the variables before `:=`, without their `$`.
    pub declared: Vec<&'a str>,
    pub commands: Vec<Vec<Operand<'a>>>,
}

pub enum Operand<'a> {
    Dot,
    Text(String),
    Number(i64),
    Variable(&'a str),
    Function(&'a str),
    Pipeline(Pipeline<'a>),
}

/// Maximum nesting of blocks and parentheses. Deeper ones are errors.
const DEPTH_MAX: usize = 16;

pub fn parse(template: &str) -> Result<Vec<Node<'_>>, String> {
    match (Parser { rest: template }).nodes(0)? {
        (nodes, End::Template) => Ok(nodes),
        _ => Err("found else or end without if, with or range".into()),
    }
}

struct Parser<'a> {
    rest: &'a str,
}

/// What follows a list of nodes.
enum End {
    Template,
    Else,
    Block,
}

impl<'a> Parser<'a> {
    /// Parses nodes up to the end of the template, or up to and including the word `else` or `end`.
    fn nodes(&mut self, depth: usize) -> Result<(Vec<Node<'a>>, End), String> {
        let mut nodes = Vec::new();
        while let Some((text, action)) = self.rest.split_once("{{") {
            let trimming = action.strip_prefix('-').filter(|rest| rest.starts_with(char::is_whitespace));
            nodes.push(Node::Text(if trimming.is_some() { text.trim_end() } else { text }));
            self.rest = trimming.unwrap_or(action);
            if self.eat("/*") {
                self.rest = self.rest.split_once("*/").ok_or("the comment is not closed")?.1;
                self.close()?;
            } else if self.eat_word("else") {
                return Ok((nodes, End::Else));
            } else if self.eat_word("end") {
                return Ok((nodes, End::Block));
            } else if let Some(control) = self.control() {
                nodes.push(self.block(control, depth + 1)?);
            } else {
                nodes.push(Node::Action(self.pipeline(depth)?));
                self.close()?;
            }
        }
        nodes.push(Node::Text(std::mem::take(&mut self.rest)));
        Ok((nodes, End::Template))
    }

    fn control(&mut self) -> Option<Control> {
        let words = [("if", Control::If), ("with", Control::With), ("range", Control::Range)];
        words.into_iter().find(|(word, _)| self.eat_word(word)).map(|(_, control)| control)
    }

    /// Parses a block after its first word, up to and including its `{{ end }}`.
    fn block(&mut self, control: Control, depth: usize) -> Result<Node<'a>, String> {
        let pipeline = self.pipeline(depth)?;
        self.close()?;
        let (body, mut end) = self.nodes(depth)?;
        let mut otherwise = Vec::new();
        if let End::Else = end {
            if let Some(next) = self.control() {
                // `else if` shares the `end` of this block.
                let otherwise = vec![self.block(next, depth + 1)?];
                return Ok(Node::Block { control, pipeline, body, otherwise });
            }
            self.close()?;
            (otherwise, end) = self.nodes(depth)?;
        }
        let End::Block = end else { return Err("expected {{ end }} after if, with or range".into()) };
        self.close()?;
        Ok(Node::Block { control, pipeline, body, otherwise })
    }

    fn pipeline(&mut self, depth: usize) -> Result<Pipeline<'a>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX} levels"));
        }
        let (declared, mut commands) = (self.declared(), Vec::new());
        loop {
            let mut command = Vec::new();
            while let Some(operand) = self.operand(depth)? {
                command.push(operand);
            }
            if command.is_empty() {
                return Err(self.unexpected("a function such as GetPrivateIP"));
            }
            commands.push(command);
            if !self.eat("|") {
                return Ok(Pipeline { declared, commands });
            }
        }
    }

    /// Parses `$a :=` or `$a, $b :=`, if that comes next.
    fn declared(&mut self) -> Vec<&'a str> {
        let (start, mut names) = (self.rest, Vec::new());
        while self.eat("$") {
            names.push(self.word());
            if self.eat(":=") {
                return names;
            }
            if !self.eat(",") {
                break;
            }
        }
        self.rest = start;
        Vec::new()
    }

    fn operand(&mut self, depth: usize) -> Result<Option<Operand<'a>>, String> {
        let operand = if self.eat("(") {
            let pipeline = self.pipeline(depth + 1)?;
            if !self.eat(")") {
                return Err(self.unexpected(")"));
            }
            Operand::Pipeline(pipeline)
        } else if self.eat("\"") {
            Operand::Text(self.quoted()?)
        } else if self.eat("`") {
            let (text, rest) = self.rest.split_once('`').ok_or("a string is not closed")?;
            self.rest = rest;
            Operand::Text(text.into())
        } else if self.eat("$") {
            Operand::Variable(self.word())
        } else if self.eat(".") {
            match self.word() {
                "" => Operand::Dot,
                field => {
                    return Err(format!("found the field .{field}; expected a call such as attr \"name\" ."));
                }
            }
        } else if self.rest.starts_with("-}}") {
            return Ok(None);
        } else {
            let is_negative = self.eat("-");
            let word = self.word();
            match word.parse::<i64>() {
                Ok(number) => Operand::Number(if is_negative { -number } else { number }),
                Err(_) if is_negative => return Err("expected a number after -".into()),
                Err(_) if word.is_empty() => return Ok(None),
                Err(_) => Operand::Function(word),
            }
        };
        Ok(Some(operand))
    }

    /// Parses a string after its opening quote.
    fn quoted(&mut self) -> Result<String, String> {
        let (mut text, mut letters) = (String::new(), self.rest.chars());
        loop {
            match letters.next().ok_or("a string is not closed")? {
                '"' => break,
                '\\' => match letters.next() {
                    Some('n') => text.push('\n'),
                    Some('t') => text.push('\t'),
                    Some(letter @ ('"' | '\\')) => text.push(letter),
                    // Other backslashes belong to a regular expression, as in `eth\d`.
                    other => text.extend(['\\'].into_iter().chain(other)),
                },
                letter => text.push(letter),
            }
        }
        self.rest = letters.as_str();
        Ok(text)
    }

    /// Parses the end of an action.
    fn close(&mut self) -> Result<(), String> {
        if self.eat("-}}") {
            self.rest = self.rest.trim_start();
        } else if !self.eat("}}") {
            return Err(self.unexpected("}}"));
        }
        Ok(())
    }

    fn word(&mut self) -> &'a str {
        let length = self.rest.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let (word, rest) = self.rest.split_at(length.unwrap_or(self.rest.len()));
        self.rest = rest;
        word
    }

    /// Skips white space, and then this text if it comes next.
    fn eat(&mut self, text: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(text).inspect(|rest| self.rest = rest).is_some()
    }

    fn eat_word(&mut self, word: &str) -> bool {
        let start = self.rest.trim_start();
        self.rest = start;
        let is_next = self.word() == word;
        if !is_next {
            self.rest = start;
        }
        is_next
    }

    fn unexpected(&self, expected: &str) -> String {
        let found = self.rest.chars().next().map_or("the end".into(), |letter| format!("{letter:?}"));
        format!("found {found}; expected {expected}")
    }
}
