"""Creates the gossip key, the certificates and the tokens for `--secure`."""

import base64
import secrets
import uuid
from functools import partial
from pathlib import Path

from .api import Api
from .system import run, wait_for

DISCOVER = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'
POLICIES = {
    "dns": DISCOVER + 'query_prefix "" { policy = "read" }\n',
    "application": DISCOVER + 'key_prefix "" { policy = "write" }\n',
    "agent": 'node_prefix "" { policy = "write" }\nservice_prefix "" { policy = "write" }\n',
}


class Security:
    """The secrets of one datacenter. Its settings have the old names, which every version of Consul accepts."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.gossip_key = base64.b64encode(secrets.token_bytes(32)).decode()
        self.management, self.dns, self.application = (str(uuid.uuid4()) for _ in range(3))
        self.create_certificate("ca", ["-addext", "basicConstraints=critical,CA:TRUE"])
        for role in ("server", "client"):
            options = ["-CA", str(folder / "ca.pem"), "-CAkey", str(folder / "ca-key.pem")]
            options += ["-addext", f"subjectAltName=DNS:{role}.dc1.consul"]
            options += ["-addext", "extendedKeyUsage=serverAuth,clientAuth"]
            self.create_certificate(role, options)

    def create_certificate(self, name: str, options: list[str]) -> None:
        command = ["openssl", "req", "-config", "/dev/null", "-x509", "-days", "90", "-subj", f"/CN={name}", "-nodes"]
        command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        run([*command, "-keyout", self.folder / f"{name}-key.pem", "-out", self.folder / f"{name}.pem", *options])

    def create_tokens(self, api: Api) -> None:
        # Consul rejects these requests for some time after its first election.
        for name, rules in POLICIES.items():
            wait_for("access control", partial(api.put, "/v1/acl/policy", {"Name": name, "Rules": rules}))
        api.put("/v1/acl/token", {"SecretID": self.dns, "Policies": [{"Name": "dns"}]})
        api.put("/v1/acl/token", {"SecretID": self.application, "Policies": [{"Name": "application"}]})

    def server_settings(self) -> dict[str, object]:
        return self.settings("server", {"master": self.management, "agent": self.management})

    def client_settings(self, api: Api) -> tuple[dict[str, object], str]:
        """Creates a token for one client agent, and returns the settings of the agent and this token."""
        token = api.put("/v1/acl/token", {"Policies": [{"Name": "agent"}]})["SecretID"]
        return self.settings("client", {"agent": token}), token

    def settings(self, role: str, tokens: dict[str, str]) -> dict[str, object]:
        return {
            "encrypt": self.gossip_key,
            "ca_file": str(self.folder / "ca.pem"),
            "cert_file": str(self.folder / f"{role}.pem"),
            "key_file": str(self.folder / f"{role}-key.pem"),
            "verify_incoming_rpc": True,
            "verify_outgoing": True,
            "verify_server_hostname": True,
            "primary_datacenter": "dc1",
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"default": self.dns, **tokens}},
        }
