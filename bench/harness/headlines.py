"""The two tables of README.md: a selection of the rows of PERF.md. Pure functions."""

from . import apiserver, figures, objects, scenarios, small_values
from .figures import Figure, Json

# A title, the name of a workload, and its figure. `{keys}` is the workload's number of keys.
Headline = tuple[str, str, Figure]

READS: tuple[Headline, ...] = (
    *(
        (f"Consistent {verb}, {members}: {percentile}", topology.workload(verb.lower()), figure)
        for topology, members in ((apiserver.THREE, "three members"), (apiserver.ONE, "one member"))
        for verb in ("GET", "LIST")
        for percentile, figure in (("p50", apiserver.READ_P50), ("p90", apiserver.READ_P90))
    ),
    ("Isolated GET, three members: p50", apiserver.THREE.workload("isolated"), apiserver.READ_P50),
    ("GET of a busy resource, three members: p50", apiserver.THREE.workload("busy"), apiserver.READ_P50),
    ("Update, three members: p50", apiserver.THREE.workload("get"), apiserver.UPDATE_P50),
    ("Update, one member: p50", apiserver.ONE.workload("get"), apiserver.UPDATE_P50),
)
LOAD: tuple[Headline, ...] = (
    ("Updates of 10 KB pods, three members with mutual TLS", objects.CLUSTER.name, objects.UPDATES),
    ("The same with a cloud's network and disk limits", objects.CLOUD.name, objects.UPDATES),
    ("Updates of 10 KB pods, one member", objects.FULL.name, objects.UPDATES),
    ("Update p50 at 1 000 updates/s, one member", objects.PACED.name, objects.UPDATE_P50),
    ("{keys} pods on disk, without the WAL", objects.STORE.name, objects.STORE_BYTES),
    ("{keys} pods in memory", objects.STORE.name, objects.RESIDENT),
    ("Startup on etcd's data with {keys} pods (ringd imports it)", objects.IMPORT.name, objects.FIRST_READ),
    ("Durable 256-byte puts, 512 in flight, one member", scenarios.PUT.name, small_values.THROUGHPUT["rate"]),
    ("Memory after one round of those puts", scenarios.PUT.name, small_values.RESIDENT),
    ("Puts completed in that round", scenarios.PUT.name, small_values.PUTS_DONE),
)


def rows(headlines: tuple[Headline, ...], parts: Json, servers: list[str]) -> list[list[str]]:
    """Of those whose workload is in `parts`."""
    return [
        [
            title.format(keys=figures.digits(about.get("keys", 0))),
            *(figures.cell(about["runs"].get(server, []), figure) for server in servers),
        ]
        for title, name, figure in headlines
        if (about := parts.get(name))
    ]
