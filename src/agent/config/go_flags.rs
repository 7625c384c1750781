//! Parses command lines with clap by the rules of Go's `flag` package, which Consul uses.
//!
//! Flags start with one or two dashes. Their value follows after `=` or as the next argument. Boolean flags
//! need no value. The first argument that is not a flag ends the flags.

use std::{any::TypeId, error::Error, num::ParseIntError};

use clap::{Arg, ArgAction, ArgMatches, Command, error::ContextKind};

/// Error for an invalid command line, in Go's wording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    /// `argument` is `flag -NAME` or the placeholder of an argument without a flag.
    #[error("invalid value {value:?} for {argument}: {fault}")]
    Value { argument: String, value: String, fault: String },
    #[error("Too many arguments (expected {expected}, got {found}){hint}")]
    TooMany { expected: String, found: usize, hint: &'static str },
    /// The user requested help.
    #[error("help requested")]
    Help,
}

/// Returns an empty clap command whose settings suit the rules of Go's flags.
pub fn command(name: &'static str) -> Command {
    let command = Command::new(name).no_binary_name(true).args_override_self(true);
    command.disable_help_flag(true).disable_help_subcommand(true).disable_version_flag(true)
}

/// Parses a command line. `subcommand` contains the words that select a subcommand of `root`, and `arguments`
/// the words after them.
///
/// # Errors
/// Returns the first invalid argument, or `FlagError::Help`.
pub fn parse(
    mut root: Command,
    subcommand: &[String],
    arguments: &[String],
) -> Result<ArgMatches, FlagError> {
    root.build();
    let selected = subcommand.iter().try_fold(&root, |command, name| command.find_subcommand(name));
    let arguments = to_clap(selected.unwrap_or(&root), arguments)?;
    root.try_get_matches_from(subcommand.iter().chain(&arguments)).map_err(|error| {
        let context = |kind| error.get(kind).map_or(String::new(), ToString::to_string);
        let argument = context(ContextKind::InvalidArg);
        let argument = match argument.strip_prefix("--").and_then(|flag| flag.split([' ', '=']).next()) {
            Some(flag) => format!("flag -{flag}"),
            None => argument,
        };
        let fault = match (error.source(), error.get(ContextKind::ValidValue)) {
            (Some(source), _) if source.is::<ParseIntError>() => {
                "parse error: expected a whole number".into()
            }
            (Some(source), _) => source.to_string(),
            (None, Some(values)) => format!("expected one of {values}"),
            (None, None) => error.kind().to_string(),
        };
        FlagError::Value { argument, value: context(ContextKind::InvalidValue), fault }
    })
}

/// Translates arguments to clap's syntax: flags become `--name` or `--name=value`, and `--` separates them from
/// the other arguments.
fn to_clap(command: &Command, arguments: &[String]) -> Result<Vec<String>, FlagError> {
    let (mut words, mut rest) = (Vec::new(), arguments);
    while let [argument, after @ ..] = rest {
        let name = argument.strip_prefix("--").or(argument.strip_prefix('-')).filter(|name| !name.is_empty());
        let Some(name) = name else { break };
        rest = after;
        let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value)));
        let has_name =
            |flag: &&Arg| flag.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name));
        let flag = command.get_arguments().find(has_name).ok_or_else(|| match name {
            "h" | "help" => FlagError::Help,
            _ => FlagError::Unknown(name.into()),
        })?;
        let value = match (value, is_switch(flag)) {
            (Some(value), true) => parse_bool(name, value)?.to_string(),
            (None, true) => "true".into(),
            (Some(value), false) => value.into(),
            (None, false) => {
                let (value, after) = rest.split_first().ok_or_else(|| FlagError::NoValue(name.into()))?;
                rest = after;
                value.clone()
            }
        };
        let word = format!("--{name}");
        if !matches!(flag.get_action(), ArgAction::SetTrue) {
            words.push(format!("{word}={value}"));
        } else if value == "true" {
            words.push(word);
        } else {
            words.retain(|earlier| *earlier != word);
        }
    }
    let rest = rest.strip_prefix(&["--".to_string()]).unwrap_or(rest);
    check_rest(command, rest)?;
    words.push("--".into());
    words.extend_from_slice(rest);
    Ok(words)
}

/// Checks the arguments after the flags. A request for help may follow there too, unless they are a program
/// with its own flags.
fn check_rest(command: &Command, rest: &[String]) -> Result<(), FlagError> {
    let runs_program = command.get_positionals().any(Arg::is_trailing_var_arg_set);
    if !runs_program && rest.iter().any(|word| matches!(word.as_str(), "-h" | "-help" | "--help")) {
        return Err(FlagError::Help);
    }
    let counts =
        command.get_positionals().map(|argument| argument.get_num_args().map_or(1, |n| n.max_values()));
    let most = counts.fold(0, usize::saturating_add);
    if rest.len() <= most {
        return Ok(());
    }
    let has_flag = rest.iter().skip(1).any(|word| word.starts_with('-') && word != "-");
    let hint = if has_flag { "; flags must come before the arguments" } else { "" };
    let expected = if most < 2 { most.to_string() } else { format!("{} or {most}", most - 1) };
    Err(FlagError::TooMany { expected, found: rest.len(), hint })
}

/// Returns whether a flag is boolean, so that no value has to follow.
pub fn is_switch(flag: &Arg) -> bool {
    flag.get_value_parser().type_id() == TypeId::of::<bool>()
}

/// Parses a boolean value of a flag.
///
/// # Errors
/// The error names the flag and the expected value.
pub fn parse_bool(flag: &str, value: &str) -> Result<bool, FlagError> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => {
            let fault = "parse error: expected true or false".into();
            Err(FlagError::Value { argument: format!("flag -{flag}"), value: value.into(), fault })
        }
    }
}
