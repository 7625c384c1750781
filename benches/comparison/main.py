"""Checks the machine, runs the workloads against each program in turn, and writes the results."""

import json
import os
import resource
import shutil
import signal
import sys
from dataclasses import asdict
from pathlib import Path
from types import FrameType

from . import agent, at_client, chart, datacenter, placement, system, table
from .options import Options, parse
from .results import Results, quantity
from .system import FAILURES, BenchError
from .workload import Stage

# Open files that a process needs besides the connections of the blocking queries.
OTHER_FILES = 500


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def check_machine(options: Options) -> None:
    """Fails if a tool is missing, and raises the limit of open files. The agents inherit the limit."""
    if sys.platform != "linux":
        raise BenchError("this command needs Linux")
    workloads = [] if options.hold else [workload for stage in options.stages for workload in stage.workloads]
    tools = {workload.tool for workload in workloads} | {"openssl" if options.setup.secure else None}
    if missing := sorted(tool for tool in tools if tool and not shutil.which(tool)):
        raise BenchError(f"not installed: {', '.join(missing)}. On Debian, run `apt-get install {' '.join(missing)}`")
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = options.setup.sizes.blocking_queries + OTHER_FILES
    if limit < needed and any(workload.name == "blocking" for workload in workloads):
        raise BenchError(
            f"the workload 'blocking' needs {needed} open files, but the hard limit is {limit}. "
            "Raise it with `ulimit -n`, or select other workloads with --only"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))


def version(program: Path) -> str:
    return system.run([program, "version"], env=agent.environment()).partition("\n")[0].strip()


def conditions(options: Options) -> str:
    setup, sizes = options.setup, options.setup.sizes
    rounds = "One round" if options.rounds == 1 else f"Median and range of {options.rounds} rounds"
    return (
        f"{rounds} with {setup.secs:g} s for each load, on {len(os.sched_getaffinity(0))} cores, "
        f"{'with' if setup.secure else 'without'} gossip key, TLS and tokens. "
        "Times in µs and ms are CPU time of all agents.\n"
        f"The client agent uses {'the leader' if setup.via_leader else 'a follower'}, in a datacenter with "
        f"{sizes.instances:,} instances of {sizes.services} services on {sizes.nodes} nodes. The rows for each route "
        f"have {sizes.route_instances:,} instances, {sizes.route_keys:,} keys and {sizes.tokens} tokens."
    )


def run_stage(options: Options, name: str, stage: Stage, results: Results) -> None:
    """Runs the workloads of a stage against one program. After a failure, the next workload gets new agents."""
    remaining = list(stage.workloads)
    while remaining:
        step = f"start of the agents for {', '.join(workload.name for workload in remaining)}"
        is_prepared = False
        try:
            with datacenter.started(options.programs[name], options.setup, stage.servers, stage.settings) as running:
                stage.prepare(running)
                is_prepared = True
                while remaining:
                    workload = remaining.pop(0)
                    step = workload.name
                    figures = workload.measure(running)
                    progress(f"{name}: {step}: {quantity(figures[0].value, figures[0].unit)}")
                    for figure in figures:
                        results.add(name, stage.title, workload.name, figure)
                for crashed, report in running.crashes.items():
                    progress(f"{name}: {report}")
                    results.warnings.append(f"{name}: {stage.title}: {crashed.name} crashed and was restarted")
        except FAILURES as error:
            results.failures.append(f"{name}: {step}: {str(error) or repr(error)}")
            progress(results.failures[-1])
            if not is_prepared:
                return


def compare(options: Options) -> int:
    results = Results({name: version(path) for name, path in options.programs.items()}, conditions(options))
    for stage in options.stages:
        for _ in range(options.rounds):
            for name in options.programs:
                run_stage(options, name, stage, results)
        if stage.is_ranked:
            results.rank(stage.title)
    print(table.markdown(results, details=options.details))
    if options.json:
        options.json.write_text(json.dumps(asdict(results), indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    if options.svg:
        options.svg.write_text(chart.svg(results), encoding="utf-8")
    return 1 if results.failures else 0


def hold(options: Options) -> int:
    [program] = options.programs.values()
    with datacenter.started(program, options.setup, at_client.STAGE.servers, {}) as running:
        at_client.STAGE.prepare(running)
        server, leader = placement.place(running)
        for one in running.agents:
            roles = " leader" * (one is leader) + " used-by-client" * (one is server)
            print(f"{one.name} {one.address} pid={one.pid}{roles}")
        if running.security:
            print(f"token of the workloads: {running.security.application}")
            print(f"management token: {running.security.management}")
        print(f"logs: {running.folder}")
        print("HTTP is on port 8500, DNS on 8600. Try the services small and large, and the keys a and keys/0000.")
        print("Ready. Stop with Ctrl-C or SIGTERM.", flush=True)
        while True:
            signal.pause()


def stop(number: int, _frame: FrameType | None) -> None:
    """Unwinds the stack, so that all processes and directories are removed."""
    sys.exit(128 + number)


def main() -> int:
    options = parse()
    for number in system.STOP_SIGNALS:
        signal.signal(number, stop)
    try:
        check_machine(options)
        return hold(options) if options.hold else compare(options)
    except FAILURES as error:
        progress(f"benches/compare: {error}")
        return 1
