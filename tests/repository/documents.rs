//! Checks the documentation: links and paths lead to existing files and headings, commands and flags exist,
//! configuration examples are valid, and DNS names have the records that `docs/connect/names.md` says.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use hickory_proto::{op::ResponseCode, rr::RecordType};

use crate::support::{Agent, Folder, ask, fresh_address, lictor_path, wait_for};

/// Returns the path and the text of each page.
fn pages() -> Vec<(PathBuf, String)> {
    let entries = |folder| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let examples = entries("examples").map(|folder| folder.join("README.md")).filter(|path| path.exists());
    let others = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "examples/README.md"]
        .map(PathBuf::from);
    let notes = ["benches", "tests/sim", "src/catalog/federation"].map(PathBuf::from);
    let notes = entries("src").chain(notes).map(|folder| folder.join("README.md"));
    let notes = notes.filter(|path| path.exists());
    let in_folders =
        entries("docs").filter(|path| path.is_dir()).flat_map(|folder| fs::read_dir(folder).unwrap());
    let docs = entries("docs")
        .chain(in_folders.map(|entry| entry.unwrap().path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let paths = docs.chain(examples).chain(others).chain(notes);
    paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let (mut links, mut broken) = (0, Vec::new());
    for (page, text) in pages() {
        for link in text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link) {
            if link.contains("://") {
                continue;
            }
            links += 1;
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.parent().unwrap_or(Path::new("")).join(file),
            };
            if !target.exists() || !heading.is_empty() && !has_heading(&target, heading) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(links > 50, "{links} links were found");
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn indexes_link_to_each_page_and_each_example() {
    let docs = pages().into_iter().map(|(path, _)| path).filter(|path| path.starts_with("docs"));
    let examples = fs::read_dir("examples").unwrap().map(|entry| entry.unwrap().path());
    for path in docs.chain(examples).filter(|path| !path.ends_with("README.md")) {
        let (folder, name) = path.to_str().unwrap().split_once('/').unwrap();
        let index = fs::read_to_string(format!("{folder}/README.md")).unwrap();
        let is_linked = [")", "/"].iter().any(|end| index.contains(&format!("]({name}{end}")));
        assert!(is_linked, "{folder}/README.md has no link to {name}");
    }
}

#[test]
fn pages_for_users_link_neither_into_the_source_nor_into_the_tests() {
    let for_developers = ["docs/development", "docs/architecture.md", "docs/reference/formats.md"];
    let for_users = ["README.md", "CHANGELOG.md", "docs", "examples"];
    let mut found = Vec::new();
    for (page, text) in pages() {
        let is_in = |places: &[&str]| places.iter().any(|place| page.starts_with(place));
        if !is_in(&for_users) || is_in(&for_developers) {
            continue;
        }
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if ["src/", "tests/"].iter().any(|folder| link.trim_start_matches("../").starts_with(folder)) {
                found.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn runbooks_of_alerts_exist() {
    let alerts = fs::read_to_string("examples/monitoring/alerts.yml").unwrap();
    let runbooks: Vec<&str> =
        alerts.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")).collect();
    assert!(runbooks.len() > 10, "{runbooks:?}");
    for runbook in runbooks {
        let (page, heading) = runbook.split_once('#').unwrap();
        assert!(has_heading(Path::new(page), heading), "{runbook}");
    }
}

#[test]
fn paths_in_the_repository_exist() {
    let folders = ["src/", "tests/", "benches/", "examples/", "docs/"];
    let mut missing = Vec::new();
    for (page, text) in pages() {
        // Every second part is between backticks.
        for path in text.split('`').skip(1).step_by(2) {
            let is_path = folders.iter().any(|folder| path.starts_with(folder)) && !path.contains([' ', '*']);
            if is_path && !Path::new(path).exists() {
                missing.push(format!("{}: {path}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "these files do not exist:\n{}", missing.join("\n"));
}

/// Phrases whose meaning changes with each release. Their plurals count, too.
const VAGUE_PHRASES: &[&str] = &[
    "this version",
    "this release",
    "older version",
    "older release",
    "earlier version",
    "earlier release",
    "previous version",
    "previous release",
    "last release",
    "released version",
    "released agent",
    "older agent",
    "older client agent",
    "older server",
    "version that knows",
    "version with this feature",
];

/// Returns the vague phrases of a page. Code does not count, because it quotes the messages of programs.
fn vague_phrases(text: &str) -> Vec<&'static str> {
    // Every second part is between backticks.
    let prose = text.split('`').step_by(2).collect::<Vec<_>>().join(" ` ");
    let words = prose.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
    let starts_word = |start: usize| !words[..start].ends_with(char::is_alphabetic);
    let is_found = |phrase: &&str| words.match_indices(*phrase).any(|(start, _)| starts_word(start));
    VAGUE_PHRASES.iter().copied().filter(is_found).collect()
}

#[test]
fn vague_phrases_are_found_outside_code() {
    assert_eq!(
        vague_phrases("It needs this\n  version. Older servers fail."),
        ["this version", "older server"]
    );
    assert!(vague_phrases("Since 0.2.0, the folder version says `an older version`.").is_empty());
    assert!(vague_phrases("```text\nan older version\n```\n").is_empty());
}

/// `CONTRIBUTING.md` is left out, because its rules hold for whichever release is the last.
#[test]
fn pages_name_versions_by_their_numbers() {
    let mut found = Vec::new();
    for (page, text) in pages().into_iter().filter(|(page, _)| !page.ends_with("CONTRIBUTING.md")) {
        found.extend(vague_phrases(&text).iter().map(|phrase| format!("{}: {phrase}", page.display())));
    }
    assert!(
        found.is_empty(),
        "write \"since 0.2.0\" or \"builds before 0.1.0\" instead of:\n{}",
        found.join("\n")
    );
}

#[test]
fn changelog_and_check_of_an_upgrade_have_the_version_of_the_program() {
    let version = env!("CARGO_PKG_VERSION");
    let changelog = fs::read_to_string("CHANGELOG.md").unwrap();
    assert_eq!(changelog.lines().find_map(|line| line.strip_prefix("## ")), Some(version));
    for (path, text) in [
        ("docs/operate/upgrade.md", format!("grep 'lictor {version} on all agents'")),
        ("docs/operate/upgrade.md", format!("Tags.lictor != \"{version}\"")),
        ("docs/operate/upgrade.md", format!("apt install ./lictor_{version}_amd64.deb")),
    ] {
        assert!(fs::read_to_string(path).unwrap().contains(&text), "{path} lacks {text}");
    }
    assert!(
        !fs::read_to_string("docs/setup/install.md").unwrap().contains(version),
        "a guide names no version"
    );
}

/// Returns whether a page has a heading with this anchor.
fn has_heading(page: &Path, heading: &str) -> bool {
    let text = fs::read_to_string(page).unwrap_or_default();
    text.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

#[test]
fn commands_and_their_flags_exist() {
    let (mut commands, mut unknown) = (0, Vec::new());
    for (page, text) in pages() {
        let typed = text.lines().filter_map(|line| line.strip_prefix("$ sudo ").or(line.strip_prefix("$ ")));
        for line in typed.filter_map(|line| line.strip_prefix("lictor ")) {
            commands += 1;
            if let Err(fault) = check_command(line) {
                unknown.push(format!("{}: lictor {line}: {fault}", page.display()));
            }
        }
    }
    assert!(commands > 30, "{commands} commands were found");
    assert!(unknown.is_empty(), "{}", unknown.join("\n"));
}

/// Asks the program for help about the command in this line, and looks for the flags there.
fn check_command(line: &str) -> Result<(), String> {
    // The words after `--` are for another program.
    let words: Vec<&str> = line.split_whitespace().take_while(|word| *word != "--").collect();
    let mut length = 1;
    let help = loop {
        let output = lictor(&[&words[..length], &["-help"]].concat());
        if !output.status.success() {
            return Err(format!("{:?} has no help", words[..length].join(" ")));
        }
        let help = String::from_utf8_lossy(&output.stdout).into_owned();
        // The help of a group lists its subcommands at the beginning of lines, with or without the group's name.
        let group = words[..length].join(" ");
        let lists = |word: &str| {
            help.lines().any(|line| {
                let line = line.trim_start();
                line.strip_prefix(&*group).unwrap_or(line).split_whitespace().next() == Some(word)
            })
        };
        match words.get(length) {
            Some(word) if !word.starts_with('-') && lists(word) => length += 1,
            _ => break help,
        }
    };
    let flags = words[length..].iter().filter(|word| word.starts_with('-') && word.len() > 1);
    let mut names = flags.map(|flag| flag.split('=').next().unwrap_or(flag));
    let is_known = |name: &&str| {
        help.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_')).any(|word| word == *name)
    };
    names.find(|name| !is_known(name)).map_or(Ok(()), |name| Err(format!("there is no flag {name}")))
}

#[test]
fn configuration_examples_are_valid() {
    let folder = Folder::new();
    let (mut examples, mut invalid) = (0, Vec::new());
    for (page, text) in pages() {
        for example in text.split("```hcl\n").skip(1).filter_map(|rest| rest.split("```").next()) {
            examples += 1;
            // Some examples are the rules of a policy instead.
            if lictor_catalog::acl::Rules::parse(example).is_ok() {
                continue;
            }
            let file = folder.join("example.hcl");
            // An invalid config entry causes only a warning.
            let is_entry = example.starts_with("Kind");
            let as_entry = format!("config_entries {{ bootstrap {{\n{example}}} }}");
            fs::write(&file, if is_entry { &as_entry } else { example }).unwrap();
            let output = lictor(&["validate", file.to_str().unwrap()]);
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            // The files that an example refers to do not exist here.
            let is_fault =
                |line: &&str| (is_entry || !line.starts_with("Warning: ")) && !line.contains("no such file");
            invalid.extend(text.lines().filter(is_fault).map(|line| format!("{}: {line}", page.display())));
        }
    }
    assert!(examples > 5, "{examples} examples were found");
    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
}

/// Runs the commands of `docs/connect/names.md`, and compares all names in its tables with the responses of the agent.
#[test]
fn names_have_the_documented_records() {
    let address = fresh_address();
    let page =
        fs::read_to_string("docs/connect/names.md").unwrap().replace("127.0.0.1", &address.to_string());
    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let start = commands.iter().find_map(|command| command.strip_prefix("lictor agent "));
    let start = start.expect("a command that starts the agent").split(' ');
    let arguments: Vec<&str> = start.filter(|word| !word.starts_with("-config-file=")).collect();
    let (_, config) = page.split_once("```hcl\n").expect("a configuration");
    let (config, _) = config.split_once("```").unwrap();
    let agent = Agent::start_at(address, &arguments, &[("names.hcl", config)]);
    for command in commands.iter().filter_map(|command| command.strip_prefix("curl -X ")) {
        let (request, body) = command.split_once(" -d '").expect("a body");
        let (method, url) = request.split_once(' ').unwrap();
        let (_, path) = url.split_once(":8500").expect("the port of the HTTP API");
        let (status, text) = agent.request(method, path, body.trim_end_matches('\''));
        assert_eq!(status, 200, "{command}: {text}");
    }
    let rows: Vec<Vec<&str>> = page
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| line.trim_matches(['|', ' ']).split(" | ").collect())
        .collect();
    assert!(rows.len() > 20, "{} names were found", rows.len());
    // The service `consul` is only in the catalog.
    let count = |services: &serde_json::Value| services.as_object().map_or(0, |services| services.len());
    let is_complete = || {
        let in_catalog = count(&agent.get("/v1/catalog/node/oak")["Services"]);
        (in_catalog == count(&agent.get("/v1/agent/services")) + 1).then_some(())
    };
    wait_for("all services in the catalog", is_complete, || agent.log());
    let faults: Vec<String> = rows.iter().filter_map(|row| check_name(&agent, row).err()).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Compares a row with the columns name, types, response and meaning with the responses of the agent.
fn check_name(agent: &Agent, row: &[&str]) -> Result<(), String> {
    const TYPES: [RecordType; 9] = [
        RecordType::A,
        RecordType::AAAA,
        RecordType::CNAME,
        RecordType::MX,
        RecordType::NS,
        RecordType::PTR,
        RecordType::SOA,
        RecordType::SRV,
        RecordType::TXT,
    ];
    let [name, types, response, _] = row else { return Err(format!("{row:?} has other columns")) };
    let name = format!("{}.", name.trim_matches('`'));
    let found = TYPES.into_iter().filter(|kind| !agent.answers(&name, *kind).is_empty());
    let found: Vec<String> = found.map(|kind| kind.to_string()).collect();
    let mut documented: Vec<&str> = types.split(", ").filter(|kind| *kind != "none").collect();
    let first = documented.first().map_or(RecordType::A, |kind| kind.parse().unwrap());
    documented.sort();
    if found != documented {
        return Err(format!("{name} has records of the types {found:?}, not {documented:?}"));
    }
    let message = ask(agent.dns(), &name, first);
    let mut records: Vec<String> =
        message.answers.iter().map(|record| format!("`{}`", record.data)).collect();
    records.sort();
    let found = match message.metadata.response_code {
        ResponseCode::NoError if records.is_empty() => "no records".into(),
        ResponseCode::NoError => records.join(", "),
        ResponseCode::NXDomain => "NXDOMAIN".into(),
        ResponseCode::Refused => "REFUSED".into(),
        code => code.to_string(),
    };
    if found == *response { Ok(()) } else { Err(format!("{name} {first}: {found}, not {response}")) }
}

fn lictor(arguments: &[&str]) -> Output {
    Command::new(lictor_path()).args(arguments).output().unwrap()
}
