# Clients outside the mesh connect to port 8080, and reach api with the identity "entrance".
service {
  name    = "entrance"
  address = "127.0.0.1"

  connect {
    sidecar_service {
      proxy {
        upstreams {
          destination_name   = "api"
          local_bind_address = "0.0.0.0"
          local_bind_port    = 8080
        }
      }
    }
  }
}
