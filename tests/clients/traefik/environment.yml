channels: [conda-forge]
dependencies: [traefik=3.7.1]
