# With this entry, Envoy reads the requests for api. Rules for paths, routers and splitters need that.
Kind     = "service-defaults"
Name     = "api"
Protocol = "http"
