"""What programs receive from a simulated cluster that loses a node: socket replies, `--json` output and metrics."""

import asyncio
import json
import re
import tempfile
from pathlib import Path
from unittest.mock import patch

from click.testing import CliRunner

from deploy.reference.metrics import _of_nodes
from hactl.api import exporter
from hactl.api.metrics import families
from hactl.cli.main import main
from hactl.monitor.probe import ProbedVolume, ProbeMetrics, Source
from hactl.protocol.codec import decode, encode
from hactl.protocol.metrics import NodeMetrics
from tests.hactl.config.examples import TEXT
from tests.sim.cluster import Cluster, seams
from tests.sim.world import World

KEYWORDS = ("schema", "state", "daemon", "wanted", "verdict", "kind", "phase", "fenced", "steps[].name", "phases.*")
"""Fields whose values a program compares. Of all other fields only the type is a fact."""
REQUESTS = (
    *("status", "nodes", "history", "history kind=all", "keys volume=v1", "explain lost=NODE"),
    *("watch", "events", "metrics"),
)
COMMANDS = (
    *("status", "volume list", "volume show v1", "node list", "node show NODE"),
    *("history", "keys v1", "explain NODE"),
)


def json_facts(subject, value, path=""):
    yield f"{subject} {path or '.'}"
    if value is not None:
        yield f"{subject} {path or '.'} {'number' if type(value) in (int, float) else type(value).__name__}"
    if isinstance(value, dict):
        for key, each in value.items():
            yield from json_facts(subject, each, f"{path}.{'*' if re.fullmatch('[nv][0-9]', key) else key}")
    elif isinstance(value, list):
        for each in value:
            yield from json_facts(subject, each, f"{path}[]")
    elif value not in (None, "") and path.endswith(tuple(f".{name}" for name in KEYWORDS)):
        yield f"{subject} {path} = {value}"


class SimulatedSocket:
    """Sends requests to the hactld of the leader."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.node = ""
        """The node that stands for NODE in requests and commands."""

    def run(self, ms):
        self.cluster.world.run_until(self.cluster.world.now + ms)

    def handlers(self):
        """Returns the type and the handler of each request, by its verb."""
        handlers = self.cluster.leader().daemon.handlers
        verbs = dict.fromkeys(handlers.router.kinds.values(), handlers.router.answer)
        return {kind.VERB: (kind, handler) for kind, handler in {**verbs, **handlers.streams()}.items()}

    def ask(self, verb, **args):
        kind, handler = self.handlers()[verb]
        work = handler(kind.from_args({"by": "root", **args}))
        reply = self._wait(self.cluster.leader().daemon, work if asyncio.iscoroutine(work) else anext(work))
        return json.loads(json.dumps(encode({} if reply is None else reply)))

    def _wait(self, daemon, work):
        tasks = []
        daemon.when_running(lambda: tasks.append(daemon.loop.create_task(work)))
        for _ in range(200):
            self.run(10)
            if tasks and tasks[0].done():
                return tasks[0].result()
        raise TimeoutError(work)

    def request(self, line):
        verb, *words = line.replace("NODE", self.node).split()
        reply = self.ask(verb, **dict(word.split("=") for word in words))
        yield from json_facts(f"reply {line}:", reply)

    def command(self, line, *more):
        with patch("hactl.protocol.client.exchange", lambda verb, args, _: [self.ask(verb, **args)]):
            words = line.replace("NODE", self.node).split()
            result = CliRunner().invoke(main, [*words, *more, "--json"], catch_exceptions=False)
        yield from json_facts(f"json hactl {line}:", json.loads(result.stdout))

    def everything(self):
        for line in REQUESTS:
            yield from self.request(line)
        for line in COMMANDS:
            yield from self.command(line)


def metric_facts(answer):
    """The answer gets the parts that the simulated cluster lacks."""
    status, result = answer["status"], {"v1": {"occasion": "", "text": "", "good": True, "unix_ms": 1}}
    witness = {"state": "idle", "luns": [], "used_by": []}
    exercise = dict.fromkeys(("window", "zone", "open", "waits")) | {"reads": result, "swaps": result}
    status |= {"witness": witness, "exercise": exercise}
    copy = {"percent": 1, "left_bytes": 1, "bytes_per_s": 1, "left_s": 1}
    status["volumes"][0] |= {"snapshot_age_s": 1, "copy": copy, "fault": "network"}
    answer["disks"]["v1"]["usage"] = {"size_bytes": 1, "free_bytes": 1, "files_free": 1, "errors": 0, "mirror": [1, 1]}
    for name, labels in samples(answer):
        family = re.sub("_(bucket|sum|count)$", "", name)
        yield from (f"metric {name}", f"metric {family}", f"metric {name} {{{','.join(sorted(labels))}}}")
        yield from (f"metric {name} {key}={labels[key]}" for key in ("cause", "result", "state", "le") if key in labels)
    # The reference fills every field, so it also has the metrics that only a real kernel supplies.
    for sample in (sample for metric in _of_nodes() for sample in metric.samples):
        yield from (f"metric {sample.name}", f"metric {sample.name} {{{','.join(sorted(sample.labels))}}}")


def samples(answer):
    probe = ProbeMetrics()
    ProbedVolume(Source.parse("v1=192.0.2.50:/"), probe)
    with patch.object(exporter, "KEY", Path(__file__)):
        node = [*families(decode(NodeMetrics, answer)), *exporter._key_age(), *exporter.processes({"hactld": 1})]
    for metric in (*exporter.of_cluster(node, "sim"), *probe.registry.collect()):
        yield from ((sample.name, sample.labels) for sample in metric.samples)


def scenario(socket):
    cluster = socket.cluster
    socket.run(4000)
    backup = next(host for host in cluster.hosts.values() if host not in (cluster.leader(), cluster.server("v1")))
    socket.node = backup.name
    yield from socket.everything()
    yield from socket.request("move volume=v1 node=NODE")
    socket.run(2000)
    backup.crash()
    socket.run(5000)
    yield from socket.everything()
    yield from metric_facts(socket.ask("metrics"))
    yield from socket.request("stop volume=v1")
    socket.run(2000)
    yield from socket.everything()
    for line in ("start volume=v1", "rescan", "drain", "resume"):
        yield from socket.request(line)
    yield from (f"request {verb}" for verb in socket.handlers())
    with tempfile.NamedTemporaryFile("w") as config:
        print(TEXT, file=config, flush=True)
        yield from socket.command("timing", "--config", config.name)


def answer_facts():
    world = World(1)
    with seams(world), patch("tests.sim.process.SimClient.pid", lambda self: 1, create=True):
        cluster = Cluster(world, writers=1)
        cluster.start()
        facts = set(scenario(SimulatedSocket(cluster)))
        cluster.bury()
    return facts
