# The rights that Patroni needs for the cluster pg.
service "pg"             { policy = "write" }
key_prefix "service/pg/" { policy = "write" }
session_prefix ""        { policy = "write" }
