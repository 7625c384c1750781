# A client agent. The parent zone delegates dc1.sd.corp.example to it, and it signs its responses.
node_name = "ash"
domain = "sd.corp.example"

service {
  name    = "web"
  address = "10.0.0.2"
  port    = 80
}

lictor {
  dns {
    authority {
      zone         = "datacenter"
      name_servers = ["ns1.corp.example"]
      mailbox      = "dns.corp.example"
    }
    dnssec {
      key_file = "dc1.pem"
    }
  }
}
