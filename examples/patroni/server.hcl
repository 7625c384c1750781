# What the three servers have in addition to agent.hcl.
server           = true
bootstrap_expect = 3

tls {
  internal_rpc {
    verify_incoming = true
  }
}
