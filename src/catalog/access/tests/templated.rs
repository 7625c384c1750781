//! Tests of templated policies at agents that receive them as rows, and in other datacenters.

use super::*;

fn templated(template: PolicyTemplate, name: &str, datacenters: &[&str]) -> TemplatedPolicy {
    TemplatedPolicy {
        template,
        name: name.into(),
        datacenters: datacenters.iter().map(|it| (*it).into()).collect(),
    }
}

/// Returns a catalog whose token 1 has templated policies of its own, and further ones from its role.
fn with_templates() -> Acls {
    let mut acls = Acls::new();
    let web = templated(PolicyTemplate::Service, "web", &[]);
    let role = RoleWrite {
        id: id(1),
        name: "r".into(),
        templated: vec![templated(PolicyTemplate::Dns, "", &["dc2"]), web.clone()],
        ..RoleWrite::default()
    };
    acls.write(AclWrite::CreateRole(role.into())).unwrap();
    let templated = vec![web, templated(PolicyTemplate::Node, "oak", &["dc1"])];
    acls.write(create(TokenWrite { roles: by_name("r"), templated, ..token(1) })).unwrap();
    acls
}

#[test]
fn rows_of_a_token_have_the_same_effect_without_the_new_fields() {
    let acls = with_templates();
    let rows = acls.0.rows_of_token(&acls.token(1));
    assert!(rows.iter().all(|row| Row::Acl(row.clone()).command_version() == 4), "{rows:?}");
    let rights = [
        Right::new(Resource::Service, Operation::Write, "web"),
        Right::new(Resource::Service, Operation::Write, "db"),
        Right::new(Resource::Node, Operation::Write, "oak"),
        Right::new(Resource::Query, Operation::Read, "q"),
    ];
    for (datacenter, default_policy, expected) in [
        ("dc1", DefaultPolicy::Deny, [true, false, true, false]),
        ("dc2", DefaultPolicy::Deny, [true, false, false, true]),
        ("dc1", DefaultPolicy::Allow, [true, false, true, true]),
    ] {
        let mut authorizers = Authorizers::new(datacenter.into(), default_policy);
        let at_server = authorizers.get(&acls.0, acls.0.token(id(1)).unwrap()).unwrap();
        let at_client = Authorization::from_rows(&rows, &datacenter.into(), default_policy).unwrap();
        assert_eq!(rights.each_ref().map(|right| at_server.may(right).allowed), expected, "{datacenter}");
        assert_eq!(rights.each_ref().map(|right| at_client.may(right)), expected, "{datacenter}");
    }
}

#[test]
fn other_datacenters_copy_templated_policies_with_version_7() {
    let (primary, mut copy) = (with_templates(), Acls::new());
    let AclDifference { deleted, rows } = primary.0.export_acls(0, true).unwrap().difference(&copy.0);
    let write = AclWrite::Copy { deleted, rows };
    assert_eq!(write.version(), 7);
    assert_eq!(copy.write(write), Ok(Answer::Done));
    assert_eq!(copy.token(1).links, primary.token(1).links);
    assert_eq!(copy.0.role(id(1)).unwrap().links, primary.0.role(id(1)).unwrap().links);
}

#[test]
fn catalog_needs_version_7_only_while_it_has_templated_policies() {
    let mut acls = with_templates();
    acls.write(AclWrite::DeleteRole(id(1))).unwrap();
    assert_eq!(acls.0.version(), 7);
    acls.write(update(token(1))).unwrap();
    assert_eq!(acls.0.version(), 4);
}
