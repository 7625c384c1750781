//! While the agent of a host from `lictor init` is down, another local user listens at its port.

use std::{fs, process::Command};

use crate::support::{Folder, Process, fresh_address, lictor_path, piped, require, run};

/// Runs Python as a user that owns nothing.
const AS_OTHER_USER: &str = "setpriv --reuid=4242 --regid=4242 --clear-groups /usr/bin/python3";
/// Prints the start of each request to standard error, and closes the connection.
const LISTENER: &str = "
import socket, sys
listener = socket.create_server((sys.argv[1], 8500))
print('listening', file=sys.stderr)
while True:
    with listener.accept()[0] as connection:
        print('received', connection.recv(4096), file=sys.stderr)
";

#[test]
fn commands_give_no_token_to_another_user() {
    require!(&format!("{AS_OTHER_USER} -c pass"));
    let (address, folder) = (fresh_address(), Folder::new());
    let command = |words: &str| -> Command {
        let mut command = piped(lictor_path());
        command.args(words.split(' ')).env("LICTOR_DIR", &folder);
        command.env_remove("CONSUL_HTTP_ADDR").env_remove("CONSUL_HTTP_TOKEN");
        command
    };
    let init = format!("init -node=oak -bind={address} -client={address} -dir={}", folder.display());
    run(&mut command(&init)).success();
    let words = Vec::from_iter(AS_OTHER_USER.split(' '));
    let other =
        Process::start(piped(words[0]).args(&words[1..]).args(["-c", LISTENER, &address.to_string()]));
    other.wait_for_log("listening");

    let admin = folder.join("keys/admin.token");
    for words in ["invite", "remove ash", "members", &format!("kv get -token-file={} a", admin.display())] {
        let refused = run(&mut command(words));
        assert!(refused.text().contains("a process of the user 4242 has this port"), "{words}: {refused:?}");
    }
    run(&mut command(&init));

    // The listener handles one connection at a time, so it has printed all others before this one without a token.
    run(command(&format!("kv get -http-addr={address}:8500 last")).env("LICTOR_DIR", folder.join("none")));
    other.wait_for_log("GET /v1/kv/last");
    for name in ["keys/admin.token", "keys/host.token"] {
        let token = fs::read_to_string(folder.join(name)).unwrap();
        assert!(!other.log().contains(token.trim()), "it has received {name}: {}", other.log());
    }
}
