"""Formats the programs' plain text as Markdown."""

import re
import textwrap
from collections.abc import Iterable


def escape(text: str) -> str:
    return re.sub(r"([*<])", r"\\\1", text)


def spans(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def paragraph(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def bullets(items: Iterable[str]) -> str:
    return "\n".join(paragraph(f"* {item}", "  ") for item in items)


def document(blocks: Iterable[str]) -> str:
    return "\n\n".join(block for block in blocks if block) + "\n"
