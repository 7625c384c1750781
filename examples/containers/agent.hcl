# The DNS servers for all other names. Put yours here.
recursors = ["192.0.2.53"]

lictor {
  containers {
    compose = true
  }

  # Containers reach their host at the address of the bridge: that of Docker, and that of podman.
  dns {
    listen = ["172.17.0.1:53", "10.88.0.1:53"]
  }
}
