"""The modules of `benches/fleet`. Each one depends only on `comparison`, and on modules after it in this list:

- `main`: command line, order of the events, output
- `events`: the events, their figures and their targets
- `fleet`: the servers and hosts of one run
- `invited`: agents and light hosts from `lictor init`
- `machine`: namespaces, cores, the CPU quota and the count of dials
"""
