//! Explains why a command had another token than its user probably meant. The hint follows the output of the command, and
//! only if the agent has refused or hidden something.

use std::{cell::Cell, os::unix::process::parent_id, path::Path};

use crate::{
    failure::{Failure, Outcome},
    output::print_error,
};
use lictor_io::host;

/// The hint of one command.
#[derive(Default)]
pub struct Hint {
    text: Cell<Option<&'static str>>,
    is_needed: Cell<bool>,
}

const OUTDATED: &str = "This command has used keys/admin.token. If `lictor rotate` has run on another host, copy the new file from there.";

/// How a command has got its token.
pub enum TokenOrigin<'a> {
    /// From a flag or the environment.
    User(&'a str),
    /// The command uses the token of the host.
    Host,
    /// The command has no token, because the user may not read the token of the host.
    Hidden,
    None,
}

impl Hint {
    pub fn new(origin: &TokenOrigin) -> Hint {
        let text = match origin {
            TokenOrigin::User(token) if Path::new(token).is_file() || token.starts_with('/') => Some(
                "The token looks like the name of a file. Use -token-file or CONSUL_HTTP_TOKEN_FILE for that.",
            ),
            TokenOrigin::Host if has_sudo_dropped_token() => Some(
                "sudo does not pass CONSUL_HTTP_TOKEN on. To use yours, run this without sudo, or with `sudo --preserve-env=CONSUL_HTTP_TOKEN`.",
            ),
            TokenOrigin::Hidden => Some(
                "This command had no token, because only root can read that of this host. Run it with sudo, or pass -token-file.",
            ),
            TokenOrigin::User(_) | TokenOrigin::Host | TokenOrigin::None => None,
        };
        Hint { text: Cell::new(text), ..Hint::default() }
    }

    /// Notes that the command has changed to `admin.token`.
    pub fn use_administrator(&self) {
        self.text.set(Some(OUTDATED));
    }

    /// Notes a response. A request without a token does not learn that results are hidden, so an empty one counts, too.
    pub fn observe(&self, code: u16, body: &[u8], may_hide: bool) {
        let is_empty = code == 404 || matches!(body.trim_ascii(), b"[]" | b"{}" | b"null");
        if code == 403 || is_empty && may_hide {
            self.is_needed.set(true);
        }
    }

    /// Shows the hint whatever the responses were.
    pub fn request(&self) {
        self.is_needed.set(true);
    }

    /// Adds the hint to the outcome of its command.
    pub fn follow(&self, outcome: Outcome) -> Outcome {
        let Some(hint) = self.text.get().filter(|_| self.is_needed.get()) else { return outcome };
        match outcome {
            Err(failure) if !failure.text.is_empty() => {
                Err(Failure { text: format!("{}\n{hint}", failure.text), ..failure })
            }
            outcome => {
                print_error(hint);
                outcome
            }
        }
    }
}

/// Returns whether sudo has started this command, and had a token in its own environment.
fn has_sudo_dropped_token() -> bool {
    /// A shell or a script may run between sudo and this command.
    const GENERATIONS: usize = 4;
    let parent_of = |process: &u32| {
        let status = host::system_file(&format!("/proc/{process}/status"));
        status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
    };
    let has_token = |process: u32| {
        let environment = host::system_file(&format!("/proc/{process}/environ"));
        let mut variables = environment.split('\0').filter_map(|variable| variable.split_once('='));
        variables.any(|(name, value)| name.starts_with("CONSUL_HTTP_TOKEN") && !value.is_empty())
    };
    host::variable("SUDO_USER").is_some()
        && std::iter::successors(Some(parent_id()), parent_of).take(GENERATIONS).any(has_token)
}
