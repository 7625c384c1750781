# Services of the mesh reach the host 127.0.0.2, which has no sidecar, under the name "billing".
service {
  name    = "billing"
  address = "127.0.0.1"

  check {
    tcp      = "127.0.0.2:8083"
    interval = "2s"
  }

  connect {
    sidecar_service {
      proxy {
        local_service_address = "127.0.0.2"
        local_service_port    = 8083
      }
    }
  }
}
