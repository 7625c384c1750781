# A database that is known by its host name, for `external_database.rs`.

terraform {
  required_providers {
    consul = { source = "registry.terraform.io/hashicorp/consul" }
  }
}

resource "consul_node" "rds" {
  name    = "rds"
  address = "10.98.0.254"
  meta    = { external-node = "true" }
}

resource "consul_service" "db" {
  name = "db"
  node = consul_node.rds.name
  port = 5432

  check {
    check_id = "db"
    name     = "PostgreSQL"
    tcp      = "db.example.com:5432"
    interval = "1s"
    timeout  = "1s"
  }
}
