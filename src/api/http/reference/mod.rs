//! Generates `docs/reference/routes.md` from the table of routes and the descriptions in `src/api/http/v1/routes.txt`.

mod bodies;
#[path = "../../../../tests/cases/reference/page.rs"]
mod page;

use std::collections::BTreeSet;

use hyper::Method;

use super::routing::{AnsweredBy, DatacenterIn, Requirement, Route, route_table::routes};
use bodies::Bodies;
use page::{Section, table};

const DESCRIPTIONS: &str = "src/api/http/v1/routes.txt";
/// Sections with the parameters that each route accepts, and with those that a route can name without a description.
const COMMON: &str = "Parameters of all routes";
const SHARED: &str = "Parameters of several routes";

#[test]
fn page_has_all_routes() {
    let sections = page::sections(DESCRIPTIONS);
    let shared = sections.iter().find(|section| section.title == SHARED).unwrap();
    let mut writer = Writer { shared, bodies: Bodies::new(), text: String::new(), faults: Vec::new() };
    let (mut contents, mut objects) = (Vec::new(), Vec::new());
    let mut missing: BTreeSet<&str> = routes().map(|route| route.path).collect();
    for section in &sections {
        let title = &*section.title;
        if !title.starts_with('/') {
            contents.push(format!("- [{title}](#{})\n", title.to_lowercase().replace(' ', "-")));
            writer.text += &format!("\n## {title}\n");
        }
        match title {
            COMMON | SHARED => writer.parameters(title, &section.rows),
            "Objects in bodies" => objects.clone_from(&section.rows),
            _ if !title.starts_with('/') => {
                writer.text.extend(section.rows.iter().map(|row| format!("\n{}\n", row[0])))
            }
            _ => match routes().find(|route| route.path == title).filter(|_| missing.remove(title)) {
                Some(route) => writer.route(route, &section.rows),
                None => writer.faults.push(format!("{title} is no route, or is described twice")),
            },
        }
    }
    let Writer { bodies, text, mut faults, .. } = writer;
    faults.extend(missing.iter().map(|path| format!("{DESCRIPTIONS} lacks the route {path}")));
    let objects = bodies.describe(&objects, &mut faults);
    page::check("routes", &format!("\n{}{text}{objects}", contents.concat()), &faults);
}

struct Writer<'a> {
    shared: &'a Section,
    bodies: Bodies,
    text: String,
    faults: Vec<String>,
}

impl Writer<'_> {
    fn route(&mut self, route: &Route, rows: &[Vec<String>]) {
        let is_detail = |row: &Vec<String>| row[0].starts_with('?') || row[0] == "body";
        let mut methods = BTreeSet::new();
        for request in rows.chunk_by(|_, next| is_detail(next)) {
            let (method, rest) = request[0][0].split_once(' ').unwrap_or((&request[0][0], ""));
            methods.insert(method);
            self.request(route, (method, rest), request);
        }
        if methods != BTreeSet::from_iter(route.methods.iter().copied()) {
            self.faults.push(format!("{} has the methods {:?}, not {methods:?}", route.path, route.methods));
        }
    }

    /// Writes one method of a route. `rest` is the placeholder for the rest of the path.
    fn request(&mut self, route: &Route, (method, rest): (&str, &str), rows: &[Vec<String>]) {
        let name = format!("{method} {}{rest}", route.path);
        let rule = route.rule(&method.parse::<Method>().unwrap_or_default());
        let rights = rule.and_then(|(requirement, _)| rights(requirement, rest, rows[0].get(2)));
        let (Some(about), Some(rights)) = (rows[0].get(1), rights) else {
            return self
                .faults
                .push(format!("{name} needs a description, and the rights that its handler checks"));
        };
        self.text += &format!("\n### `{name}`\n\n{about}\n\n- Permissions: {rights}\n");
        self.text += &format!("- Answered by: {}\n", answered_by(route, method));
        let (bodies, parameters): (Vec<_>, Vec<_>) =
            rows[1..].iter().cloned().partition(|row| row[0] == "body");
        for row in bodies {
            self.text += &format!("- Body: {}\n", self.bodies.link_names(&row[1]));
        }
        self.parameters(&name, &parameters);
    }

    fn parameters(&mut self, owner: &str, rows: &[Vec<String>]) {
        let (mut shared, mut own) = (Vec::new(), Vec::new());
        for row in rows {
            let name = format!("`{}`", row[0].trim_start_matches('?'));
            if !self.bodies.has_literal(row[0].trim_start_matches('?')) {
                self.faults.push(format!("{owner}: no code reads the parameter {name}"));
            }
            match row.get(1) {
                Some(about) => own.push([name, about.clone()]),
                None if self.shared.rows.iter().any(|shared| shared[0] == row[0]) => shared.push(name),
                None => self.faults.push(format!("{owner}: the parameter {name} has no description")),
            }
        }
        if !shared.is_empty() {
            self.text +=
                &format!("- [Shared parameters](#parameters-of-several-routes): {}\n", shared.join(", "));
        }
        self.text += &table(["Parameter", "Meaning"], &own);
    }
}

/// Returns the rights of a request. `checked` says what its handler checks. `None` if it must, but is missing.
fn rights(requirement: Requirement, rest: &str, checked: Option<&String>) -> Option<String> {
    let declared = match requirement {
        Requirement::Nothing => return Some(checked.map_or("none", String::as_str).into()),
        Requirement::Objects => return checked.cloned(),
        Requirement::Read(resource) => format!("`{}:read`", resource.as_str()),
        Requirement::ReadOrServer(resource) => {
            format!("`{}:read`, or the token of an invited server", resource.as_str())
        }
        Requirement::Write(resource) => format!("`{}:write`", resource.as_str()),
        Requirement::ReadOwn(resource) => format!("`{}:read` for the node of this agent", resource.as_str()),
        Requirement::WriteOwn(resource) => {
            format!("`{}:write` for the node of this agent", resource.as_str())
        }
        Requirement::ReadNamed(resource) => format!("`{}:read` for {rest}", resource.as_str()),
        Requirement::WriteNamed(resource) => format!("`{}:write` for {rest}", resource.as_str()),
    };
    Some(checked.map_or(declared.clone(), |checked| format!("{declared}; {checked}")))
}

fn answered_by(route: &Route, method: &str) -> String {
    let is_get = method == "GET";
    let agent = match route.answered_by {
        AnsweredBy::ThisAgent => return "this agent".into(),
        AnsweredBy::EachAgent => "any agent",
        AnsweredBy::EachServer => "any server",
        AnsweredBy::CurrentServer if is_get || route.may_only_read => {
            "the leader, or any server for a `stale` read,"
        }
        AnsweredBy::CurrentServer | AnsweredBy::Leader => "the leader",
    };
    let datacenter = match route.datacenter_in {
        DatacenterIn::Nothing => "this datacenter",
        DatacenterIn::Primary if !is_get => "the primary datacenter",
        DatacenterIn::Tokens if !is_get => "the primary datacenter; for a local token, in this one",
        DatacenterIn::Parameter | DatacenterIn::Primary | DatacenterIn::Tokens => "the datacenter `dc`",
        DatacenterIn::ParameterAtServer => {
            "the datacenter `dc`, which a client agent rejects if it is another one"
        }
        DatacenterIn::Host => {
            "the primary datacenter, or in [that of the host](../setup/datacenters.md#hosts-and-invitations)"
        }
        DatacenterIn::Body => "the `Datacenter` of the body",
        DatacenterIn::ParameterOrBody => "the datacenter `dc`, or the `Datacenter` of the body",
        DatacenterIn::ParameterOrToken => "the datacenter `dc`, or the one that owns the token",
    };
    let cached = if route.is_cached && is_get { "; `cached` has an effect" } else { "" };
    format!("{agent} in {datacenter}{cached}")
}
