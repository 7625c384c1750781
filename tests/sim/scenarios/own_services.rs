//! `lictor services add`, `remove` and `list`, with the token of a host from `lictor init`.

use std::{fs, time::Duration};

use serde_json::json;

use super::names_in_use::{ask, pair};
use crate::{
    site::{Program, Site, sleep},
    support::{
        Finished,
        system::{Instant, thread},
    },
};
use lictor_io::pace::MODERATE;

scenarios![
    added_service_answers_and_is_drained_before_its_removal,
    repeated_add_is_judged_by_its_new_check,
    other_definitions_are_neither_replaced_nor_removed,
    refused_reload_restores_the_file,
    unreachable_or_refused_service_names_its_cause,
    last_instance_of_a_name_in_use_needs_consent,
    instance_that_a_response_has_not_drawn_counts_as_answering,
];

const API: &str = "api.service.consul";
const FILE: &str = "service-api.hcl";

fn listen(site: &Site, port: u16) -> Program {
    Program::listen((site.address, port).into())
}

fn services(site: &Site, line: &str) -> Finished {
    site.run(&Vec::from_iter(["services"].into_iter().chain(line.split(' '))))
}

fn read_file(site: &Site) -> Option<String> {
    fs::read_to_string(site.folder.join(FILE)).ok()
}

#[track_caller]
fn assert_fails(site: &Site, line: &str, texts: &[&str]) {
    let finished = services(site, line);
    let has_texts = texts.iter().all(|text| finished.stderr.contains(text));
    assert!(finished.code == Some(1) && has_texts, "{line}: {}", finished.text());
}

fn added_service_answers_and_is_drained_before_its_removal() {
    let [oak, fir] = pair();
    let _program = listen(&fir, 8080);
    assert_fails(&fir, "register -name=api -port=8080", &["403", "lictor services add"]);
    let path = fir.folder.join(FILE).display().to_string();
    for _ in 0..2 {
        let expected = format!("Wrote {path}.\n{API} answers with {}:8080.\n", fir.address);
        assert_eq!(services(&fir, r#"add api 8080 -tag blue -tag a="${b}""#).success(), expected);
        assert_eq!(fir.resolve("blue.api.service.consul"), [fir.address.to_string()]);
        let listed = services(&fir, "list").success();
        let row = ["api", "api", "8080", "passing", &path];
        assert!(listed.lines().any(|line| line.split_whitespace().eq(row)), "{listed}");
        fir.folder.write("other.hcl", "");
    }
    sleep(15);

    // The maintenance mode of the drain does not outlast the instance.
    assert_eq!(services(&fir, "remove -yes api").success(), format!("Deleted {path}.\n"));
    assert!(oak.resolve(API).is_empty() && read_file(&fir).is_none());
    assert!(oak.run(&["events", "-service=api"]).success().contains("Maintenance Mode"));
    assert_fails(&fir, "remove api", &["this host has no service api"]);
    services(&fir, "add api 8080").success();
    fir.run(&["maint", "-enable", "-service=api"]).success();
    assert_fails(&fir, "add api 8080", &["it is in maintenance mode", "-disable ends that"]);
}

fn repeated_add_is_judged_by_its_new_check() {
    let [_oak, fir] = pair();
    let _programs = [8080, 8081].map(|port| listen(&fir, port));
    services(&fir, "add api 8080").success();
    let printed = services(&fir, "add API 8081").text();
    assert!(printed.contains(":8081.") && printed.contains("had the port 8080"), "{printed}");

    // This program accepts connections, but never responds.
    assert_fails(&fir, "add api 8081 -http /health", &["is critical", "The file stays"]);
    assert!(read_file(&fir).unwrap().contains(&format!("http://{}:8081/health", fir.address)));
}

fn other_definitions_are_neither_replaced_nor_removed() {
    let [oak, fir] = pair();
    let _program = listen(&fir, 8080);
    let registration = json!({"Name": "job", "ID": "job-1", "Port": 8080}).to_string();
    assert_eq!(fir.request(&oak.token("admin"), "PUT", "/v1/agent/service/register", &registration).0, 200);
    for (name, place) in [("web", "web.hcl"), ("job", "services deregister -id job-1")] {
        assert_fails(&fir, &format!("add {name} 8080"), &[place, "Nothing was written"]);
        assert_fails(&fir, &format!("remove {name}"), &[place]);
    }

    let remote = format!("add api 8080 -http-addr={}:8500 -token={}", oak.address, oak.token("admin"));
    assert_fails(&fir, &remote, &["runs on another host"]);

    // The agent has not loaded this definition yet.
    fir.folder.write("early.hcl", r#"service { name = "api" port = 1 }"#);
    assert_fails(&fir, "add api 8080", &["early.hcl", "was undone"]);
    assert!(read_file(&fir).is_none() && services(&fir, "list").success().contains("early.hcl"));

    // The file has the same name, but no mark.
    fs::rename(fir.folder.join("early.hcl"), fir.folder.join(FILE)).unwrap();
    fir.run(&["reload"]).success();
    assert_fails(&fir, "add api 8080", &["is not from this command"]);
    assert_fails(&fir, "remove -yes api", &[FILE]);
    assert!(read_file(&fir).unwrap().contains("port = 1"));
}

fn refused_reload_restores_the_file() {
    let [_oak, fir] = pair();
    let _programs = [8080, 8081].map(|port| listen(&fir, port));
    services(&fir, "add api 8080").success();
    let before = read_file(&fir);
    fir.folder.write("broken.hcl", "}");
    for line in ["add api 8081", "add new 8081", "remove -yes api"] {
        assert_fails(&fir, line, &["broken.hcl", "was undone"]);
        assert!(read_file(&fir) == before && !fir.folder.join("service-new.hcl").exists(), "{line}");
        fir.wait_for_name(API, &[&fir]);
    }
}

fn unreachable_or_refused_service_names_its_cause() {
    let mut oak = Site::joined("oak", &[]);
    let fir = Site::joined("fir", &[&oak.invite(&["-services=web,api"])]);
    let local = Program::start();
    assert_fails(&fir, &format!("add api {}", local.address.port()), &["listens only on 127.0.0.1"]);
    assert_eq!(read_file(&fir), None);
    assert_fails(&fir, "add api 8080", &["connection refused", "No program was listening"]);
    assert!(read_file(&fir).unwrap().contains("127.0.0.1:8080"));

    let _program = listen(&fir, 8080);
    assert_fails(&fir, "add db 8080", &["the servers refuse its registration", "-add-services"]);
    assert!(services(&fir, "list").success().contains("refused by the servers"));
    // The agent repeats the registration meanwhile.
    for _ in 0..6000 {
        assert_eq!(fir.resolve("db.service.consul"), [""; 0]);
        thread::park_timeout(Duration::from_millis(5));
    }
    oak.stop();
    for _ in 0..40 {
        sleep(1);
        assert_eq!(fir.resolve("db.service.consul"), [""; 0], "without servers");
    }
    oak.restart();
    fir.wait_for_name("web.service.consul", &[&oak, &fir]);
    services(&fir, "remove db").success();
    for line in [
        "add ../api 80",
        "add api.service.consul 80",
        "add consul 80",
        "add api 0",
        "add api 80 -http health",
    ] {
        let finished = services(&fir, line);
        assert!(
            !finished.is_success() && finished.stderr.contains("expected"),
            "{line}: {}",
            finished.text()
        );
    }
}

fn last_instance_of_a_name_in_use_needs_consent() {
    let [oak, fir] = pair();
    let _programs = [&oak, &fir].map(|site| listen(site, 8080));
    services(&oak, "add api 8080").success();
    services(&oak, "remove api").success();

    services(&oak, "add api 8080").success();
    services(&fir, "add api 8080 -tag blue").success();
    ask(&oak, &[API, "blue.api.service.consul"], 15);
    assert_fails(&fir, "remove api", &["last instance of blue.api.service.consul", "\noak ", "-yes"]);
    services(&oak, "remove api").success();
    assert_fails(&fir, "remove api", &["last instance of api.service.consul"]);
    assert_eq!(oak.resolve(API), [fir.address.to_string()]);
    services(&fir, "remove api -yes").success();
}

fn instance_that_a_response_has_not_drawn_counts_as_answering() {
    let [oak, fir] = pair();
    let _program = listen(&fir, 8080);
    for count in [150, 300] {
        let instances =
            (0..count).map(|number| json!({"name": "api", "id": format!("api-{number}"), "port": number}));
        oak.folder.write("many.json", &json!({"services": Vec::from_iter(instances)}).to_string());
        oak.run(&["reload"]).success();
        sleep(10);
        services(&fir, "add api 8080").success();

        // A second attempt, which follows a pause, could draw the instance by chance.
        for _ in 0..10 {
            let start = Instant::now();
            services(&fir, "add api 8080").success();
            assert!(start.elapsed() < MODERATE, "it took {:?} with {count} instances", start.elapsed());
        }
    }
}
