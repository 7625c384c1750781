# The client. Its sidecar offers api at a local port.
service {
  name    = "web"
  address = "127.0.0.1"

  connect {
    sidecar_service {
      proxy {
        upstreams {
          destination_name = "api"
          local_bind_port  = 9191
        }
      }
    }
  }
}
