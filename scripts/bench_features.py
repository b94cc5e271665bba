"""Arranges the figures of the part `features` as rows: one for each case and input, the worst first."""

from dataclasses import dataclass, field
from typing import Any

Figure = dict[str, Any]

PART = "features"
INTERFACES = ("ctl", "Docker API", "gRPC", "dashboard")
# The sizes of the usual and the large input, relative to the usual one.
USUAL, LARGE = 1, 10
MAX_RATIO = 2
# The growth of the input, with a tenth for noise.
MAX_GROWTH = LARGE * 1.1


@dataclass
class Row:
    """One case with one kind of input."""

    name: str
    # The usual input, such as "2,000 files".
    size: str
    # The figures by interface and scale. One that has failed is missing.
    figures: dict[tuple[str, int], Figure] = field(default_factory=dict)

    def ratio(self, interface: str, scale: int) -> float | None:
        """Returns Shoal's cost divided by the baseline's, if both were measured."""
        figure = self.figures.get((interface, scale))
        baseline = figure and next(iter(figure["peers"].values()), None)
        return figure["shoal"]["median"] / baseline["median"] if figure and baseline and baseline["median"] else None

    def worst_ratio(self) -> float:
        return max(self.ratio(*key) or 0 for key in self.figures)

    def growth(self) -> float | None:
        """Returns the largest factor by which an interface's cost grows from the usual to the large input."""
        costs = {key: figure["shoal"]["median"] for key, figure in self.figures.items()}
        measured = [name for name in INTERFACES if costs.get((name, USUAL)) and (name, LARGE) in costs]
        return max((costs[name, LARGE] / costs[name, USUAL] for name in measured), default=None)

    def slowest(self) -> Figure:
        return max(self.figures.values(), key=lambda figure: figure["shoal"]["median"])

    def is_slow(self) -> bool:
        return self.worst_ratio() > MAX_RATIO

    def is_superlinear(self) -> bool:
        return (self.growth() or 0) > MAX_GROWTH


def rows(figures: list[Figure]) -> list[Row]:
    found: dict[tuple[str, str], Row] = {}
    for figure in figures:
        if case := figure.get("case"):
            key = case["name"], f"{case['count'] // case['scale']:,} {case['unit']}"
            found.setdefault(key, Row(*key)).figures[case["interface"], case["scale"]] = figure
    return sorted(found.values(), key=Row.worst_ratio, reverse=True)
