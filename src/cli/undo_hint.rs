//! Says on standard error how to undo a restore or a large deletion. The request must have had the parameter `undo`.

use std::time::Duration;

use crate::{
    client::{Client, variable},
    output::print_error,
};
use lictor_client::{
    Request, Response,
    routes::{UndoFile, UndoState},
};
use lictor_io::{
    net::percent,
    pace::{QUICK, wait_until},
};

/// Time for which a command waits for the undo file of the server on its own host. It then names that of the leader.
const OWN_FILE_WAIT: Duration = Duration::from_secs(5);

pub async fn after_deletion(client: &Client, response: &Response, prefix: &str) {
    // `snapshot recover` strips one leading slash from its prefix.
    let slash = if prefix.is_empty() || prefix.starts_with('/') { "/" } else { "" };
    let command = format!("recover -prefix={}", shell_word(&format!("{slash}{prefix}")));
    match describe(client, response, "get the keys back", &command).await {
        Some(text) => print_error(text),
        None if prefix.is_empty() => print_error(from_backup("get the keys back", &command)),
        None => {}
    }
}

/// Prints how to undo a restore. `command` is what follows `lictor snapshot`, without the file.
pub async fn after_restore(client: &Client, response: &Response, command: &str) {
    if let Some(text) = describe(client, response, "undo this restore", command).await {
        print_error(text);
    }
}

/// Returns the hint, unless no undo file was due. `command` is what follows `lictor snapshot`, without the file.
async fn describe(client: &Client, response: &Response, purpose: &str, command: &str) -> Option<String> {
    let of_leader: UndoFile = serde_json::from_slice(&percent::decode(response.undo.as_ref()?)?).ok()?;
    let own = own_file(client, &of_leader).await;
    let needs_token = own.is_none() && !client.token().is_empty();
    let UndoFile { server, datacenter, state, .. } = own.unwrap_or(of_leader);
    let server = format!("server {server} in {datacenter}");
    Some(match state {
        UndoState::Saved(path) => {
            let sudo = if variable("SUDO_USER").is_some() { "sudo " } else { "" };
            let token = if needs_token {
                "\nUnless that server has keys/admin.token, add your token with -token-file."
            } else {
                ""
            };
            let path = shell_word(&path);
            format!(
                "To {purpose}, run this as root on the {server}:\n  {sudo}lictor snapshot {command} {path}{token}"
            )
        }
        UndoState::Saving => {
            format!(
                "The {server} is still saving an undo file. If that succeeds, its log names the file.\n{}",
                from_backup(purpose, command)
            )
        }
        UndoState::Skipped(reason) => {
            format!("The {server} has saved no undo file: {reason}.\n{}", from_backup(purpose, command))
        }
    })
}

fn from_backup(purpose: &str, command: &str) -> String {
    format!("To {purpose}, pass an earlier backup to `lictor snapshot {command}`.")
}

/// Returns the saved file of the server on this host, if the host has `admin.token`. The leader's host usually lacks it.
async fn own_file(client: &Client, of_leader: &UndoFile) -> Option<UndoFile> {
    if !client.has_admin_token() {
        return None;
    }
    let read = async || {
        let request = Request::get("/v1/agent/backup").with("undo", of_leader.index.to_string());
        let file = client.read::<UndoFile>(request.deadline(OWN_FILE_WAIT)).await.ok();
        match file.filter(|file| file.datacenter == of_leader.datacenter) {
            Some(UndoFile { state: UndoState::Saving, .. }) => Err(()),
            Some(UndoFile { state: UndoState::Skipped(_), .. }) => Ok(None),
            file => Ok(file),
        }
    };
    wait_until(OWN_FILE_WAIT, QUICK, read).await.ok()?
}

/// Quotes a text, so that a shell passes it on unchanged.
fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+:@%,".contains(&byte);
    if text.bytes().all(is_plain) {
        return text.into();
    }
    if !text.contains(char::is_control) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let escape =
        |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("\\{byte:03o}") };
    format!("$'{}'", text.bytes().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_stay_one_word_in_a_shell() {
        assert_eq!(shell_word("app/a-1"), "app/a-1");
        assert_eq!(shell_word("a b'$c"), r"'a b'\''$c'");
        assert_eq!(shell_word("a\n'"), r"$'a\012\047'");
    }
}
