channels: [conda-forge]
dependencies: [opentofu=1.11.5]
