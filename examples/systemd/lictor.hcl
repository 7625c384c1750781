# /etc/lictor.d/lictor.hcl: a server that also listens on port 53 of this host.
# It has no encryption and no access control. `lictor init` replaces this file by a secured configuration.
# A client agent needs `retry_join` instead of the first two lines.
server           = true
bootstrap_expect = 1
# retry_join = ["10.0.0.1"]

# All agents of a datacenter need the same name for it.
datacenter = "dc1"

data_dir = "/var/lib/lictor"
# Address at which other agents reach this one. Change it before you add client agents.
bind_addr = "127.0.0.1"
# With any other address, the agent starts only if it is secured, or if you trust every host in its network:
# insecure = true

# DNS servers for all other names, such as ["10.0.0.53"].
recursors = []

# `lictor dns install -apply` points /etc/resolv.conf at this listener. Without `recursors`, the agent then forwards
# other names to the former name servers.
lictor {
  dns {
    listen = ["127.0.0.1:53"]
  }
}
