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


@pytest.mark.parametrize(
    "line",
    [
        "/a " + "-rw h " * 3000,
        "/a " + "".join(f"-anonuid={number} h{number} " for number in range(3000)),
        "/a -" + "x" * 100_000 + " h" * 3000,
        "/a -dir=" + "/." * 10_000 + " h" * 3000,
        "/a h(sec=" + "sys:" * 8000 + "sys" + ",rw" * 8000 + ")",
    ],
    ids=["repeated defaults", "different defaults", "long default", "long directory", "repeated flavors"],
)
def test_options_cost_no_more_for_each_client_or_flavor_that_they_apply_to(line):
    assert cost(import_file, line) < FACTOR_MAX / 6 * cost(import_file, "/a " + "h(rw) " * 3000)


def test_the_last_of_repeated_default_options_applies():
    (export,) = import_file("/a " + "-rw w -ro r " * 100).exports
    assert {rule.client: "ro" in rule.options for rule in export.access} == {"w": False, "r": True}


@pytest.mark.parametrize(
    "text",
    [
        '"a,".' * 12000 + "a = 1",
        'x = ["""\n#""", { ' + "a." * 12000 + "a = 1 }]",
        "".join(f"k{number}{'.a' * 31} = 1\n" for number in range(14000)),
    ],
    ids=["commas in keys", "long string", "many keys"],
)
def test_toml_that_would_exhaust_the_memory_does_not_reach_the_parser(text, monkeypatch):
    monkeypatch.delattr("tomllib.loads")
    with pytest.raises(ValueError, match=r"more than \d+ dots and brackets"):
        tables(text)


@pytest.mark.parametrize(
    "nested", [lambda depth: "x = " + "[\n" * depth + "]" * depth, lambda depth: "a." * depth + "a = 1"], ids=["[", "."]
)
def test_toml_may_be_nested_32_deep(nested):
    assert tables(nested(32))
    for depth in (33, 1000):
        with pytest.raises(ValueError, match="nested more than 32 deep"):
            tables(nested(depth))


def test_dots_and_brackets_in_toml_strings_are_text():
    content = "a.[" * 200
    assert tables(f'x = """\n{content}"""\ny = \'\'\'\n{content}\'\'\'') == {"x": content, "y": content}
