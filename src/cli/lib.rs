//! The command line, in folders by subject. Most commands use an agent through its HTTP API; `init` joins over RPC, and
//! a few work only on files. Exit codes and the texts that scripts parse are the same as Consul's.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]
// These macros panic if the output is closed. The functions of `output` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod acl;
mod admin_right;
mod agent;
mod catalog;
mod child;
mod client;
mod cluster;
mod commands;
mod connect;
mod dns;
mod failure;
mod flags;
mod help;
mod host_setup;
mod import;
mod inspect;
mod kv;
mod lock;
mod operator;
mod output;
mod prometheus;
mod service_hint;
mod service_name;
mod tls;
mod traffic;
mod ui;
mod undo_hint;

pub use agent::log;

use std::process::ExitCode;

use clap::{Arg, FromArgMatches};

use self::{
    commands::{Command, command_line},
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_error},
};
use lictor_catalog::suggest::nearest;
use lictor_config as config;
use lictor_config::FlagError;
use lictor_io::{host::Output, systemd};

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    ExitCode::from(run_with(&arguments))
}

/// Runs a command, and returns its exit code.
pub fn run_with(arguments: &[String]) -> u8 {
    exit_code(run(arguments))
}

/// Runs `lictor agent` with these flags in a simulated world, and returns its exit code.
pub fn simulate_agent(flags: Vec<String>) -> futures_util::future::LocalBoxFuture<'static, u8> {
    let run = async move { agent::simulate(config::parse_flags(&flags).context("Invalid flags")?).await };
    Box::pin(async { exit_code(run.await) })
}

/// Prints the error of a command that has failed.
fn exit_code(outcome: Outcome) -> u8 {
    let Err(Failure { code, text, .. }) = outcome else { return 0 };
    if !text.is_empty() {
        let text = without_invitations(&text);
        let is_journal = systemd::is_journal(Output::Error);
        print_error(if is_journal { systemd::with_priority(tracing::Level::ERROR, &text) } else { text });
    }
    code
}

/// Hides the invitations in an error. It can repeat an argument that was given at the wrong place.
fn without_invitations(text: &str) -> String {
    let mut parts = text.split("lictor1-");
    let start = parts.next().unwrap_or_default().to_string();
    parts.fold(start, |shown, part| {
        let rest = part.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric());
        format!("{shown}lictor1-{}{rest}", if rest.len() < part.len() { "…" } else { "" })
    })
}

fn run(arguments: &[String]) -> Outcome {
    // An agent would keep the definitions of all other commands in memory. Help and errors need them.
    if let [command, flags @ ..] = arguments
        && command == "agent"
        && let Ok(flags) = config::parse_flags(flags)
    {
        return agent::run(flags);
    }
    let command_line = command_line();
    match arguments.first().map(String::as_str) {
        Some("-v" | "-version" | "--version") => {
            return run(&[&["version".to_string()], &arguments[1..]].concat());
        }
        Some(flag) if flag.starts_with('-') && !is_help(flag) => {
            let text = "Put flags after it, as in `lictor agent -dev`.";
            let usage = help::group_help(&command_line);
            let text = format!("Invalid flags before the subcommand: {flag}. {text}\n\n{usage}");
            return Err(Failure::new(text));
        }
        _ => {}
    }
    let (mut selected, mut depth) = (&command_line, 0);
    while let Some(next) = arguments.get(depth).and_then(|word| selected.find_subcommand(word)) {
        (selected, depth) = (next, depth + 1);
    }
    let (names, rest) = arguments.split_at(depth);
    if !selected.has_subcommands() {
        return run_command(&command_line, selected, names, rest);
    }
    let usage = help::group_help(selected);
    let text = match rest {
        [help, topic @ ..] if help == "help" && !topic.is_empty() => {
            let topic = topic.iter().take_while(|word| !word.starts_with('-')).cloned();
            return run(&names.iter().cloned().chain(topic).chain(["-help".into()]).collect::<Vec<_>>());
        }
        [word, ..] if !word.starts_with('-') && word != "help" => {
            unknown_command(&command_line, selected, word)
        }
        _ if rest.iter().any(|word| is_help(word)) => return print(usage),
        _ => usage,
    };
    Err(Failure { code: if depth == 0 { 127 } else { 1 }, ..Failure::new(text) })
}

/// Runs the command `selected`. `names` contains the words that selected it, and `rest` the words after them.
fn run_command(root: &clap::Command, selected: &clap::Command, names: &[String], rest: &[String]) -> Outcome {
    let matches = match config::parse(root.clone(), names, rest) {
        Ok(matches) => matches,
        Err(FlagError::Help) => return print(help::command_help(selected)),
        Err(error) => {
            let hint = match &error {
                FlagError::Unknown(name) => {
                    let flags = selected.get_arguments().filter_map(Arg::get_long);
                    nearest(name, flags).map(|flag| format!("; did you mean -{flag}?"))
                }
                FlagError::TooMany { found: 1, .. } => service_hint::find(root, selected, names, rest),
                _ => None,
            };
            let hint = hint.unwrap_or_default();
            let name = help::full_name(selected);
            return Err(Failure::new(format!("{error}{hint}\nSee `lictor {name} -help` for all flags.")));
        }
    };
    let command = Command::from_arg_matches(&matches).context("Error reading the arguments")?;
    command.run().map_err(|failure| match failure.with_help {
        true => Failure::new(format!("{}\n{}", failure.text, help::command_help(selected)).trim_start()),
        false => failure,
    })
}

fn is_help(word: &str) -> bool {
    matches!(word, "-h" | "-help" | "--help")
}

/// Names the unknown command and the one that was probably meant: the most similar one of this group, or else the only
/// one elsewhere with this name. Without one, it says which commands there are.
fn unknown_command(root: &clap::Command, group: &clap::Command, word: &str) -> String {
    let siblings = group.get_subcommands().map(clap::Command::get_name);
    let full = |name: &str| format!("{} {name}", help::full_name(group)).trim().to_string();
    let similar = nearest(word, siblings).map(full).or_else(|| only_command_named(word, root, group));
    let unknown = format!("Unknown command {:?}", full(word));
    match similar {
        Some(name) => format!("{unknown}; did you mean `lictor {name}`?"),
        None if std::ptr::eq(root, group) => format!("{unknown}; `lictor -help` lists all commands"),
        None => format!("{}\n\n{unknown}", help::group_help(group)),
    }
}

/// Returns the command or group with this name at the top level or anywhere below `group`, if there is exactly one.
/// Other groups are left out, because their commands do something else: `kv get` does not replace `snapshot get`.
fn only_command_named(word: &str, root: &clap::Command, group: &clap::Command) -> Option<String> {
    // `lictor remove` removes a host, which is never what `lictor dns remove` means.
    let top = root.get_subcommands().filter(|_| !std::ptr::eq(root, group) && word != "remove");
    let mut found = top.chain(help::all_commands(group)).filter(|command| command.get_name() == word);
    found.next().filter(|_| found.next().is_none()).map(help::full_name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Args;

    use super::{
        flags::{Pair, parse_duration, parse_pair},
        *,
    };

    #[test]
    fn unknown_commands_suggest_only_what_was_probably_meant() {
        let root = command_line();
        for (group, word, expected) in [
            ("", "memebrs", Some("members")),
            ("", "put", Some("kv put")),
            ("", "raft", Some("operator raft")),
            ("", "zork", None),
            ("kv", "gte", Some("kv get")),
            ("kv", "members", Some("members")),
            ("operator", "list-peers", Some("operator raft list-peers")),
            ("services", "get", None),
            ("snapshot", "get", None),
        ] {
            let selected = root.find_subcommand(group).unwrap_or(&root);
            let text = unknown_command(&root, selected, word);
            let found = text.split_once("did you mean `lictor ").map(|(_, name)| name.trim_end_matches("`?"));
            assert_eq!(found, expected, "{group} {word}");
        }
    }

    #[derive(Args, Debug)]
    struct Flags {
        #[arg(long)]
        all: bool,
        #[arg(long)]
        tag: Vec<String>,
        #[arg(long)]
        n: Option<u64>,
        #[arg(long, value_parser = parse_duration)]
        wait: Option<Duration>,
        #[arg(long, value_parser = parse_pair)]
        meta: Vec<Pair>,
        words: Vec<String>,
    }

    fn parse(arguments: &str) -> Result<Flags, String> {
        let arguments: Vec<String> = arguments.split(' ').map(String::from).collect();
        let matches = config::parse(Flags::augment_args(config::command("test")), &[], &arguments);
        matches.map(|matches| Flags::from_arg_matches(&matches).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_follow_the_rules_of_go() {
        let flags = parse("-all --tag a -tag=b,c -n 3 -wait=1m -meta a=b=c a -- -all").unwrap();
        assert!(flags.all);
        assert_eq!(flags.tag, ["a", "b,c"]);
        assert_eq!((flags.n, flags.wait), (Some(3), Some(Duration::from_secs(60))));
        assert_eq!(flags.meta, [("a".to_string(), "b=c".to_string())]);
        assert_eq!(flags.words, ["a", "-all"]);
        assert!(!parse("-all=false -- -all").unwrap().all);
        assert!(!parse("-all -all=false").unwrap().all && parse("-n=1 -n 2").unwrap().n == Some(2));
    }

    /// Returns the flags and arguments that a command line sets, or its error.
    fn meaning(root: &clap::Command, line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        let (mut selected, mut depth) = (root, 0);
        while let Some(next) = selected.find_subcommand(&words[depth]) {
            (selected, depth) = (next, depth + 1);
        }
        let matches = match config::parse(root.clone(), &words[..depth], &words[depth..]) {
            Ok(matches) => matches,
            Err(error) => return error.to_string(),
        };
        let own = words[..depth].iter().fold(&matches, |group, name| group.subcommand_matches(name).unwrap());
        let ids = selected.get_arguments().map(|argument| argument.get_id().as_str());
        let given = ids.filter(|id| own.value_source(id) == Some(clap::parser::ValueSource::CommandLine));
        let values = |id| own.get_raw(id).unwrap().map(|value| value.to_str().unwrap()).collect::<Vec<_>>();
        given.map(|id| format!("{id}={}", values(id).join(","))).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn flags_may_follow_the_arguments_unless_they_could_be_values() {
        let root = command_line();
        for (line, expected) in [
            ("join 10.0.0.1 -wan", "wan=true addresses=10.0.0.1"),
            ("join a -token t b", "addresses=a,b token=t"),
            ("join a -- -wan", "addresses=a,-wan"),
            ("kv put k -5", "key=k value=-5"),
            ("kv put k -Xmx=1g -flags 3", "flags=3 key=k value=-Xmx=1g"),
            ("kv put k --", "key=k value=--"),
            ("kv put k -", "key=k value=-"),
            ("kv put -- k -cas", "key=k value=-cas"),
            ("kv put k -- -h", "key=k value=-h"),
            ("kv put k -token=secret", "invalid value \"-token\" for VALUE: it is also a flag; put"),
            ("acl set-agent-token recovery -x1 -token=t", "kind=recovery secret=-x1 token=t"),
            ("lock jobs -n 2 ls -n 3 -h", "limit=2 prefix=jobs program=ls,-n,3,-h"),
            ("watch -type=nodes ls -type -- -h", "kind=nodes program=ls,-type,--,-h"),
            ("connect envoy -- -l debug", "envoy_options=-l,debug"),
        ] {
            let found = meaning(&root, line);
            assert!(
                found == expected || expected.contains(';') && found.starts_with(expected),
                "{line}: {found}"
            );
        }
    }

    #[test]
    fn every_command_refuses_an_unknown_flag_after_its_arguments() {
        let root = command_line();
        for command in help::all_commands(&root).into_iter().filter(|command| !command.has_subcommands()) {
            let name = help::full_name(command);
            let found = meaning(&root, &format!("{name} a b -zork"));
            let is_refused = found == "flag provided but not defined: -zork";
            assert_eq!(is_refused, !["lock", "watch"].contains(&&*name), "{name}: {found}");
        }
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        let error = |arguments| parse(arguments).unwrap_err();
        assert_eq!(error("-none"), "flag provided but not defined: -none");
        assert_eq!(error("-tag"), "flag needs an argument: -tag");
        assert!(error("-n x").starts_with(r#"invalid value "x" for flag -n: parse error"#));
        assert!(error("-wait=-1s").starts_with(r#"invalid value "-1s" for flag -wait: parse error"#));
        assert!(error("-meta a").contains("expected key=value"));
        assert_eq!(error("a -h"), "help requested");
    }

    /// Clap panics if a command declares a flag twice or if an argument can never be set.
    #[test]
    fn declarations_are_valid_and_examples_can_be_parsed() {
        command_line().debug_assert();
        let root = command_line();
        for command in help::all_commands(&root) {
            let Some(example) = command.get_after_help().map(ToString::to_string) else { continue };
            let words = example.strip_prefix("Example: lictor ").expect(&example);
            let words = words.split(" > ").next().unwrap_or_default().split(' ');
            let words: Vec<String> = words.map(String::from).collect();
            let depth = help::full_name(command).split(' ').count();
            let parsed = config::parse(root.clone(), &words[..depth], &words[depth..]);
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }
}
