# A tenth of the requests go to v2. This needs the entries in http.hcl and versions.hcl.
Kind = "service-splitter"
Name = "api"
Splits = [
  { Weight = 90, ServiceSubset = "v1" },
  { Weight = 10, ServiceSubset = "v2" },
]
