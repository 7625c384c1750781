//! Tests of checks, commands and agents with the certificates that `openssl` creates and serves.

use std::{fs, net::TcpStream};

use serde_json::json;

use crate::support::{
    Agent, Finished, Folder, Process, fresh_address, lictor_path, piped, require, run, wait_for,
};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const NAME: &str = "-addext subjectAltName=DNS:localhost";

fn run_in(folder: &Folder, program: &str, line: &str) -> Finished {
    run(piped(program).args(line.split_whitespace()).current_dir(&**folder))
}

/// Creates certificates as `NAME.pem` and `NAME.key`. `trusted.pem` contains all of them except `unknown.pem`.
fn create_certificates() -> Folder {
    let (folder, mut trusted) = (Folder::new(), String::new());
    let openssl = |line: &str| run_in(&folder, "openssl", line).success();
    for (name, key, flags) in [
        ("self", P256, format!("-x509 {NAME}")),
        ("unknown", P256, format!("-x509 {NAME}")),
        ("rsa1024", "rsa:1024", format!("-x509 {NAME}")),
        ("p521", P521, format!("-x509 {NAME}")),
        ("critical", P256, format!("-x509 {NAME} -addext 1.2.3.4=critical,ASN1:NULL")),
        ("v1", P256, String::new()),
    ] {
        openssl(&format!(
            "req -nodes -subj /CN={name} -newkey {key} -keyout {name}.key -out {name}.pem {flags}"
        ));
        if name == "v1" {
            fs::rename(folder.join("v1.pem"), folder.join("v1.csr")).unwrap();
            openssl("x509 -req -in v1.csr -signkey v1.key -out v1.pem");
        }
        if name != "unknown" {
            trusted += &fs::read_to_string(folder.join(format!("{name}.pem"))).unwrap();
        }
    }
    folder.write("trusted.pem", &trusted);
    folder
}

#[test]
fn checks_accept_what_go_accepts_or_name_the_cause() {
    require!("openssl");
    let (folder, address) = (create_certificates(), fresh_address());
    let config = format!(
        "enable_agent_tls_for_checks = true\ntls {{ internal_rpc {{ ca_file = {:?} }} }}",
        folder.join("trusted.pem")
    );
    let agent = Agent::start_with(&["-dev"], &[("a.hcl", &config)]);
    let ok = "200 ok";
    // The certificate, flags of the server, and the output with and without `tls_skip_verify`.
    let table = [
        ("self", "", ok, ok),
        ("unknown", "", ok, "UnknownIssuer"),
        ("v1", "", ok, "has version 1 of X.509"),
        ("rsa1024", "", ok, "an RSA key with 1024 bits"),
        ("rsa1024", "-tls1_2", ok, "an RSA key with 1024 bits"),
        ("p521", "", ok, "the curve P-521"),
        ("p521", "-tls1_2", ok, "the curve P-521"),
        ("critical", "", ok, "unknown extension 1.2.3.4"),
        ("self", "-tls1_1", "no version of TLS", "no version of TLS"),
        ("self", "-tls1_2 -cipher ECDHE-ECDSA-AES128-SHA", "with CBC", "with CBC"),
    ];
    let mut servers = Vec::new();
    for (port, (name, flags, ..)) in (8001..).zip(table) {
        let line = format!(
            "s_server -www -accept {address}:{port} -cert {name}.pem -key {name}.key -cipher ALL:@SECLEVEL=0 {flags}"
        );
        let server = Process::start(piped("openssl").args(line.split_whitespace()).current_dir(&*folder));
        wait_for("openssl", || TcpStream::connect((address, port)).ok(), || server.log());
        servers.push(server);
        for skips in [true, false] {
            let check = json!({
                "Name": format!("{port}-{skips}"), "HTTP": format!("https://{address}:{port}/"), "Interval": "1s",
                "TLSServerName": "localhost", "TLSSkipVerify": skips, "OutputMaxSize": 1,
            });
            agent.put_ok("/v1/agent/check/register", &check.to_string());
        }
    }
    for (port, (name, flags, skipped, verified)) in (8001..).zip(table) {
        for (skips, expected) in [(true, skipped), (false, verified)] {
            let check = || agent.get("/v1/agent/checks")[format!("{port}-{skips}")].clone();
            let has_output = || Some(check()).filter(|check| check["Output"].to_string().contains(expected));
            let check =
                wait_for(&format!("{expected} for {name} {flags}"), has_output, || check().to_string());
            assert_eq!(check["Status"] == "passing", expected == ok, "{check}");
        }
    }
}

#[test]
fn agent_serves_a_self_signed_certificate_and_explains_unsupported_ones() {
    require!("openssl");
    let folder = create_certificates();
    let config = |name: &str| {
        let [certificate, key] = ["pem", "key"].map(|end| folder.join(format!("{name}.{end}")));
        format!(
            "ports {{ https = 8501 }}\ntls {{ https {{ verify_incoming = true\nca_file = {certificate:?}\n\
             cert_file = {certificate:?}\nkey_file = {key:?} }} }}"
        )
    };
    let agent = Agent::start_with(&["-dev"], &[("a.hcl", &config("self"))]);
    let members = |authority: &str, own: &str| {
        let flags = format!(
            "-ca-file={authority}.pem -client-cert={own}.pem -client-key={own}.key -tls-server-name=localhost"
        );
        run_in(&folder, lictor_path(), &format!("members -http-addr=https://{}:8501 {flags}", agent.address))
    };
    assert!(members("self", "self").success().contains("alive"));
    assert!(members("unknown", "self").text().contains("certificate signed by unknown authority"));
    assert!(!members("self", "unknown").is_success());
    for (name, cause) in [
        ("v1", "v1.pem: the certificate has version 1 of X.509"),
        ("rsa1024", "rsa1024.pem: the certificate has an RSA key with 1024 bits"),
        ("p521", "p521.pem: the certificate has a key with the curve P-521"),
        ("critical", "critical.pem: the certificate has the unknown extension 1.2.3.4"),
    ] {
        let mut agent = Agent::spawn(&["-dev"], &[("a.hcl", &config(name))]);
        agent.wait_for_log(cause);
        assert_eq!(agent.exit_code(), Some(1));
    }
}
