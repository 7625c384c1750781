"""Access control with py-consul: bootstraps the ACLs of the agent at the given address, and uses policies, roles and tokens."""

import json
import sys

import consul

RULES = {"service": {"web": {"policy": "write"}}, "node_prefix": {"": {"policy": "read"}}}
address = sys.argv[1]


def is_denied(request):
    """Returns whether the agent rejects a request because of its token."""
    try:
        request()
    except consul.ACLPermissionDenied:
        return True
    return False


anonymous = consul.Consul(address)
assert is_denied(lambda: anonymous.acl.tokens.list())
root = consul.Consul(address, token=anonymous.acl.bootstrap()["SecretID"])
assert is_denied(lambda: anonymous.acl.bootstrap())

# A token gets its rights from a policy and a role.
policy = root.acl.policy.create("web", rules=RULES, description="registers web")
assert json.loads(root.acl.policy.read(policy["ID"])["Rules"]) == RULES
assert [known["Name"] for known in root.acl.policy.list()][-1] == "web"
role = root.acl.role.create("reader", service_identities=[{"ServiceName": "db"}])
assert root.acl.role.read_by_name("reader")["ID"] == role["ID"]
token = root.acl.token.create(policies_name=["web"], roles_id=[role["ID"]], description="for web")
client = consul.Consul(address, token=token["SecretID"])
assert client.acl.token.read_self()["Description"] == "for web"

# It may register web and db, and nothing else.
assert client.agent.service.register("web", port=80)
assert client.agent.service.register("db", port=5432)
assert is_denied(lambda: client.agent.service.register("pay", port=443))
assert is_denied(lambda: client.kv.put("a", "b"))
assert [node["ServicePort"] for node in client.catalog.service("web")[1]] == [80]
assert is_denied(lambda: anonymous.catalog.service("web"))

# Changes of policies and tokens have an effect at once.
root.acl.policy.update(policy["ID"], "web", rules={"key_prefix": {"": {"policy": "write"}}})
assert client.kv.put("a", "b")
assert is_denied(lambda: client.agent.service.register("web", port=81))
copy = root.acl.token.clone(token["AccessorID"], description="copy")
assert consul.Consul(address, token=copy["SecretID"]).kv.get("a")[1]["Value"] == b"b"
root.acl.token.update(token["AccessorID"], description="without rights")
assert is_denied(lambda: client.kv.get("a"))
assert root.acl.token.delete(token["AccessorID"])
assert is_denied(lambda: client.catalog.nodes())
assert root.acl.role.delete(role["ID"]) and root.acl.policy.delete(policy["ID"])
assert "Policies" not in root.acl.token.read(copy["AccessorID"])
print("done")
