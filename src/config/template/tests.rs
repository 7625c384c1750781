//! Tests of address templates on a host with the interfaces of `examples`.

use super::{evaluate, examples};

#[test]
fn functions_select_addresses() {
    for (pipeline, expected) in [
        ("GetAgentIP", "10.9.9.9"),
        ("GetPrivateIP", "10.1.2.3"),
        ("GetPublicIP", "8.8.4.4"),
        ("GetPublicIPs", "8.8.4.4"),
        ("GetPrivateIPs", "10.9.9.9 192.168.0.9 172.17.0.1 10.1.2.3 fd00::3"),
        (r#"GetInterfaceIP "eth0""#, "10.1.2.3"),
        (r#"GetInterfaceIP `^eth\d$`"#, "192.168.0.9"),
        (r#"GetInterfaceIP "lo""#, ""),
        (r#"GetInterfaceIP "wlan0""#, ""),
        (r#"GetInterfaceIPs "eth0""#, "10.1.2.3 fd00::3 fe80::3"),
        (r#"GetPrivateInterfaces | join "address" " ""#, "10.1.2.3 fd00::3 192.168.0.9 172.17.0.1"),
        (r#"GetPublicInterfaces | attr "name""#, "eth1"),
        (r#"GetDefaultInterfaces | include "type" "IPv6" | attr "string""#, "fd00::3/64"),
        (r#"GetPrivateInterfaces | include "network" "172.16.0.0/12" | attr "address""#, "172.17.0.1"),
        (r#"or (GetInterfaceIP "wlan0") GetPrivateIP | printf "%s:%%53""#, "10.1.2.3:%53"),
        (r#"index GetAllInterfaces 1 | Attr "address""#, "::1"),
    ] {
        assert_eq!(
            evaluate(&format!("{{{{ {pipeline} }}}}"), &examples(), Some([10, 9, 9, 9].into())).as_deref(),
            Ok(expected),
            "{pipeline}"
        );
    }
}

#[test]
fn lists_are_filtered_sorted_and_changed() {
    for (commands, expected) in [
        (r#"include "flags" "loopback|up""#, "127.0.0.1 ::1"),
        (r#"include "flags" "down|link-local unicast""#, "fe80::3 10.9.9.9"),
        (r#"include "flags" "forwardable" | exclude "rfc" "1918""#, "fd00::3 8.8.4.4"),
        (r#"exclude "rfcs" "6890""#, "8.8.4.4"),
        (r#"exclude "network" "10.0.0.0/8|128.0.0.0/1" | exclude "type" "ipv6""#, "127.0.0.1 8.8.4.4"),
        (r#"include "address" "^10\\.1\\.""#, "10.1.2.3"),
        (r#"include "size" "16" | sort "address""#, "172.17.0.1 192.168.0.9"),
        (r#"sort "default,-type,-address" | limit 3"#, "fe80::3 fd00::3 10.1.2.3"),
        (r#"sort "-private" | limit 1"#, "8.8.4.4"),
        (r#"include "name" "^eth" | sort "-name,size" | unique "name""#, "192.168.0.9 10.1.2.3"),
        (r#"offset -2"#, "172.17.0.1 10.9.9.9"),
        (
            r#"offset "2" | limit 2 | math "address" "-4""#,
            "10.1.1.255 fcff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
        ),
        (r#"offset 2 | limit 2 | math "network" "+1""#, "10.1.2.1 fd00::1"),
        (r#"limit 1 | math "network" "-2""#, "127.255.255.254"),
        (r#"offset 2 | limit 1 | math "mask" "16""#, "10.1.0.0"),
    ] {
        let template = format!(r#"{{{{ GetAllInterfaces | {commands} | join "address" " " }}}}"#);
        assert_eq!(
            evaluate(&template, &examples(), Some([10, 9, 9, 9].into())).as_deref(),
            Ok(expected),
            "{commands}"
        );
    }
}

#[test]
fn attributes_describe_the_address_and_its_network() {
    let expected = "type=IPv4,network=10.1.2.0,netmask=255.255.255.0,mask_bits=24,broadcast=10.1.2.255,size=256,\
        first_usable=10.1.2.1,last_usable=10.1.2.254,hex=0a010203,octets=10 1 2 3,uint32=167838211,flags=up|broadcast";
    for (name, expected) in expected.split(',').filter_map(|pair| pair.split_once('=')) {
        let template = format!("{{{{ GetDefaultInterfaces | attr {name:?} }}}}");
        assert_eq!(
            evaluate(&template, &examples(), Some([10, 9, 9, 9].into())).as_deref(),
            Ok(expected),
            "{name}"
        );
    }
}

#[test]
fn blocks_and_variables_work_as_in_go() {
    for (template, expected) in [
        ("127.0.0.1 {{GetPrivateIP}}:53", "127.0.0.1 10.1.2.3:53"),
        (r#"{{ range . | limit 2 }}{{ . | attr "address" }} {{ end }}"#, "127.0.0.1 ::1 "),
        (
            r#"{{ range $i, $e := limit 2 $ -}} {{ if $i }},{{ end }} {{- attr "type" $e }}{{ end }}"#,
            "IPv4,IPv6",
        ),
        (r#"{{ with $a := GetInterfaceIP "x" }}{{ $a }}{{ else }}none{{ end }}"#, "none"),
        (r#"{{/* a */}}{{ $a := len . }}{{ if eq $a 1 }}a{{ else if not (ne $a 9) }}b{{ end }}"#, "b"),
    ] {
        assert_eq!(
            evaluate(template, &examples(), Some([10, 9, 9, 9].into())).as_deref(),
            Ok(expected),
            "{template}"
        );
    }
}

#[test]
fn errors_say_what_is_expected() {
    let nested = format!("{}{}", "{{ range $ }}".repeat(8), "{{ end }}".repeat(8));
    let doubled = format!("{{{{ $a := \"x\" }}}}{}", "{{ $a := print $a $a }}".repeat(40));
    for (template, expected) in [
        ("{{ GetPrivateIp }}", "GetPrivateIp: unknown function; did you mean GetPrivateIP?"),
        ("{{ GetInterfaceIP }}", "expected a call such as GetInterfaceIP \"eth0\""),
        ("{{ GetPrivateIP", "found the end; expected }}"),
        ("{{ GetAllInterfaces }}", "expected a text"),
        ("{{ range . }}", "expected {{ end }}"),
        ("{{ end }}", "found else or end without"),
        ("{{ GetInterfaceIP \"(\" }}", "found \"(\"; error parsing regexp"),
        ("{{ . | include \"network\" \"ten\" }}", "found \"ten\"; expected a network"),
        (&format!("{{{{ {} }}}}", "(".repeat(100)), "nested deeper than 16 levels"),
        (&"{{ 1 }}".repeat(1000), "expected at most 4096"),
        (&nested, "more than 10000 steps"),
        (&doubled, "more than 65536 bytes"),
    ] {
        let error = evaluate(template, &examples(), Some([10, 9, 9, 9].into())).unwrap_err();
        assert!(error.contains(expected), "{template}: {error}");
    }
}
