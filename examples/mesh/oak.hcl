# The server: it stores the catalog and the intentions, and signs the certificates of services.
node_name        = "oak"
server           = true
bootstrap_expect = 1
