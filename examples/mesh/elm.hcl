# The host of db. The HTTP API of its agent plays the database, so that the example needs no other program.
node_name = "elm"

service {
  name    = "db"
  address = "127.0.0.3"
  port    = 8500

  connect {
    sidecar_service {
      proxy {
        local_service_address = "127.0.0.3"
      }
    }
  }
}
