# A client agent. Programs on its host reach DNS on port 8600 as usual, and other hosts use DNS over TLS.
ports {
  http  = -1
  https = 8501
}

# Each request needs a token. README.md creates them.
acl {
  enabled        = true
  default_policy = "deny"
}

tls {
  defaults {
    ca_file   = "ca.pem"
    cert_file = "agent.pem"
    key_file  = "agent-key.pem"
  }
  https {
    verify_incoming = true
  }
  internal_rpc {
    verify_server_hostname = true
  }
}

lictor {
  dns {
    tls {
      listen = ["127.0.5.4:8853"]
    }
  }
}

service {
  name = "web"
  port = 8080
}
