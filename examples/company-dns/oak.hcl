# The server. It is the primary of the zone dc1.sd.corp.example for the secondary DNS server.
node_name = "oak"
server = true
bootstrap_expect = 1
domain = "sd.corp.example"

service {
  name    = "web"
  address = "10.0.0.1"
  port    = 80
}

lictor {
  dns {
    authority {
      zone         = "datacenter"
      name_servers = ["ns1.corp.example"]
      mailbox      = "dns.corp.example"
    }
    transfer {
      key_file = "xfr.key"
      from     = ["127.0.1.4"]
      notify   = ["127.0.1.4:8600"]
    }
  }
}
