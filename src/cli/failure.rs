//! The result of a command, and its exit code.

use std::fmt::Display;

/// Result of a command: exit code 0, or another exit code and the text for standard error.
pub type Outcome = Result<(), Failure>;

pub struct Failure {
    pub code: u8,
    pub text: String,
    /// Whether to print the help of the command after the text.
    pub with_help: bool,
}

/// Adds the failed action to an error.
pub trait ResultExt<T> {
    fn context(self, what: &str) -> Result<T, Failure>;
}

impl<T, E: Display> ResultExt<T> for Result<T, E> {
    fn context(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| Failure::new(format!("{what}: {error}")))
    }
}

impl Failure {
    pub fn new(text: impl Into<String>) -> Self {
        Failure { text: text.into(), ..Failure::silent(1) }
    }

    /// Returns the failure of a command that was called with the wrong arguments.
    pub fn usage(text: &str) -> Self {
        Failure::new(text).with_help()
    }

    /// Makes the command print its help after the text.
    pub fn with_help(self) -> Self {
        Failure { with_help: true, ..self }
    }

    /// Sets the exit code of commands that could not find out what they report.
    pub fn unknown(self) -> Self {
        Failure { code: 2, ..self }
    }

    pub fn silent(code: u8) -> Self {
        Failure { code, text: String::new(), with_help: false }
    }
}
