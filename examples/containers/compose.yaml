services:
  shop:
    image: docker.io/library/busybox
    command: ["busybox", "httpd", "-f", "-p", "80"]
    ports: ["80"]
    dns: ["${LICTOR_DNS:-172.17.0.1}"]
    labels:
      SERVICE_TAGS: v1
