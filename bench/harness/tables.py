"""Text for the terminal and for Markdown."""

from .figures import Table


def hardware_lines(results):
    machine = results["machine"]
    memory = f"{machine['memory_bytes'] / 2**30:.0f} GiB"
    return [
        f"{machine['cpu']}, {machine['cores']} cores, {memory}, Linux {machine['kernel']}",
        f"disk: {machine['disk']['file_system']} on {machine['disk']['device']}; 4 KiB and fdatasync "
        f"{machine['sync']['p50_us']:.0f} µs at p50, {machine['sync']['p99_us']:.0f} µs at p99",
    ]


def commit_of(results):
    machine = results["machine"]
    return f"commit {machine['commit'][:12]}{', with changes' if machine['changed'] else ''}"


def text_table(table: Table) -> str:
    lines = [table.headings, *table.rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    layout = "  ".join(f"{{:{'<' if at < table.texts else '>'}{width}}}" for at, width in enumerate(widths))
    return "\n".join([table.title, *(layout.format(*line) for line in lines)])
