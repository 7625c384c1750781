channels: [conda-forge]
dependencies: [consul=1.7.3]
