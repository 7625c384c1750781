//! Tests of the local registry: definitions in, records out.

use super::{
    change::{Change, Owner},
    *,
};
use lictor_catalog::syntax::DurationText;
use lictor_check::{CheckSpec, ServiceSpec};

#[expect(clippy::disallowed_methods, reason = "any moment will do")]
fn start() -> Instant {
    Instant::now()
}

fn secs(secs: i64) -> Option<DurationText> {
    Some(DurationText { nanos: secs * 1_000_000_000, text: format!("{secs}s") })
}

fn ttl(id: &str) -> CheckSpec {
    CheckSpec { id: Some(id.into()), ttl: secs(30), ..CheckSpec::default() }
}

fn service(name: &str, checks: Vec<CheckSpec>) -> ServiceDefinition {
    ServiceSpec { name: Some(name.into()), checks, ..ServiceSpec::default() }.build().unwrap()
}

fn service_at(name: &str, address: &str) -> ServiceDefinition {
    let address = Some(address.into());
    ServiceSpec { name: Some(name.into()), port: Some(80), address, ..ServiceSpec::default() }
        .build()
        .unwrap()
}

fn ids(local: &Local) -> String {
    let services = local.services().map(|(id, _)| &**id);
    services.chain(local.checks().map(|(id, _)| &**id)).collect::<Vec<_>>().join(" ")
}

fn restarted(local: &mut Local) -> Vec<String> {
    local.take_rerun().iter().map(|id| id.to_string()).collect()
}

#[test]
fn errors_for_unknown_ids_have_consuls_text() {
    let mut local = Local::default();
    local.register_service(service("web", vec![]), Source::Api, false);
    let script = CheckSpec { args: Some(vec!["true".into()]), ttl: None, interval: secs(1), ..ttl("s") };
    local.register_check(script.build().unwrap(), Source::Api).unwrap();
    let of_x = CheckSpec { service_id: Some("x".into()), ..ttl("c") };
    let errors = [
        local.deregister_service("x").unwrap_err(),
        local.deregister_check("x").unwrap_err(),
        local.update_check("x", Status::Passing, "", start(), Duration::ZERO).unwrap_err(),
        local.register_check(of_x.build().unwrap(), Source::Api).unwrap_err(),
        local.ttl_check("s").unwrap_err(),
    ];
    assert_eq!(
        errors.map(|unknown| unknown.to_string()),
        [
            r#"Unknown service ID "x". Ensure that the service ID is passed, not the service name."#,
            r#"Unknown check ID "x". Ensure that the check ID is passed, not the check name."#,
            r#"Unknown check ID "x". Ensure that the check ID is passed, not the check name."#,
            r#"ServiceID "x" does not exist"#,
            r#"CheckID "s" does not have associated TTL"#,
        ]
    );
}

#[test]
fn check_keeps_its_status_when_it_is_registered_again() {
    let mut local = Local::default();
    local.register_service(service("web", vec![ttl("c")]), Source::Api, false);
    local.update_check("c", Status::Warning, "slow", start(), Duration::ZERO).unwrap();
    let other = CheckSpec { status: Some("passing".into()), notes: Some("new".into()), ..ttl("c") };
    local.register_service(service("web", vec![other]), Source::Api, false);
    let check = local.check("c").unwrap();
    assert_eq!((&check.status, &*check.output, &*check.notes), (&Status::Warning, "slow", "new"));
}

/// Only changed checks are restarted, but a registration over the API always restarts a check.
#[test]
fn changed_checks_are_restarted() {
    let mut local = Local::default();
    local.reload(vec![service("web", vec![ttl("a"), ttl("b")])], vec![ttl("n").build().unwrap()]);
    assert_eq!(restarted(&mut local), ["a", "b", "n"]);
    let longer = CheckSpec { ttl: secs(60), ..ttl("b") };
    local.reload(vec![service("web", vec![ttl("a"), longer])], vec![]);
    assert_eq!(restarted(&mut local), ["b", "n"]);
    assert!(local.definition("b").is_some() && local.definition("n").is_none());
    local.register_service(service("web", vec![ttl("a")]), Source::Api, true);
    assert_eq!(restarted(&mut local), ["a", "b"]);
    local.deregister_service("web").unwrap();
    assert_eq!(restarted(&mut local), ["a"]);
}

/// A reload replaces the definitions of files and keeps registrations over the API. Files win if both define
/// a service.
#[test]
fn reload_replaces_the_definitions_of_files() {
    let mut local = Local::default();
    let file =
        |names: &[&str]| names.iter().map(|name| service(name, vec![ttl(&format!("c-{name}"))])).collect();
    local.reload(file(&["a", "b"]), vec![ttl("node").build().unwrap()]);
    local.register_service(service("api", vec![ttl("c-api")]), Source::Api, false);
    let beside = CheckSpec { service_id: Some("a".into()), ..ttl("beside") };
    local.register_check(beside.build().unwrap(), Source::Api).unwrap();
    local.register_service(service_at("b", "10.0.0.9"), Source::Api, false);
    assert_eq!(ids(&local), "a api b beside c-a c-api c-b node");
    local.update_check("c-a", Status::Passing, "up", start(), Duration::ZERO).unwrap();

    local.reload(file(&["a", "b"]), vec![]);
    assert_eq!(ids(&local), "a api b beside c-a c-api c-b");
    assert_eq!(&*local.service("b").unwrap().address, "", "the definition of the file applies again");
    assert_eq!(local.check("c-a").unwrap().status, Status::Passing);

    local.reload(file(&["b"]), vec![]);
    assert_eq!(ids(&local), "api b c-api c-b", "checks of a removed service are removed, too");
}

#[test]
fn ip_address_is_added_to_the_tagged_addresses() {
    let table = [
        ("10.0.0.1", "lan_ipv4=10.0.0.1:80 wan_ipv4=10.0.0.1:80"),
        ("2001:db8::1", "lan_ipv6=2001:db8::1:80 wan_ipv6=2001:db8::1:80"),
        ("db.example", ""),
        ("", ""),
    ];
    for (address, expected) in table {
        let mut local = Local::default();
        local.register_service(service_at("web", address), Source::File, false);
        let tagged = local.service("web").unwrap().tagged_addresses.clone().unwrap_or_default();
        let shown = tagged
            .iter()
            .map(|(key, service_at)| format!("{key}={}:{}", service_at.address, service_at.port));
        assert_eq!(shown.collect::<Vec<_>>().join(" "), expected);
    }
    let mut given = service_at("web", "10.0.0.1");
    let outside = ServiceAddress { address: "198.51.100.7".into(), port: 443 };
    given.service.tagged_addresses = Some([("wan_ipv4", outside.clone())].into_iter().collect());
    let mut local = Local::default();
    local.register_service(given, Source::File, false);
    let tagged = local.service("web").unwrap().tagged_addresses.clone().unwrap_or_default();
    assert_eq!(
        (tagged.len(), tagged.get("wan_ipv4")),
        (2, Some(&outside)),
        "configured addresses are not replaced"
    );
}

/// The time counts from the first critical result, and ends when the check is not critical.
#[test]
fn service_that_is_critical_for_too_long_is_overdue() {
    let mut local = Local::default();
    let check = CheckSpec { deregister_critical_service_after: secs(90), ..ttl("c") };
    local.register_service(service("web", vec![check]), Source::Api, false);
    local
        .register_check(
            CheckSpec { deregister_critical_service_after: secs(90), ..ttl("node") }.build().unwrap(),
            Source::Api,
        )
        .unwrap();
    let (start, second) = (start(), Duration::from_secs(1));
    let report = |local: &mut Local, status: Status, service_at: u32| {
        local.update_check("c", status.clone(), "", start + second * service_at, Duration::ZERO).unwrap();
        local.update_check("node", status, "", start + second * service_at, Duration::ZERO).unwrap();
    };
    assert!(local.overdue(start + second * 1000).is_empty(), "no result was reported yet");
    report(&mut local, Status::Critical, 1000);
    report(&mut local, Status::Critical, 1080);
    assert!(local.overdue(start + second * 1089).is_empty());
    report(&mut local, Status::Warning, 1089);
    report(&mut local, Status::Critical, 1100);
    assert!(local.overdue(start + second * 1189).is_empty());
    let overdue = local.overdue(start + second * 1190);
    assert_eq!(overdue, ["web".into()].into(), "a check of the node removes no service");
}

/// Another client takes the service ID between the check of the rights and the change.
#[test]
fn change_is_rejected_if_it_affects_other_owners_than_those_that_were_checked() {
    let mut local = Local::default();
    local.register_service(service("web", vec![ttl("c")]), Source::Api, false);
    let web = || Owner::Service("web".into());
    let deregister = Change::DeregisterService("web".into());
    assert_eq!(local.owners(&deregister), [web()]);
    assert_eq!(local.owners(&Change::RegisterCheck(ttl("c").build().unwrap())), [Owner::Node, web()]);
    assert_eq!(local.owners(&Change::DeregisterCheck("x".into())), []);
    let permitted = Change::Permitted { change: Box::new(deregister), owners: vec![web()] };
    let mut pay = service("pay", vec![]);
    pay.service.id = "web".into();
    local.register_service(pay, Source::Api, false);
    assert_eq!(local.apply(permitted), Err(Unknown::OtherOwners));
    assert_eq!(ids(&local), "web c");
}

#[test]
fn first_output_of_each_definition_is_written_without_a_delay() {
    let mut local = Local::default();
    // The TTL in the definition, the next output, and whether that has to wait.
    for (ttl_secs, output, waits) in
        [(1, "a", false), (1, "b", true), (2, "c", false), (2, "d", true), (3, "d", false), (3, "e", true)]
    {
        local
            .register_check(CheckSpec { ttl: secs(ttl_secs), ..ttl("c") }.build().unwrap(), Source::Api)
            .unwrap();
        local.update_check("c", Status::Critical, output, start(), Duration::from_secs(300)).unwrap();
        assert_eq!(local.next_due().is_some(), waits, "{ttl_secs} s, {output}");
    }
}
