//! Tests that real agents refuse the requests of other sites' web pages, unless they have a valid token.

use std::net::SocketAddr;

use crate::support::{Agent, DEADLINE, exchange_bytes, site::Site};

const PAGE: &str = "Host: 127.0.0.1:8500\r\nOrigin: https://evil.example\r\n";
const REBOUND: &str = "Host: evil.example:8500\r\n";

fn send(address: SocketAddr, method: &str, path: &str, headers: &str) -> (u16, String) {
    let (status, body) = exchange_bytes(address, method, path, headers, b"", DEADLINE).unwrap();
    (status, String::from_utf8(body).unwrap())
}

#[test]
fn agent_without_access_control_refuses_other_sites() {
    let settings = r#"alt_domain = "corp.example"
        node_name = "oak.team.example"
        http_config { response_headers { Access-Control-Allow-Origin = "https://ui.example" } }"#;
    let agent = Agent::start_with(&["-dev"], &[("own.hcl", settings)]);
    for headers in [PAGE, REBOUND] {
        for (method, path) in [("PUT", "/v1/kv/a"), ("PUT", "/v1/kv/a?token=x"), ("GET", "/v1/agent/self")] {
            let (status, text) = send(agent.http(), method, path, headers);
            assert_eq!(status, 403, "{method} {path} {headers}");
            assert!(text.contains("evil.example") && text.contains("Access-Control-Allow-Origin"), "{text}");
        }
    }
    assert_eq!(agent.request("GET", "/v1/kv/a", "").0, 404);

    let node = agent.get("/v1/agent/self")["Config"]["NodeName"].as_str().unwrap().to_string();
    for name in ["ui.example", "consul.service.consul", "consul.service.corp.example", &node] {
        let headers = format!("Host: {name}\r\nOrigin: https://{name}\r\n");
        assert_eq!(send(agent.http(), "PUT", "/v1/kv/a", &headers).0, 200, "{name}");
    }
}

#[test]
fn other_sites_need_a_token_that_access_control_has_verified() {
    let oak = Site::start("oak", &[]);
    let ash = Site::start("ash", &[&oak.invite(&[])]);
    let admin = oak.admin_flag().replace("-token", "token");
    for site in [&oak, &ash] {
        for headers in [PAGE, REBOUND] {
            for (query, expected) in [("", 403), ("token=x", 403), ("token=anonymous", 403), (&admin, 200)] {
                let path = format!("/v1/status/leader?{query}");
                let (status, text) = send((site.address, 8500).into(), "GET", &path, headers);
                assert_eq!(status, expected, "{path} {headers} at {}: {text}", site.name);
            }
        }
    }
}
