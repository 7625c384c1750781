# One of three servers. Its certificate is in the current directory.
server           = true
bootstrap_expect = 3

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
    ca_file         = "ca.pem"
    cert_file       = "agent.pem"
    key_file        = "agent-key.pem"
    verify_incoming = true
  }
  internal_rpc {
    verify_server_hostname = true
  }
}
