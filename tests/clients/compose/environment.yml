channels: [conda-forge]
dependencies: [docker-compose=5.5.1]
