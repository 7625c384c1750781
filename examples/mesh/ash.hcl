# The host of web. Its sidecar offers db at a local port.
node_name = "ash"

service {
  name    = "web"
  address = "127.0.0.2"
  port    = 8080

  connect {
    sidecar_service {
      proxy {
        upstreams {
          destination_name   = "db"
          local_bind_address = "127.0.0.1"
          local_bind_port    = 9191
        }
      }
    }
  }
}
