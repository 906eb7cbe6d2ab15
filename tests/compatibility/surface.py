"""The public surface of this source tree, as one line per fact. A fact is something that a program may rely on.

`python -m tests.compatibility.surface >tests/compatibility/released/VERSION.txt` records a release.
"""

import dataclasses
import inspect
import re
import tomllib
from pathlib import Path

import click

import fencing
import fs
import nodewatch
from fencing import label
from hactl.clerk.main import main as clerk
from hactl.cli.client import Exit
from hactl.cli.main import main as hactl
from hwlab.checker.judgement import Judgement
from hwlab.cli import ExitStatus
from hwlab.cli import cli as hwlab
from hwlab.cluster.faults import FAULTS
from hwlab.machines import topology
from hwlab.runner import drillfile
from hwlab.runner.scripted import SCRIPTED
from nodewatch.config.rules import SECTIONS
from nodewatch.config.timing import PatientTiming

from .answers import answer_facts

TOP = Path(__file__).parents[2]


def command_facts(command, path):
    yield f"command {path}"
    if not any(param.required for param in command.params):
        yield f"command {path} needs-no-arguments"
    arguments = [param for param in command.params if isinstance(param, click.Argument)]
    for place, argument in enumerate(arguments, start=1):
        yield from (f"argument {path} #{place}{word}" for word in ("", *_arity(argument)))
    for option in command.params:
        for flag in (*option.opts, *option.secondary_opts) if option not in arguments else ():
            yield from (f"flag {path} {flag}{word}" for word in _option_words(option))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from command_facts(command.get_command(context, name), f"{path} {name}")


def _arity(param):
    return [" optional"] * (not param.required) + [" repeatable"] * (param.multiple or param.nargs == -1)


def _option_words(option):
    if option.is_flag:
        return [""]
    default = [f" default={option.default}"] if isinstance(option.default, str | int | float | Path) else []
    return [" VALUE", *_arity(option), *default, *(f" choice={each}" for each in getattr(option.type, "choices", ()))]


def setting_facts():
    for section, rules in SECTIONS.items():
        for key, rule in rules.items():
            yield f"config {section}.{key}"
            if isinstance(rule.default, str | int) and rule.default != "":
                yield f"config {section}.{key} default={rule.default}"
    yield from (f"config timing.{key} default={value}" for key, value in dataclasses.asdict(PatientTiming()).items())


def packaging_facts():
    deploy = TOP / "deploy"
    rules = (deploy / "prometheus/hactl.rules.yml").read_text()
    yield from (f"alert {name}" for name in re.findall(r"- alert: (\w+)", rules))
    for suffix in ("service", "timer", "target"):
        yield from (f"unit {path.name}" for path in deploy.rglob(f"*.{suffix}"))
    yield from (f"udev-rule {path.name}" for path in (deploy / "udev").iterdir())
    yield from (f"script {path.name}" for path in (deploy / "bin").iterdir())
    yield from (f"script {name}" for name in tomllib.loads((TOP / "pyproject.toml").read_text())["project"]["scripts"])


def hwlab_facts():
    yield from (f"drill {name}" for name in (*drillfile.names(), *SCRIPTED))
    yield from (f"fault {name}" for name in FAULTS)
    yield from (f"topology {name}" for name in topology.available())
    yield from (f"exit hwlab {code.value} {code.name}" for code in ExitStatus)
    yield from (f"drill-report runs[].{field.name}" for field in dataclasses.fields(Judgement))


def python_facts(package):
    """Yields each exported name, the parameters of a function, and the public attributes of a class."""
    for name in package.__all__:
        value, path = getattr(package, name), f"python {package.__name__}.{name}"
        yield path
        if inspect.isfunction(value):
            yield from (f"{path}({parameter})" for parameter in inspect.signature(value).parameters)
        elif inspect.isclass(value):
            yield from (f"{path}.{member}" for member in {*dir(value)} - {*dir(Exception)} if member[0] != "_")


def surface():
    facts = {*setting_facts(), *packaging_facts(), *hwlab_facts(), *answer_facts()}
    for package in (fencing, fs, nodewatch):
        facts.update(python_facts(package))
    for name, command in (("hactl", hactl), ("hactl-clerk", clerk), ("hwlab", hwlab)):
        facts.update(command_facts(command, name))
    facts.update(f"exit hactl {code.value} {code.name}" for code in Exit)
    facts.update(f"label-format {number}" for number in range(1, label.FORMAT + 1))
    return facts


if __name__ == "__main__":
    print("\n".join(sorted(surface())))
