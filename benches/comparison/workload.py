"""Types for workloads and their figures, and the measurement of CPU time under load."""

from collections.abc import Callable
from dataclasses import dataclass, field

from .datacenter import Datacenter
from .wrk import Load

WARM_UP_SECS = 0.3


@dataclass(frozen=True)
class Figure:
    label: str
    value: float
    unit: str
    # The table has this figure only with `--details`.
    is_detail: bool = False
    # Reason why this figure is less reliable than the others.
    warning: str | None = None


@dataclass(frozen=True)
class Workload:
    name: str
    measure: Callable[[Datacenter], list[Figure]]
    # The load generator that must be installed.
    tool: str | None = None
    # The workload runs only with `--secure`.
    needs_tokens: bool = False


@dataclass(frozen=True)
class Stage:
    """Workloads that share a datacenter. They run in the order of the list."""

    title: str
    servers: int
    prepare: Callable[[Datacenter], None]
    workloads: list[Workload]
    # Further configuration of all agents.
    settings: dict[str, object] = field(default_factory=dict)
    # The results are sorted by their ratio, the worst first.
    is_ranked: bool = False


def cost(
    datacenter: Datacenter, label: str, send: Callable[[float], Load], *, shows_rate: bool = False
) -> list[Figure]:
    """Returns the CPU time of all agents for one operation, and then the rate and the other details.

    `send` generates load for the given number of seconds. Its first call warms up caches and connections.
    """
    leader = datacenter.leader()
    send(min(WARM_UP_SECS, datacenter.setup.secs))
    before = {agent: agent.cpu_secs() for agent in datacenter.agents}
    load = send(datacenter.setup.secs)
    micros = {agent: (agent.cpu_secs() - start) * 1e6 / load.responses for agent, start in before.items()}
    figures = [
        Figure(label, sum(micros.values()) + load.commands_cpu_secs * 1e6 / load.responses, "µs"),
        Figure(f"{label}: responses", load.responses / load.secs, "/s", is_detail=not shows_rate),
    ]
    if datacenter.clients:
        followers = [server for server in datacenter.servers if server is not leader]
        for part, agents in (("client agent", datacenter.clients), ("leader", [leader]), ("followers", followers)):
            figures.append(Figure(f"{label}: {part}", sum(micros[agent] for agent in agents), "µs", is_detail=True))
    if shows_rate:
        lost = 100 * load.lost / (load.lost + load.responses)
        figures.append(Figure(f"{label}: lost queries", lost, "%", is_detail=True))
    return figures
