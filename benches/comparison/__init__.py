"""The modules of `benches/compare`. Each one depends only on modules that come after it in this list:

- `main`, `options`: order of the runs; command line
- `table`, `chart`, `results`: output
- `at_client`, `at_server`, `many_agents`, `routes`, `route_data`: the workloads, grouped by the agents that they need
- `placement`, `workload`: the server that the client agent uses; types for workloads and their figures
- `datacenter`, `agent`, `security`, `catalog`: processes, their configuration and their data
- `wrk`, `dns`, `api`: clients that check each response
- `system`: processes, deadlines and errors
"""
