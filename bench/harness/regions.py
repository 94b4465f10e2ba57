"""The regions of documents that benchmarks write."""

from .machine import Failure


def replaced(text: str, benchmark: str, **regions: str) -> str:
    """The text with new contents between the two marks of each region of `scripts/bench BENCHMARK`."""
    for name, contents in regions.items():
        begin, end = f"<!-- {name}: written by scripts/bench {benchmark} -->", f"<!-- end of {name} -->"
        before, begun, rest = text.partition(begin)
        _, ended, after = rest.partition(end)
        if not begun or not ended:
            raise Failure(f"the document has no region from {begin!r} to {end!r}")
        text = f"{before}{begin}\n\n{contents}\n\n{end}{after}"
    return text
