"""A file that makes a pattern backtrack must cost about as much as an ordinary file of the same size."""

import contextlib
import time

import pytest

from fs.rules.syntax import import_file
from nodewatch.config.text import tables

FACTOR_MAX = 30
"""With a pattern that takes quadratic time, these inputs cost several hundred times as much."""


def cost(read, text):
    """The least processor time of several attempts, which hardly depends on the machine's load."""
    times = []
    for _ in range(3):
        began = time.thread_time()
        with contextlib.suppress(ValueError):
            read(text)
        times.append(time.thread_time() - began)
    return min(times)


ESCAPES = '\\"' * 990 + "a" * 40000


@pytest.mark.parametrize(
    ("read", "awkward", "ordinary"),
    [(import_file, f"/a {'1' * 20000}x", f"/a x{'1' * 20000}"), (tables, f'x = "{ESCAPES}', f'x = "{ESCAPES}"')],
    ids=["long client name", "unclosed TOML string"],
)
def test_an_awkward_file_is_refused_in_linear_time(read, awkward, ordinary):
    with pytest.raises(ValueError, match=r"is not an address|not valid TOML"):
        read(awkward)
    assert cost(read, awkward) < FACTOR_MAX * cost(read, ordinary)
