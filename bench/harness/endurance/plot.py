"""A run as an SVG: memory, disk, file descriptors and p99 over time, with the faults."""

from .. import charts
from ..charts import Axis, Chart, Line, lines
from .faults import SURVIVOR
from .verdicts import CALM, MIB, PROCESSES, SILENT, WINDOW_SECONDS, Results

SIZE = (840, 200)
LABELS = {SURVIVOR: f"{SURVIVOR} (never restarted)", "standby": "standby cluster"}
OTHER = "with another fault"
RESOURCES = (
    ("memory", "Resident memory", "MiB", MIB),
    ("disk", "Disk, without the corrupt files that repairs set aside", "MiB", MIB),
    ("descriptors", "File descriptors", "", 1),
)


def svg(results: Results) -> str:
    periods, faults = ([(begin / 60, end / 60) for begin, end in spans] for spans in (results.spans, results.faults))

    def chart(title: str, axis: Axis, drawn: list[Line]) -> Chart:
        return lines(title, "", Axis("minutes"), axis, drawn, periods, faults, SIZE)

    panels = []
    for resource, title, unit, divisor in RESOURCES:
        drawn = []
        for style, name in enumerate(PROCESSES):
            points = [(at / 60, value / divisor, "") for at, value in results.series(name, resource)]
            drawn.append(Line(style, LABELS.get(name, name), points))
        panels.append(chart(title, Axis(unit), drawn))
    drawn = []
    named = [(results.circumstance(window), window) for window in results.of("window")]
    for style, name in ((charts.GREY, CALM), (2, SILENT), (1, OTHER)):
        windows = [each for found, each in named if name == (found if found in (CALM, SILENT) else OTHER)]
        points = [(max(results.offset(each), 0) / 60, each["p99_us"] / 1000, "") for each in windows]
        drawn.append(Line(style, name, points, is_joined=False))
    panels.append(chart(f"p99 of all calls in each {WINDOW_SECONDS} s", Axis("ms", "log"), drawn))
    title = f"{results.seconds / 60:.0f} minutes of Kubernetes traffic with {len(faults)} faults"
    about = "The early and the late period are shaded. Each mark below an axis is a fault with its recovery."
    return charts.image(title, about, panels)
