//! The web page `/ui/`, which shows the catalog and what DNS answers. It uses only the public HTTP API.

mod links;

use std::{borrow::Cow, fs, path::PathBuf};

use hyper::{Method, Request, StatusCode, header::IF_NONE_MATCH};

use super::{
    agent::Pending,
    response::{Body, HttpError, Outcome, Reply},
};
use lictor_io::task::spawn_blocking;

/// The path of the page. Its files are below it.
pub const PATH: &str = "/ui/";

const DISABLED: &str = "The web UI is off at this agent. To turn it on, add `ui_config { enabled = true }` to its \
    configuration, and run `lictor reload`.\n";

/// Source of the page's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageFiles {
    /// The files in this program.
    Embedded,
    /// A directory with `index.html` and other files.
    Directory(PathBuf),
}

macro_rules! embedded {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!($name))),*]
    };
}

const EMBEDDED: &[(&str, &[u8])] = embedded![
    "index.html",
    "style.css",
    "admin.css",
    "access.js",
    "agent.js",
    "api.js",
    "catalog.js",
    "changes.js",
    "datacenters.js",
    "dns.js",
    "entries.js",
    "grants.js",
    "graph.js",
    "hosts.js",
    "instances.js",
    "intentions.js",
    "invitations.js",
    "key.js",
    "keys.js",
    "latest.js",
    "names.js",
    "node.js",
    "nodes.js",
    "overview.js",
    "page.js",
    "parts.js",
    "policies.js",
    "policy.js",
    "problems.js",
    "queries.js",
    "rights.js",
    "scroll.js",
    "secret.js",
    "service.js",
    "session.js",
    "signin.js",
    "sources.js",
    "tags.js",
    "text.js",
    "timeline.js",
    "tokens.js",
    "units.js",
    "url.js",
    "users.js",
    "value.js",
    "verdict.js",
    "vendor/preact.js",
    "vendor/licenses.txt",
];

/// Headers of all files. The page can only run its own scripts and send requests to this agent.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    // Browsers ask each time whether their copy is current, so that the page always fits the agent.
    ("cache-control", "no-cache"),
];

/// Returns a future with the response to a request, or `None` if the request is not for the page.
/// `configured` is a further path of the page.
pub fn answer<B>(
    files: &PageFiles,
    configured: Option<&str>,
    request: &Request<B>,
) -> Option<Pending<'static, Outcome>> {
    let mut paths = configured.into_iter().chain([PATH]);
    let (path, name) = paths.find_map(|path| Some((path, request.uri().path().strip_prefix(path)?)))?;
    let path = path.to_string();
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return None;
    }
    let (files, name) = (files.clone(), if name.is_empty() { "index.html" } else { name }.to_string());
    let known = request.headers().get(IF_NONE_MATCH).cloned();
    Some(Box::pin(async move {
        let Some(content) = files.read(&name).await else {
            let redirect =
                |location: String| Ok(Reply::new(StatusCode::FOUND, Body::Empty).with("location", location));
            return match links::query_of(&name) {
                Some(query) => redirect(format!("{path}?{query}")),
                None if name.contains('.') => {
                    Err(HttpError::missing(format!("The page has no file {name}\n")))
                }
                // The other pages of Consul's UI, such as `/ui/settings`, lead to the overview.
                None => redirect(path),
            };
        };
        let tag = format!("W/\"{:08x}\"", crc32fast::hash(&content));
        let reply = match known {
            Some(known) if known.as_bytes() == tag.as_bytes() => {
                Reply::new(StatusCode::NOT_MODIFIED, Body::Empty)
            }
            _ => Reply::new(StatusCode::OK, Body::File(content.into_owned(), content_type(&name))),
        };
        Ok(HEADERS
            .iter()
            .fold(reply, |reply, (name, value)| reply.with_static(name, value))
            .with("etag", tag))
    }))
}

/// Returns the path of the page if a request for `path` is redirected to it.
pub fn redirect_of<'a>(configured: Option<&'a str>, path: &str) -> Option<&'a str> {
    configured.into_iter().chain([PATH]).find(|page| path == "/" || page.strip_suffix('/') == Some(path))
}

/// Returns the response to a request for the page while it is off, or `None` if `path` is not one of the page.
pub fn disabled(configured: Option<&str>, path: &str) -> Option<Reply> {
    let is_below = |page: &str| path.starts_with(page) || page.strip_suffix('/') == Some(path);
    let is_of_page = configured.into_iter().chain([PATH]).any(is_below);
    is_of_page.then(|| Reply::new(StatusCode::NOT_FOUND, Body::Text(DISABLED.into())))
}

impl PageFiles {
    async fn read(&self, name: &str) -> Option<Cow<'static, [u8]>> {
        match self {
            PageFiles::Embedded => {
                EMBEDDED.iter().find(|(other, _)| *other == name).map(|(_, content)| Cow::Borrowed(*content))
            }
            PageFiles::Directory(directory) if is_below(name) => {
                let path = directory.join(name);
                spawn_blocking(|| fs::read(path)).await.ok()?.ok().map(Cow::Owned)
            }
            PageFiles::Directory(_) => None,
        }
    }
}

/// Whether a path leads to a file in the directory to which it is relative. Names that begin with a dot are rejected.
fn is_below(path: &str) -> bool {
    path.split('/').all(|name| !name.is_empty() && !name.starts_with('.'))
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_in_the_directory_are_served() {
        assert!(is_below("index.html") && is_below("vendor/preact.js"));
        for path in ["../secret", "a/../../secret", "/etc/passwd", "a//b", ".git/config", ""] {
            assert!(!is_below(path), "{path}");
        }
    }
}
