"""The settings as a page of the reference, as the man page hactl.toml(5), and as a commented example."""

from __future__ import annotations

import re
from collections.abc import Iterator

from deploy.reference.settings import Section, Setting, sections
from deploy.reference.text import NOTICE, code, document, load, sentence, wrap

MORE_NODES = """\
[[node]]
name = "n2"
number = 2
address = "192.0.2.12"

[[node]]
name = "n3"
number = 3
address = "192.0.2.13"
"""


def _facts(setting: Setting) -> list[str]:
    default = f"Default: `{setting.default}`" if setting.default else "Default: not set"
    return [
        "Required." if setting.required else f"{default}.",
        f"Allowed: {sentence(setting.allowed)}",
        f"Must match on all nodes: {'yes' if setting.must_match else 'no'}.",
        f"Restart: {setting.change}.",
    ]


def page() -> str:
    blocks = [wrap(paragraph) for paragraph in load("settings.toml")["introduction"]]
    blocks.append(
        wrap("""[Maintenance](../manual/maintenance.md#make-a-cluster-wide-change) shows how to restart the whole
        cluster. See also the [commented example](../examples/hactl.toml) and `man 5 hactl.toml`.""")
    )
    for section in sections():
        blocks += [f"## `{section.heading}`", wrap(section.about)]
        for setting in section.settings:
            facts = "\n".join(wrap(fact, first="- ", others="  ") for fact in _facts(setting))
            blocks += [f"### `{setting.name}`", wrap(setting.meaning), facts]
        if section.constraints:
            blocks.append("### Constraints")
        for constraint in section.constraints:
            blocks += [wrap(f"**{constraint.applies_to}:** {constraint.reason}"), code(constraint.formula)]
    return document("Configuration reference", blocks)


def _roff(text: str) -> str:
    escaped = " ".join(text.split()).replace("\\", r"\e").replace("-", r"\-").replace("…", "...")
    return "\\&" + re.sub(r"`([^`]*)`", r"\\fB\1\\fR", escaped)


def man_page() -> str:
    lines = [f'.\\" {NOTICE}', '.TH HACTL.TOML 5 "" hactl "File Formats Manual"', ".ad l", ".nh"]
    lines += [".SH NAME", r"hactl.toml \- configuration of a hactl cluster", ".SH DESCRIPTION"]
    for paragraph in load("settings.toml")["introduction"]:
        lines += [".PP", _roff(paragraph)]
    lines.append(".SH SETTINGS")
    for section in sections():
        lines += [f".SS {section.heading}", _roff(section.about)]
        for setting in section.settings:
            lines += [".TP", f".B {setting.name}", _roff(setting.meaning), ".IP"]
            lines.append("\n.br\n".join(map(_roff, _facts(setting))))
        if section.constraints:
            lines.append(".SS Constraints")
        for constraint in section.constraints:
            reason = f"{constraint.applies_to}: {constraint.reason}"
            lines += [".TP", _roff(f"`{constraint.formula}`"), _roff(reason)]
    lines += [".SH FILES", ".TP", ".I /usr/share/doc/hactl/examples/hactl.toml", "A commented example."]
    lines += [".TP", ".I /usr/share/doc/hactl/manual/maintenance.md", "How to restart the whole cluster."]
    lines += [".SH SEE ALSO", ".BR hactl (1),", r".BR hactl\-init (1),", r".BR hactl\-timing (1)"]
    return "\n".join(lines) + "\n"


def _comment(text: str) -> str:
    return wrap(text, 100, "# ", "# ")


def example() -> str:
    introduction = """An example of /etc/hactl/hactl.toml for three nodes. Use `hactl init` to create the real file,
    which needs its own UUID and cluster key. A setting that is commented out shows its default, or an example if it
    has none. See hactl.toml(5) for the allowed values and for how to apply a change."""
    blocks = [f"{_comment(introduction)}\n#\n{_comment(NOTICE)}"]
    for section in sections():
        blocks += _example_section(section)
    return "\n\n".join(blocks) + "\n"


def _example_section(section: Section) -> Iterator[str]:
    yield f"\n{_comment(section.about)}\n{'' if section.required else '#'}{section.heading}"
    for setting in section.settings:
        active = section.required and (setting.required or setting.name == "address")
        yield f"{_comment(setting.meaning)}\n{'' if active else '#'}{setting.name} = {setting.example}"
    if section.name == "node":
        yield MORE_NODES.rstrip()
