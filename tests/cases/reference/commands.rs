//! Generates `docs/reference/commands.md` from the help of all commands.

use std::process::Command;

use super::page::{self, table};
use crate::support::lictor_path;

/// Heading of the flags that most commands have. The page lists them once.
const CONNECTION: &str = "Connection to the agent";

/// A command, an argument or a flag, and its description.
type Row = [String; 2];

#[derive(Default)]
struct Help {
    /// The words that select the command, such as `lictor kv get`.
    name: String,
    usage: String,
    about: String,
    lists: Vec<(String, Vec<Row>)>,
    /// The lines after the lists, such as an example.
    notes: Vec<String>,
}

#[test]
fn page_has_all_commands() {
    let mut groups = Vec::from_iter(read_help("lictor").lists.into_iter().flat_map(|(_, rows)| rows));
    groups.sort();
    let (mut overview, mut commands) = (Vec::new(), Vec::new());
    for [name, about] in groups {
        let start = commands.len();
        collect(&format!("lictor {name}"), &mut commands);
        overview.push([format!("[`{name}`](#{})", commands[start].name.replace(' ', "-")), about]);
    }
    let shared = commands.iter().filter_map(connection_flags).max_by_key(|flags| flags.len()).unwrap();
    let mut text = table(["Command", "What it does"], &overview);
    text += &format!("\n## {CONNECTION}\n{}", flag_table("Flag", shared));
    let mut faults = Vec::new();
    for help in &commands {
        let rows = help.lists.iter().flat_map(|(_, rows)| rows);
        let bare = rows.filter(|[_, about]| about.is_empty()).map(|[name, _]| &**name);
        let bare = bare.chain(help.about.is_empty().then_some("the command"));
        faults.extend(bare.map(|name| format!("{}: {name} has no description", help.name)));
        text += &describe(help, shared);
    }
    page::check("commands", &text, &faults);
}

/// Adds the help of a command, or of all commands in a group.
fn collect(name: &str, commands: &mut Vec<Help>) {
    let help = read_help(name);
    match help.lists.iter().find(|(heading, _)| heading == "Subcommands") {
        Some((_, rows)) => rows.iter().for_each(|[name, _]| collect(&format!("lictor {name}"), commands)),
        None => commands.push(help),
    }
}

fn read_help(name: &str) -> Help {
    let output = Command::new(lictor_path()).args(name.split(' ').skip(1)).arg("-help").output().unwrap();
    assert!(output.status.success(), "{name} has no help");
    let mut help = Help { name: name.into(), ..Help::default() };
    for line in String::from_utf8(output.stdout).unwrap().lines().filter(|line| !line.trim().is_empty()) {
        let is_in_list = line.starts_with(' ') && help.notes.is_empty();
        match (line.strip_prefix("Usage: "), line.strip_suffix(':'), help.lists.last_mut()) {
            (Some(usage), ..) => help.usage = usage.into(),
            (.., None) if is_in_list => help.about += line.trim(),
            // If a flag is long, all descriptions are on lines of their own.
            (.., Some((_, rows))) if is_in_list && line.starts_with("        ") => {
                rows.last_mut().expect("a flag")[1] += line.trim();
            }
            (.., Some((_, rows))) if is_in_list => {
                let (name, about) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                rows.push([name.into(), about.trim().into()]);
            }
            (_, Some(heading), _) if !heading.starts_with("Example") => {
                help.lists.push((heading.into(), Vec::new()));
            }
            _ => help.notes.push(line.into()),
        }
    }
    help
}

fn connection_flags(help: &Help) -> Option<&Vec<Row>> {
    help.lists.iter().find(|(heading, _)| heading == CONNECTION).map(|(_, rows)| rows)
}

/// Returns the section of a command. `shared` are all flags for the connection.
fn describe(help: &Help, shared: &[Row]) -> String {
    let lines = [&help.usage].into_iter().chain(&help.notes).map(|line| format!("{line}\n"));
    let (name, about) = (&help.name, &help.about);
    let mut text = format!("\n## {name}\n\n{about}.\n\n```text\n{}```\n", lines.collect::<String>());
    for (heading, rows) in &help.lists {
        let own: Vec<Row> = rows.iter().filter(|row| !shared.contains(row)).cloned().collect();
        text += &flag_table(heading, &own);
    }
    if let Some(own) = connection_flags(help) {
        let lacking = shared.iter().filter(|row| !own.contains(row));
        let names = lacking.map(|[flag, _]| format!("`{}`", flag.split(' ').next().unwrap_or(flag)));
        let names = names.collect::<Vec<_>>().join(", ");
        let except = if names.is_empty() { "" } else { ", except " };
        text +=
            &format!("\nIt has the [flags for the connection](#connection-to-the-agent){except}{names}.\n");
    }
    text
}

fn flag_table(heading: &str, rows: &[Row]) -> String {
    // Markdown would read `<` as the start of a tag.
    let rows = rows.iter().map(|[name, about]| [format!("`{name}`"), about.replace('<', "&lt;")]);
    table([heading, "Meaning"], &rows.collect::<Vec<_>>())
}
