# web may request everything except /admin. Other services may request nothing.
Kind = "service-intentions"
Name = "api"
Sources = [
  {
    Name = "web"
    Permissions = [
      { Action = "deny", HTTP = { PathPrefix = "/admin" } },
      { Action = "allow", HTTP = { PathPrefix = "/" } },
    ]
  },
  { Name = "*", Action = "deny" },
]
