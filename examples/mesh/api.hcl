# The first version of api, on a host with an agent.
service {
  name    = "api"
  address = "127.0.0.1"
  port    = 8081

  meta {
    version = "1"
  }

  connect {
    sidecar_service {}
  }
}
