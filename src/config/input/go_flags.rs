//! Parses command lines with clap by the rules of Go's `flag` package, which Consul uses.
//!
//! Flags start with one or two dashes. Their value follows after `=` or as the next argument. Boolean flags
//! need no value. Unlike in Go, flags may also follow the arguments. `--` and the name of a program to run end them.

use std::{any::TypeId, error::Error, num::ParseIntError, slice};

use clap::{
    Arg, ArgAction, ArgMatches, Command,
    error::{ContextKind, ErrorKind},
};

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
    #[error("Too many arguments (expected {expected}, got {found})")]
    TooMany { expected: String, found: usize },
    #[error("Missing arguments: {0}")]
    Missing(String),
    #[error("{0} cannot be combined with {1}")]
    Conflict(String, String),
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
        if error.kind() == ErrorKind::MissingRequiredArgument {
            return FlagError::Missing(argument.replace("--", "-"));
        }
        let argument = match argument.strip_prefix("--").and_then(|flag| flag.split([' ', '=']).next()) {
            Some(flag) => format!("flag -{flag}"),
            None => argument,
        };
        if let Some(other) = error.get(ContextKind::PriorArg) {
            return FlagError::Conflict(argument, other.to_string().replace("--", "-"));
        }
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
    let (mut flags, mut others, mut rest) = (Vec::new(), Vec::new(), arguments.iter());
    while let Some(word) = rest.next() {
        let place = positional_at(command, others.len());
        // Such an argument, like the value of a key, may be any text.
        let free_text = place.filter(|place| place.is_allow_hyphen_values_set());
        if word == "--" && (free_text.is_none() || rest.len() > 0) {
            break;
        }
        let name = word.strip_prefix("--").or(word.strip_prefix('-')).filter(|name| !name.is_empty());
        let Some(name) = name else {
            others.push(word.clone());
            if place.is_some_and(Arg::is_trailing_var_arg_set) {
                break;
            }
            continue;
        };
        let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value)));
        let has_name =
            |flag: &&Arg| flag.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name));
        match (command.get_arguments().find(has_name), free_text) {
            (Some(flag), None) => add_flag(&mut flags, flag, (name, value), &mut rest)?,
            (Some(_), Some(place)) => {
                let fault =
                    "it is also a flag; put a flag before the arguments, or -- before such a value".into();
                let argument = place.get_id().as_str().to_uppercase();
                return Err(FlagError::Value { argument, value: format!("-{name}"), fault });
            }
            (None, _) if matches!(name, "h" | "help") => return Err(FlagError::Help),
            (None, Some(_)) => others.push(word.clone()),
            (None, None) => return Err(FlagError::Unknown(name.into())),
        }
    }
    others.extend(rest.cloned());
    let most = command.get_positionals().map(values_max).fold(0, usize::saturating_add);
    if others.len() > most {
        let is_exact = most < 2 || command.get_positionals().all(Arg::is_required_set);
        let expected = if is_exact { most.to_string() } else { format!("{} or {most}", most - 1) };
        return Err(FlagError::TooMany { expected, found: others.len() });
    }
    Ok([flags, vec!["--".into()], others].concat())
}

/// Adds a flag in clap's syntax. If it needs a value and has none after `=`, it takes the next word of `rest`.
fn add_flag(
    flags: &mut Vec<String>,
    flag: &Arg,
    (name, value): (&str, Option<&str>),
    rest: &mut slice::Iter<String>,
) -> Result<(), FlagError> {
    let value = match (value, is_switch(flag)) {
        (Some(value), true) => parse_bool(name, value)?.to_string(),
        (None, true) => "true".into(),
        (Some(value), false) => value.into(),
        (None, false) => rest.next().ok_or_else(|| FlagError::NoValue(name.into()))?.clone(),
    };
    let word = format!("--{name}");
    if !matches!(flag.get_action(), ArgAction::SetTrue) {
        flags.push(format!("{word}={value}"));
    } else if value == "true" {
        flags.push(word);
    } else {
        flags.retain(|earlier| *earlier != word);
    }
    Ok(())
}

/// Returns the declaration of the argument that follows `count` others. `None` if the command takes no further one.
fn positional_at(command: &Command, count: usize) -> Option<&Arg> {
    let mut end = 0_usize;
    command.get_positionals().find(|argument| {
        end = end.saturating_add(values_max(argument));
        count < end
    })
}

fn values_max(argument: &Arg) -> usize {
    argument.get_num_args().map_or(1, |range| range.max_values())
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
