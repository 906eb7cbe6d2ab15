"""The command `hwlab`: parse, call, render."""

import dataclasses
import json
import sys
import time
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path
from typing import Any

import click

from hwlab.bench.figures import Figures, as_json, as_text
from hwlab.cluster import faults, setup
from hwlab.errors import LabError, LabLost, PreconditionError, TopologyError
from hwlab.image.build import ensure_image
from hwlab.image.package import RELEASES, ensure_commit
from hwlab.machines import topology
from hwlab.machines.open import all_labs, open_lab, remove_lab
from hwlab.machines.protocols import Host, Lab, PowerState


def _out_option(default: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    directory = click.Path(path_type=Path)
    return click.option("--out", default=Path(default), show_default=True, type=directory, help="Result directory.")


class ExitStatus(IntEnum):
    """Exit codes of hwlab; `exec` returns the status of the remote command instead."""

    OK = 0
    FAILED = 1
    CANNOT = 2
    LOST = 3


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """What all commands need."""

    lab: str
    as_json: bool

    def log(self, line: str) -> None:
        """Progress goes to stderr: stdout is for results."""
        click.echo(line, err=True)

    def show(self, value: object, text: str) -> None:
        """Print a result as text, or as JSON with --json."""
        if self.as_json:
            click.echo(json.dumps(value, indent=2))
        elif text:
            click.echo(text)

    def show_figures(self, file: Path, figures: Figures, legend: str) -> None:
        """Print a benchmark's table; its JSON is also kept in a file."""
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(as_json(figures) + "\n")
        click.echo(as_json(figures) if self.as_json else f"{as_text(figures)}\nmedian (min to max). {legend}")


@click.group()
@click.option("--lab", default="lab", show_default=True, help="Name of the lab. Several labs can run at once.")
@click.option("--json", "as_json", is_flag=True, help="Print results as JSON.")
@click.pass_context
def cli(context: click.Context, lab: str, as_json: bool) -> None:
    """Test hactl under faults in a lab of real Linux kernels with shared disks.

    Start with `hwlab drill kill-primary`. `hwlab list` shows all drills, topologies and faults.
    """
    context.obj = Context(lab=lab, as_json=as_json)


@cli.command()
@click.option("--topology", "name", help="Topology name (see `hwlab list`) or path of a .toml file.")
@click.pass_obj
def up(context: Context, name: str | None) -> None:
    """Start the lab's hosts. The first run builds their disk image."""
    lab = open_lab(context.lab, name)
    lab.up(context.log)
    context.show(_status(lab), f"lab {lab.name} is up: try `hwlab --lab {lab.name} exec n1 -- hostname`")


@cli.command()
@click.pass_obj
def image(context: Context) -> None:
    """Build the hosts' disk image unless it is cached. The first `up` also does this."""
    ensure_image(context.log)


@cli.command()
@click.option("--topology", "name", help="Topology, as for `up`.")
@click.pass_obj
def serve(context: Context, name: str | None) -> None:
    """Start a cluster and mount its volume on the client. This also undoes all faults."""
    lab = open_lab(context.lab, name)
    setup.serve(lab, context.log)
    context.show(_status(lab), "")


@cli.command()
@click.option("--all", "everything", is_flag=True, help="Remove every lab on this machine.")
@click.pass_obj
def down(context: Context, everything: bool) -> None:
    """Remove the lab. This removes all its processes, networks and disks, in any state."""
    names = all_labs() if everything else [context.lab]
    for name in names:
        remove_lab(name, context.log)
    context.show({"removed": names}, "")


@cli.command()
@click.pass_obj
def status(context: Context) -> None:
    """Show the power and link state of each host."""
    value = _status(_existing(context))
    lines = [f"{'HOST':8} {'ROLE':8} {'POWER':8} LINKS"]
    for host in value["hosts"]:
        links = " ".join(f"{network}={state}" for network, state in host["links"].items())
        lines.append(f"{host['name']:8} {host['role']:8} {host['power']:8} {links}")
    context.show(value, "\n".join(lines))


@cli.command("exec")
@click.argument("host")
@click.argument("argv", nargs=-1, required=True)
@click.option("--timeout", "timeout_s", default=300.0, show_default=True, help="Time limit in seconds.")
@click.pass_obj
def exec_(context: Context, host: str, argv: tuple[str, ...], timeout_s: float) -> None:
    """Run a command on a host. The exit code is the command's. Example: hwlab exec n1 -- hactl status"""
    lab = _existing(context)
    data = None if sys.stdin.isatty() else sys.stdin.buffer.read()
    result = _host(lab, host).command.run(argv, input=data, timeout_s=timeout_s, check=False)
    sys.stdout.buffer.write(result.stdout)
    sys.stdout.buffer.flush()
    sys.stderr.buffer.write(result.stderr)
    sys.exit(result.status)


@cli.command()
@click.argument("kind")
@click.argument("host")
@click.pass_obj
def fault(context: Context, kind: str, host: str) -> None:
    """Inject or undo a fault on a host. `hwlab list` shows the kinds. Example: hwlab fault kill n1"""
    target, began = _host(_existing(context), host), time.monotonic()
    faults.inject(kind, target)
    took_ms = round((time.monotonic() - began) * 1000)
    context.show({"kind": kind, "host": host, "took_ms": took_ms}, f"{kind} {host}: done in {took_ms} ms")


@cli.command()
@click.argument("name")
@click.option("--runs", default=1, show_default=True, type=click.IntRange(min=1), help="Number of runs.")
@click.option("--duration", "duration_s", type=click.FloatRange(min=1), help="Duration in seconds, for timed drills.")
@click.option("--rounds", default=100, show_default=True, type=click.IntRange(min=1), help="Faults, for `sleepers`.")
@click.option("--seed", default=1, show_default=True, help="Seed of the first run, for `sleepers` and `programs`.")
@click.option("--moves", default=10, show_default=True, type=click.IntRange(min=0), help="Moves, for `programs`.")
@click.option("--crashes", default=5, show_default=True, type=click.IntRange(min=0), help="Crashes, for `programs`.")
@click.option(
    "--long-cuts", default=0, type=click.IntRange(min=0), help="Pairs of long cuts of a lock holder, for `programs`."
)
@click.option(
    "--condition",
    "conditions",
    multiple=True,
    type=click.Choice(["busy", "dormant", "cut", "unanswered"]),
    help="Draw only this state of a client, for `programs`; repeatable.",
)
@click.option("--strict", is_flag=True, help="Excuse no false error after a crash, for `programs`.")
@click.option("--keep-going", is_flag=True, help="Play all rounds despite violations, for `programs`.")
@click.option("--release", default="this", show_default=True, help="`this`, `previous` or a commit, for `programs`.")
@_out_option("build/drills")
@click.pass_obj
def drill(
    context: Context,
    /,
    name: str,
    runs: int,
    duration_s: float | None,
    rounds: int,
    seed: int,
    release: str,
    out: Path,
    **settings: Any,
) -> None:
    """Run a drill and check its result. This starts the lab if necessary.

    Exit codes: 0 valid, 1 invalid, 2 could not start, 3 unknown.
    """
    from hwlab.bench import lun_race
    from hwlab.cluster.stage import LabStage
    from hwlab.runner import scripted
    from hwlab.runner.drillfile import load_drill
    from hwlab.runner.programs import drill as programs
    from hwlab.runner.programs.plan import Settings
    from hwlab.runner.series import run_drill, say
    from hwlab.runner.sleepers import drill as sleepers

    if name == programs.NAME:
        lab = open_lab(context.lab, None if open_lab(context.lab).exists() else programs.TOPOLOGY)
        if obstacle := programs.obstacle(lab.topology):
            raise PreconditionError(f"drill {name} needs {obstacle}: use another --lab")
        stage = LabStage(lab, RELEASES.get(release) or ensure_commit(release))
        verdict, report = programs.play(stage, say, out, Settings(seed=seed, **settings), runs)
        context.show(report, f"{name}: {verdict.name.lower()}")
        sys.exit(verdict)
    if name == sleepers.NAME:
        stage = LabStage(open_lab(context.lab))
        verdict, report = sleepers.play(stage, say, out, runs=runs, rounds=rounds, seed=seed)
        context.show(report, f"{name}: {verdict.name.lower()}")
        sys.exit(verdict)
    if name == lun_race.NAME:
        code, played = lun_race.play(open_lab(context.lab), context.log, out, runs=runs)
        context.show([lun_race.as_dict(each) for each in played], "\n".join(map(lun_race.as_text, played)))
        sys.exit(code)
    chosen = scripted.SCRIPTED.get(name) or load_drill(name, duration_s=duration_s)
    wanted = chosen.topology
    there = open_lab(context.lab).exists()
    lab = open_lab(context.lab, None if there else wanted or None)
    if wanted and lab.topology.name != wanted:
        has = f"lab {context.lab} has {lab.topology.name}"
        raise LabError(f"drill {name} needs topology {wanted}, {has}: use another --lab")
    if isinstance(chosen, scripted.ScriptedDrill):
        verdict, report = scripted.play(name, lab, say, out, runs=runs, duration_s=duration_s)
        context.show(report, f"{name}: {verdict.name.lower()}")
        sys.exit(verdict)
    stage = LabStage(lab, RELEASES[chosen.release])
    sys.exit(run_drill(chosen, runs=runs, stage=stage, out_dir=out, as_json=context.as_json))


@cli.command()
@click.option("--hours", default=1.0, show_default=True, help="Wall-clock hours to run; 0 runs one round.")
@click.option("--seed", type=int, required=True, help="Random seed. The same seed gives the same faults.")
@click.option("--first", default=1, show_default=True, type=click.IntRange(min=1), help="Number of the first round.")
@_out_option("build/soak")
@click.option("--topology", "name", help="Topology, as for `up`. The default for a new lab is `localbus`.")
@click.pass_obj
def soak(context: Context, hours: float, seed: int, first: int, out: Path, name: str | None) -> None:
    """Inject random faults for hours. The soak stops at the first invalid round. Exit codes are as for `drill`."""
    from hwlab.cluster.stage import LabStage
    from hwlab.runner import soak as soaking
    from hwlab.runner.orders import has_live_timing
    from hwlab.runner.programs import drill as programs
    from hwlab.runner.series import say

    lab = open_lab(context.lab, name or (None if open_lab(context.lab).exists() else soaking.TOPOLOGY))
    paths = len(lab.topology.sans) > 1
    apart = topology.CLIENTS in lab.topology.networks and lab.topology.driver != topology.SSH
    if not apart:
        say(f"lab {lab.name} has no emulated client network, so {' and '.join(soaking.CLIENT_NETWORK)} are not drawn")
    stage = LabStage(lab)
    setup.serve(lab, say)
    possible = {"several_paths": paths, "client_network": apart, "live_timing": has_live_timing(lab.topology)}
    possible["snapshots"] = bool(lab.topology.volume and lab.topology.volume.snapshots)
    possible["stock_hosts"] = any(host.system for host in lab.topology.hosts.values())
    possible["real_programs"] = programs.obstacle(lab.topology) is None
    legs = lab.topology.volume.local_disks if lab.topology.volume else ()
    ended = soaking.soak(stage, seed, hours, out / context.lab, say, first=first, local_disks=legs, **possible)
    context.show(dataclasses.asdict(ended), soaking.as_text(ended))
    sys.exit(ended.exit)


@cli.command()
@click.option("--minutes", default=60.0, show_default=True, help="Start rounds for this long; 0 plays one round.")
@click.option("--seed", type=int, required=True, help="Random seed. The same seed gives the same rounds.")
@click.option("--first", default=1, show_default=True, type=click.IntRange(min=1), help="Number of the first round.")
@click.option("--topology", "name", default="judge", show_default=True, help="judge, judgesnap or judgearrays.")
@click.option(
    "--release", default="this", show_default=True, type=click.Choice(["this", "previous"]), help="Release under test."
)
@click.option(
    "--favour", multiple=True, metavar="NAME", help="Give this activity, fault or aim ten times its weight; repeatable."
)
@click.option("--keep", is_flag=True, help="Do not remove the lab at the end.")
@_out_option("build/judge")
@click.pass_obj
def judge(
    context: Context,
    minutes: float,
    seed: int,
    first: int,
    name: str,
    release: str,
    favour: tuple[str, ...],
    keep: bool,
    out: Path,
) -> None:
    """Inject faults into the copies of a mirror in a new lab, and check its disks. Exit codes are as for `drill`."""
    from hwlab.runner.judge import plan, run
    from hwlab.runner.series import say

    if not set(favour) <= set(plan.FAVOURABLE):
        raise click.BadParameter(f"choose among {', '.join(plan.FAVOURABLE)}", param_hint="--favour")
    lab = open_lab(context.lab, name)
    if lab.exists():
        raise PreconditionError(f"the judge needs a new lab: run `hwlab --lab {lab.name} down`, or use another --lab")
    try:
        result = run.judge(
            lab, seed=seed, minutes=minutes, first=first, release=release, favoured=favour, out=out, say=say
        )
    finally:
        if not keep:
            lab.down(context.log)
    context.show(result.as_dict(), result.as_text())
    sys.exit(result.exit)


@cli.command()
@click.option("--only", multiple=True, metavar="PART", help="Run only this part; repeatable.")
@click.option("--runs", default=9, show_default=True, type=click.IntRange(min=1), help="Number of runs of each drill.")
@_out_option("build/bench")
@click.pass_obj
def bench(context: Context, only: tuple[str, ...], runs: int, out: Path) -> None:
    """Run the benchmark and update docs/measurements.md. That page describes its parts."""
    from hwlab.bench import parts

    records = parts.run(only, context.lab, out, context.log, runs=runs)
    figures = {row: values for record in records for row, values in record.values.items()}
    invalid = sum(count - len(record.of(row)) for record in records for row, count in record.attempts.items())
    context.show_figures(out / "bench.json", figures, f"Runs that were not valid and are left out: {invalid}")
    if failed := [f"the part {record.part} ended early: {record.error}" for record in records if record.error]:
        raise LabError("; ".join(failed))


@cli.command("bench-engines")
@click.option(
    "--windows", default=5, show_default=True, type=click.IntRange(min=1), help="Number of idle measurements."
)
@click.option("--window-s", default=15.0, show_default=True, help="Length of each measurement, in seconds.")
@click.option("--kills", default=5, show_default=True, type=click.IntRange(min=1), help="Number of node failures.")
@_out_option("build/bench")
@click.pass_obj
def bench_engines(context: Context, windows: int, window_s: float, kills: int, out: Path) -> None:
    """Compare the built-in engine with corosync. This measures detection time, packet rate and idle CPU use."""
    from hwlab.bench import engines

    effort = engines.Effort(windows=windows, window_s=window_s, kills=kills)
    figures = engines.run(open_lab(context.lab, "engines"), context.log, effort)
    context.show_figures(out / "engines.json", figures, "Per node.")


@cli.command("bench-fence")
@click.option("--rounds", default=20, show_default=True, type=click.IntRange(min=2), help="Failovers per LUN count.")
@click.option(
    "--luns",
    "sizes",
    multiple=True,
    default=(1, 8, 100),
    show_default=True,
    type=click.IntRange(1, 128),
    help="Number of LUNs; repeatable.",
)
@_out_option("build/bench")
@click.pass_obj
def bench_fence(context: Context, rounds: int, sizes: tuple[int, ...], out: Path) -> None:
    """Measure how long fencing takes. The default is to measure 1, 8 and 100 LUNs."""
    from hwlab.bench import fencing

    lab = open_lab(context.lab)
    lab = lab if lab.exists() else open_lab(context.lab, "small")
    figures = fencing.run(lab, context.log, rounds=rounds, sizes=sizes)
    context.show_figures(out / "fence.json", figures, fencing.LEGEND)
    sys.exit(ExitStatus.OK if fencing.kept(figures) else ExitStatus.FAILED)


@cli.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.pass_obj
def ledger(context: Context, files: tuple[Path, ...]) -> None:
    """Add test results to the track record. FILES are JSON results of the simulation, fuzzer, drills or soaks."""
    from datetime import date

    from hwlab.report import ledger as track_record

    found = track_record.add(files, date.today())
    context.show(found, "\n".join(f"added: {entry['what']}, {entry['of']}" for entry in found))


@cli.command("list")
@click.pass_obj
def list_(context: Context) -> None:
    """List labs, drills, topologies and faults."""
    from hwlab.bench import lun_race
    from hwlab.runner.drillfile import names
    from hwlab.runner.programs import drill as programs
    from hwlab.runner.scripted import SCRIPTED
    from hwlab.runner.sleepers import drill as sleepers

    drills = sorted([lun_race.NAME, programs.NAME, sleepers.NAME, *SCRIPTED, *names()])
    value = {
        "labs": all_labs(),
        "drills": drills,
        "topologies": topology.available(),
        "faults": {kind: fault.description for kind, fault in faults.FAULTS.items()},
    }
    lines = [
        f"labs:       {' '.join(all_labs()) or 'none'}",
        f"topologies: {' '.join(topology.available())}",
        f"drills:     {' '.join(drills)}",
        "faults:",
        *(f"  {kind:16} {fault.description}" for kind, fault in faults.FAULTS.items()),
    ]
    context.show(value, "\n".join(lines))


def _existing(context: Context) -> Lab:
    lab = open_lab(context.lab)
    if not lab.exists():
        raise LabError(f"there is no lab {context.lab!r}: start it with `hwlab --lab {context.lab} up`")
    return lab


def _host(lab: Lab, name: str) -> Host:
    if name not in lab.hosts:
        raise LabError(f"lab {lab.name} has no host {name!r}: choose one of {', '.join(lab.hosts)}")
    return lab.hosts[name]


def _status(lab: Lab) -> dict[str, Any]:
    hosts = [
        {
            "name": host.name,
            "role": str(host.role),
            "power": str(host.power.state()),
            "addresses": dict(host.addresses),
            "links": {
                network: str(link.state())
                for network, link in host.links.items()
                if host.power.state() is not PowerState.UNKNOWN
            },
        }
        for host in lab.hosts.values()
    ]
    disks = [{"name": disk.name, "device": disk.device, "wwid": disk.wwid} for disk in lab.disks.values()]
    return {"lab": lab.name, "driver": lab.topology.driver, "hosts": hosts, "disks": disks}


def main() -> None:
    """Entry point: errors become one line on stderr and an exit code."""
    try:
        cli()
    except LabError as error:
        click.echo(f"hwlab: {error}", err=True)
        if isinstance(error, (PreconditionError, TopologyError)):
            sys.exit(ExitStatus.CANNOT)
        sys.exit(ExitStatus.LOST if isinstance(error, LabLost) else ExitStatus.FAILED)
