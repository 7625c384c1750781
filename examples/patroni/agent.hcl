# The configuration of all agents. The certificate of each is in its current directory.
retry_join     = ["127.0.6.1", "127.0.6.2", "127.0.6.3"]
retry_interval = "1s"

ports {
  http  = -1
  https = 8501
}

acl {
  enabled                  = true
  default_policy           = "deny"
  enable_token_persistence = true
}

tls {
  defaults {
    ca_file   = "../tls/consul-agent-ca.pem"
    cert_file = "agent.pem"
    key_file  = "agent-key.pem"
  }
  internal_rpc {
    verify_server_hostname = true
  }
}
