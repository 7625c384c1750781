"""Collects the figures of all programs and rounds."""

import math
import statistics
from dataclasses import dataclass, field

from .workload import Figure


@dataclass
class Row:
    stage: str
    workload: str
    label: str
    unit: str
    is_detail: bool
    # The value of each round, by the name of the program.
    values: dict[str, list[float]] = field(default_factory=dict)

    def median(self, program: str) -> float | None:
        return statistics.median(self.values[program]) if program in self.values else None

    def ratio(self, program: str, base: str) -> float | None:
        """Returns `None` unless both medians are positive. A difference of two measurements can be negative."""
        value, of_base = self.median(program) or 0, self.median(base) or 0
        return value / of_base if value > 0 and of_base > 0 else None


@dataclass
class Results:
    # The version of each program, by its name. Ratios refer to the first one.
    versions: dict[str, str]
    conditions: str
    rows: list[Row] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def add(self, program: str, stage: str, workload: str, figure: Figure) -> None:
        row = next((row for row in self.rows if (row.workload, row.label) == (workload, figure.label)), None)
        if not row:
            row = Row(stage, workload, figure.label, figure.unit, figure.is_detail)
            self.rows.append(row)
        row.values.setdefault(program, []).append(figure.value)
        if figure.warning:
            self.warnings.append(f"{program}: {figure.label}: {figure.warning}")

    def rank(self, stage: str) -> None:
        """Sorts the rows of a stage by the ratio of the last program to the first. Failures come first."""
        programs = list(self.versions)
        rows = [row for row in self.rows if row.stage == stage]
        ratios = {row.workload: row.ratio(programs[-1], programs[0]) or math.inf for row in rows if not row.is_detail}
        rows.sort(key=lambda row: -ratios[row.workload])
        self.rows = [row for row in self.rows if row.stage != stage] + rows


def number(value: float, digits: int = 3) -> str:
    """Formats a number with at least `digits` significant digits, and without an exponent."""
    decimals = max(0, digits - 1 - math.floor(math.log10(abs(value)))) if value else 0
    return f"{value:,.{decimals}f}"


def quantity(value: float, unit: str) -> str:
    return f"{number(value)}{'' if unit.startswith('/') else ' '}{unit}".strip()
