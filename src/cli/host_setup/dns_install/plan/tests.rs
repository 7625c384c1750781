//! Tests of the planned changes, on hosts in memory.

use std::collections::BTreeMap;

use super::*;

struct Host(BTreeMap<String, State>);

impl Host {
    fn with(files: &[(&str, &str)]) -> Host {
        let file = |text: &str| State::File(File::from_bytes(text.into(), 0o640, Some((0, 7))));
        Host(files.iter().map(|(path, text)| (path.to_string(), file(text))).collect())
    }

    fn change(&mut self, changes: &[Change]) {
        for change in changes {
            assert_eq!(self.state(&change.path).unwrap(), change.before);
            let mut after = change.after.clone();
            if let State::File(File { owner: owner @ None, .. }) = &mut after {
                *owner = Some((0, 0)); // the owner is the user who writes the file
            }
            self.0.insert(change.path.clone(), after);
        }
        self.0.retain(|_, state| *state != State::Missing);
    }
}

impl Files for Host {
    fn state(&self, path: &str) -> Result<State, String> {
        let exists = (path == "/etc").then_some(State::Folder);
        Ok(self.0.get(path).cloned().or(exists).unwrap_or(State::Missing))
    }

    fn read_bytes(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(match self.0.get(path) {
            Some(State::File(file)) => Some(file.bytes()),
            Some(State::Link(to)) => self.read_bytes(&to.display().to_string())?,
            _ => None,
        })
    }

    fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let names = self.0.keys().filter_map(|path| path.strip_prefix(folder)?.strip_prefix('/'));
        Ok(names.map(String::from).collect())
    }
}

fn forwarding() -> Forwarding {
    Forwarding {
        domain: "consul".into(),
        server: ([127, 0, 0, 1], 53).into(),
        reverse: vec!["10.in-addr.arpa".into()],
    }
}

/// Returns a host with all resolvers.
fn host() -> Host {
    Host::with(&[
        ("/etc/dnsmasq.conf", "# conf-dir=/etc/dnsmasq.d\n"),
        ("/etc/default/dnsmasq", "CONFIG_DIR=/etc/dnsmasq.d,.dpkg-dist"),
        ("/etc/unbound/unbound.conf", "include-toplevel: \"/etc/unbound/unbound.conf.d/*.conf\"\n"),
        ("/etc/bind/named.conf.options", "// options {\noptions {\n\tdirectory \"/var\";\n};\n"),
        ("/etc/bind/named.conf.local", "// no end of line"),
        ("/etc/resolv.conf", "nameserver 127.0.0.53\nsearch lan\nnameserver 10.0.0.1\nnameserver 10.0.0.2\n"),
    ])
}

#[test]
fn second_install_changes_nothing_and_undo_restores_all_files() {
    for resolver in RESOLVERS {
        let mut host = host();
        let before = host.0.clone();
        let changes = install(resolver, &forwarding(), &host).unwrap();
        assert!(!changes.is_empty());
        host.change(&changes);
        assert_eq!(install(resolver, &forwarding(), &host), Ok(vec![]), "{resolver:?}");
        let other = Forwarding { domain: "lan".into(), ..forwarding() };
        host.change(&install(resolver, &other, &host).unwrap());
        assert_eq!(install(resolver, &other, &host), Ok(vec![]), "{resolver:?}");
        let (changes, of) = undo(&host).unwrap();
        assert_eq!(of, [resolver]);
        host.change(&changes);
        assert_eq!(host.0, before, "{resolver:?}");
        assert_eq!(undo(&host), Ok((vec![], vec![])));
    }
}

#[test]
fn bind_can_be_configured_in_a_single_file() {
    let mut host = Host::with(&[("/etc/named.conf", "options {\n};\nzone \"x\" { };\n")]);
    let before = host.0.clone();
    host.change(&install(Resolver::Bind, &forwarding(), &host).unwrap());
    let text = host.read("/etc/named.conf").unwrap().unwrap();
    assert!(text.starts_with("options {\n\t// BEGIN lictor dns install, options\n"), "{text}");
    assert!(text.contains("zone \"x\" { };\n// BEGIN lictor dns install, zones\n"), "{text}");
    host.change(&undo(&host).unwrap().0);
    assert_eq!(host.0, before);
}

#[test]
fn previous_name_servers_follow_lictor() {
    let mut host = host();
    host.change(&install(Resolver::ResolvConf(Owner::Operator), &forwarding(), &host).unwrap());
    let text = host.read("/etc/resolv.conf").unwrap().unwrap();
    let (_, text) = text.split_once('\n').unwrap();
    assert_eq!(
        text,
        "nameserver 127.0.0.1\nnameserver 127.0.0.53\nsearch lan\nnameserver 10.0.0.1\nnameserver 10.0.0.2\n"
    );
    let mut rewritten = Host(host.0.clone());
    rewritten.change(&[Change {
        path: "/etc/resolv.conf".into(),
        before: host.state("/etc/resolv.conf").unwrap(),
        after: State::File(File::from_bytes("nameserver 9.9.9.9\n".into(), 0o644, None)),
    }]);
    rewritten.change(&undo(&rewritten).unwrap().0);
    assert_eq!(
        rewritten.read("/etc/resolv.conf").unwrap().unwrap(),
        "nameserver 9.9.9.9\n",
        "not ours any more"
    );
    assert_eq!(rewritten.0.keys().collect::<Vec<_>>(), self::host().0.keys().collect::<Vec<_>>());
}

#[test]
fn edits_of_the_operator_outlast_another_install_and_undo() {
    let resolver = Resolver::ResolvConf(Owner::Operator);
    for (original, from, to, expected) in [
        ("nameserver 10.0.0.1\n", "10.0.0.1", "10.0.0.2\nsearch lan", "nameserver 10.0.0.2\nsearch lan\n"),
        ("nameserver 10.0.0.1\n", &format!("# {MARKER}; {UNDO}\n"), "", "nameserver 10.0.0.1\n"),
        ("nameserver 10.0.0.1\n", "127.0.0.1", "10.0.0.2", "nameserver 10.0.0.2\nnameserver 10.0.0.1\n"),
        (
            "options rotate\r\nnameserver 10.0.0.1",
            "10.0.0.1",
            "10.0.0.2",
            "nameserver 10.0.0.2\noptions rotate\n",
        ),
        (
            "nameserver 127.0.0.53\nsearch lan\n",
            "search lan",
            "search corp",
            "search corp\nnameserver 127.0.0.53\n",
        ),
    ] {
        for repetitions in 0..3 {
            let mut host = Host::with(&[(PATH, original), (RESOLVED_SERVERS, "nameserver 10.0.0.9\n")]);
            host.change(&install(resolver, &forwarding(), &host).unwrap());
            let Some(State::File(file)) = host.0.get_mut(PATH) else { panic!("{original}") };
            file.text = file.text.replace(from, to);
            for _ in 0..repetitions {
                host.change(&install(resolver, &forwarding(), &host).unwrap());
                let text = host.read(PATH).unwrap().unwrap();
                assert!(text.contains(to) && name_servers(&text)[0] == forwarding().server, "{text}");
            }
            host.change(&undo(&host).unwrap().0);
            assert_eq!(host.read(PATH).unwrap().unwrap(), expected);
        }
    }
}

fn file_of(bytes: &[u8]) -> State {
    State::File(File::from_bytes(bytes.into(), 0o640, Some((0, 7))))
}

#[test]
fn bytes_that_are_not_utf8_are_written_back_unchanged() {
    let resolver = Resolver::ResolvConf(Owner::Operator);
    let original: &[u8] = b"# caf\xe9\nnameserver 10.0.0.1\n";
    let edited: &[u8] = b"# caf\xe9\nnameserver 10.0.0.2\n";
    // The second case is the file that 0.4.0 has written.
    for (changed, expected) in [
        (original, original),
        ("# caf\u{fffd}\nnameserver 10.0.0.1\n".as_bytes(), original),
        (edited, edited),
    ] {
        for repetitions in 0..2 {
            let mut host = Host([(PATH.into(), file_of(original))].into());
            host.change(&install(resolver, &forwarding(), &host).unwrap());
            let installed = host.read_bytes(PATH).unwrap().unwrap();
            let head = installed.strip_suffix(original).expect("the installed file has the original bytes");
            host.0.insert(PATH.into(), file_of(&[head, changed].concat()));
            for _ in 0..repetitions {
                host.change(&install(resolver, &forwarding(), &host).unwrap());
                assert_eq!(host.read_bytes(PATH).unwrap().unwrap(), [head, expected].concat());
            }
            host.change(&undo(&host).unwrap().0);
            assert_eq!(host.read_bytes(PATH).unwrap().unwrap(), expected);
        }
    }
}

#[test]
fn invalid_byte_in_the_settings_of_docker_is_an_error() {
    let settings =
        [format!("{{\"dns\": [\"{}\"],\n", lictor_dns::LINK_ADDRESS).as_bytes(), b"\"a\": \"\xe9\"}"]
            .concat();
    let host = Host([(containers::DOCKER_PATH.into(), file_of(&settings))].into());
    let error = containers::undo(&host).unwrap_err();
    assert!(error.starts_with("/etc/docker/daemon.json: found the byte 0xe9 in line 2"), "{error}");
}

#[test]
fn lines_that_would_bypass_lictor_or_cause_a_loop_are_removed() {
    let of_resolved = Some("# servers\nnameserver 10.0.0.9\nnameserver 127.0.0.1\nsearch x\n");
    for (original, expected) in [
        (
            "options rotate\noptions\ttimeout:1 rotate ndots:2\n# rotate",
            "options timeout:1 ndots:2\n# rotate\n",
        ),
        ("nameserver\t127.0.0.1 # own\r\nnameserver 10.0.0.1\r\n", "nameserver 10.0.0.1\n"),
        ("nameserver 127.0.0.53\nsearch lan\n", "nameserver 10.0.0.9\nsearch lan\n"),
    ] {
        assert_eq!(remaining_lines(original, "nameserver 127.0.0.1\n", of_resolved), expected);
    }
}

#[test]
fn unexpected_file_contents_are_reported() {
    for (resolver, path, text, fault) in [
        (Resolver::Unbound, "/etc/unbound/unbound.conf.d/lictor.conf", "server:\n", "not written by lictor"),
        (
            Resolver::Unbound,
            "/etc/unbound/unbound.conf",
            "#include\n",
            "found no line that includes /etc/unb",
        ),
        (Resolver::Dnsmasq, "/etc/default/dnsmasq", "\n", "found no line that includes /etc/dnsmasq.d"),
        (
            Resolver::SystemdResolved,
            "/etc/systemd/resolved.conf",
            "[Resolve]\nDNS=9.9.9.9\n",
            "found DNS=9.9.9.9",
        ),
        (
            Resolver::SystemdResolved,
            "/etc/systemd/resolved.conf.d/a.conf",
            "DNS=9.9.9.9\n",
            "found DNS=9.9.9.9",
        ),
        (Resolver::Bind, "/etc/bind/named.conf.options", "options { };", "expected a line `options {`"),
        (
            Resolver::Bind,
            "/etc/bind/named.conf.options",
            "options {\n validate-except { \"lan\"; };\n};\n",
            "found validate-except",
        ),
        (
            Resolver::Bind,
            "/etc/bind/named.conf.local",
            "// BEGIN lictor dns install, zones\n",
            "without \"// END lictor dns install, zones\"",
        ),
    ] {
        let mut host = host();
        host.0.extend(Host::with(&[(path, text)]).0);
        let found = install(resolver, &forwarding(), &host).unwrap_err();
        assert!(found.contains(fault) && found.contains(path), "{found}");
    }
    let high = Forwarding { server: ([127, 0, 0, 1], 8600).into(), ..forwarding() };
    assert!(
        install(Resolver::ResolvConf(Owner::Operator), &high, &host())
            .unwrap_err()
            .contains("expected port 53")
    );
}

/// Returns a host whose `resolv.conf` has this heading, or is a link to this path, and which has one further file.
fn host_with(heading_or_link: &str, further: &str) -> Host {
    let servers = "search lan\nnameserver 10.0.0.1\n";
    let mut host = Host::with(&[(PATH, &format!("{heading_or_link}\n{servers}")), (further, "# kept")]);
    if heading_or_link.starts_with('/') {
        host.0.extend(Host::with(&[(heading_or_link, servers)]).0);
        host.0.insert(PATH.into(), State::Link(heading_or_link.into()));
    }
    host.0.insert("/etc/dhcp/dhclient-enter-hooks.d".into(), State::Folder);
    host
}

#[test]
fn owner_is_configured_also_after_a_copy_has_replaced_its_file() {
    for (heading_or_link, further, owner) in [
        ("# by hand", "/etc/hosts", Owner::Operator),
        ("# Generated by NetworkManager", "/etc/hosts", Owner::Operator),
        ("domain lan", "/sbin/dhclient-script", Owner::Dhclient),
        ("# Generated by dhcpcd from eth0.dhcp", "/etc/dhcpcd.conf", Owner::Dhcpcd),
        ("# Generated by NetworkManager", "/run/NetworkManager", Owner::NetworkManager),
        ("# Generated by resolvconf", "/etc/resolvconf.conf", Owner::Openresolv),
        ("/run/resolvconf/resolv.conf", "/etc/resolvconf/resolv.conf.d/head", Owner::Resolvconf),
        ("/run/systemd/resolve/resolv.conf", "/sbin/dhclient-script", Owner::Resolved),
    ] {
        for has_copy in [false, true] {
            let mut host = host_with(heading_or_link, further);
            let before = host.0.clone();
            if has_copy {
                host.change(&install(Resolver::ResolvConf(Owner::Operator), &forwarding(), &host).unwrap());
            }
            assert_eq!(Owner::detect(&host), Ok(owner));
            let resolver = Resolver::ResolvConf(owner);
            host.change(&install(resolver, &forwarding(), &host).unwrap());
            assert_eq!(Owner::detect(&host), Ok(owner));
            assert_eq!(install(resolver, &forwarding(), &host), Ok(vec![]), "{owner:?}");
            if let State::Link(_) = before[PATH] {
                assert_eq!(host.0[PATH], before[PATH], "the link stays");
            }
            host.change(&undo(&host).unwrap().0);
            assert_eq!(host.0, before, "{owner:?}");
        }
    }
}

#[test]
fn unknown_link_is_refused_until_its_owner_puts_lictor_first() {
    let mut host = host_with("/run/other", "/sbin/dhclient-script");
    assert_eq!(Owner::detect(&host), Ok(Owner::Unknown));
    let resolver = Resolver::ResolvConf(Owner::Unknown);
    let error = install(resolver, &forwarding(), &host).unwrap_err();
    assert!(
        error.contains("a link to /run/other") && error.contains("`nameserver 127.0.0.1` first"),
        "{error}"
    );
    host.0.extend(Host::with(&[("/run/other", "nameserver 127.0.0.1\n")]).0);
    let changes = install(resolver, &forwarding(), &host).unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &*change.path)), [CONNECTION_PATH]);
}

#[test]
fn file_of_tailscale_is_refused_with_the_advice_to_use_systemd_resolved() {
    let text = "# resolv.conf(5) file generated by tailscale\n# For more info, see https://tailscale.com/s/resolvconf-overwrite\nnameserver 100.100.100.100\n";
    for owner in [Owner::Operator, Owner::Dhclient] {
        let error =
            install(Resolver::ResolvConf(owner), &forwarding(), &Host::with(&[(PATH, text)])).unwrap_err();
        assert!(error.contains("Tailscale") && error.contains("systemd-resolved"), "{error}");
    }
}
