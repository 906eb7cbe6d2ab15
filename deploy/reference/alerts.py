"""The alerts, from the rules for Prometheus."""

from __future__ import annotations

import re

from deploy.reference import alert_rules
from deploy.reference.text import code, document, sentence, wrap

INTRODUCTION = """The package installs these alert rules as `/usr/share/doc/hactl/prometheus/hactl.rules.yml`.
[Monitoring](../manual/monitoring.md) explains how to use them, and [Metrics](metrics.md) describes the metrics in their
conditions. Each alert has a runbook. Words in capitals stand for the labels of the alert."""


def page() -> str:
    rules = alert_rules.rules()
    blocks = [wrap(INTRODUCTION)]
    for rule in sorted(re.split(r"- alert: ", rules)[1:]):
        name, delay = rule.split()[0], _value(rule, "for")
        (severity,) = re.findall(r"severity: (\w+)", rule)
        when = f"when this condition has held for {delay}" if delay else "as soon as this condition holds"
        blocks += [
            f"## {name}",
            wrap(f"{sentence(_expand(_value(rule, 'summary')))} {_expand(_value(rule, 'action'))}"),
            wrap(f"Severity: {severity}. See the [runbook](../runbooks/{name}.md). The alert fires {when}:"),
            code(wrap(_value(rule, "expr"), others="  ").strip(), "promql"),
        ]
    return document("Alerts", blocks)


def _value(rule: str, key: str) -> str:
    """Returns a YAML scalar that is plain, quoted or folded, or "" if the key is absent."""
    found = re.search(rf"^( +){key}: (?:>-?)?(.*(?:\n\1 +.*)*)", rule, re.MULTILINE)
    text = " ".join(found[2].split()) if found else ""
    return text[1:-1] if text.startswith('"') else text


def _expand(template: str) -> str:
    """Fills in the name of each label, in capitals, and drops the parts that depend on the alert's value."""
    template = re.sub(r"{{ if .*?{{ end }}", "", template)
    conditional = r"{{ with (\S+) }}(.*?)(?:{{ else }}.*?)?{{ end }}"
    template = re.sub(conditional, lambda found: found[2].replace("{{ . }}", f"{{{{ {found[1]} }}}}"), template)
    return re.sub(r"{{ \$labels\.(\w+) }}", lambda found: found[1].upper(), template)
