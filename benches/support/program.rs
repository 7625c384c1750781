//! Selects a measurement by the first argument of a bench program.

use std::{
    env,
    error::Error,
    io,
    process::{Command, ExitCode},
};

pub type Outcome<T> = Result<T, Box<dyn Error>>;

/// The name of a measurement, what it measures, and its function.
pub type Measurement = (&'static str, &'static str, Run);

/// The function of a measurement.
pub enum Run {
    Plain(fn() -> Outcome<()>),
    /// It gets the arguments after the name.
    WithArguments(fn(&[&str]) -> Outcome<()>),
}

/// Runs the measurement that the command line names. Without a name, or with a wrong one, it lists them all.
pub fn run_selected(measurements: &[Measurement]) -> ExitCode {
    let list: Vec<String> =
        measurements.iter().map(|(name, about, _)| format!("  {name:<13}{about}")).collect();
    let usage = format!("The first argument selects one of these:\n{}", list.join("\n"));
    let words: Vec<String> = arguments().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((selected, rest)) = words.split_first() else {
        println!("{usage}");
        return ExitCode::SUCCESS;
    };
    let outcome = match measurements.iter().find(|(name, ..)| name == selected) {
        Some((.., Run::WithArguments(run))) => run(rest),
        Some((.., Run::Plain(run))) if rest.is_empty() => run(),
        Some(_) => Err(format!("{selected} takes no arguments").into()),
        None => Err(format!("unknown measurement {selected:?}. {usage}").into()),
    };
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    eprintln!("Error: {error}");
    ExitCode::FAILURE
}

/// Returns a command that starts the running measurement in another process. The caller adds its arguments.
pub fn own_measurement() -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.args(arguments().next());
    Ok(command)
}

/// Returns the arguments of this program, without the flag that `cargo bench` adds.
fn arguments() -> impl Iterator<Item = String> {
    env::args().skip(1).filter(|argument| argument != "--bench")
}
