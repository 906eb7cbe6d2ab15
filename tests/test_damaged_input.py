"""Seeded property tests: a parser returns a usable value or its own error, whatever was damaged in its input."""

import asyncio
import json
import re
import shutil
from contextlib import suppress
from types import SimpleNamespace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fs.mount.lvm import metadata, on_disk
from fs.nfs.v3.wire import portmap, questions, rpc
from fs.nfs.v3.wire._mount import MountProtocol
from fs.nfs.v3.wire._nsm import NsmProtocol
from hactl.cluster.history.store import History
from hactl.config.directive_store import Directives
from hactl.errors import HaError
from hactl.local_disks._backing import Backing
from hactl.storage_checks.results import PreflightResults
from hactl.volume.record import Records
from nodewatch.consensus import stable
from tests.compatibility.test_stored_data import FIRST, FOURTH, SECOND, THIRD
from tests.fs.mount import test_lvm_tables as lvm
from tests.hactl.conftest import PromptFiles

seeded = settings(derandomize=True)
_VALUE = re.compile(r'"[^"]*"(?!:)(?=\s*[,}\]\n])|(?<=[ \[])[0-9]+\b|true|false|null')
_OTHER_VALUES = ("-1", "0", "7", "1.5", '""', '"x"', '"{x}"', "[]", "[1]", "{}", "null", "true")


@st.composite
def damaged(draw, text):
    """A value has another type or size, or a piece is missing or repeated."""
    if draw(st.integers(0, 3)):
        start, end = draw(st.sampled_from([found.span() for found in _VALUE.finditer(text)]))
        return text[:start] + draw(st.sampled_from(_OTHER_VALUES)) + text[end:]
    places = st.integers(0, len(text))
    return text[: draw(places)] + text[draw(places) :]


@seeded
@given(damaged(lvm.TEXT))
def test_lvm_metadata_give_well_formed_tables_or_are_left_to_lvm(text):
    assert metadata.without_move(text) is None
    with suppress(ValueError):
        for device in lvm.devices(text).values():
            assert all(type(sectors) is int and sectors > 0 for sectors, _ in device.targets)
            assert all(
                re.fullmatch(r"[a-z-]+( (\d+|P|/dev/[ab]|\{hactl_[\w-]+\}))+", line) for _, line in device.targets
            )


@seeded
@given(st.integers(0, len(lvm.disk())), st.binary(min_size=1, max_size=16))
def test_a_damaged_physical_volume_never_gives_other_metadata(at, noise):
    content = lvm.disk()
    content[at : at + len(noise)] = noise
    with suppress(ValueError):
        assert lvm.read(content) == on_disk.PhysicalVolume(lvm.UUIDS["/dev/a"], lvm.TEXT)


def tell(question):
    """The privileged side ends a parser that sends an invalid question, so no packet may cause one."""
    assert questions.decode(line := questions.encode(1, question), [type(question)]) == (1, question)
    assert len(line) <= questions.LINE_BYTES_MAX


async def ask(question):
    tell(question)
    return {questions.MountPath: [13], questions.MonitorHost: [True, 3]}.get(type(question), "")


_TEXTS = st.text() | st.sampled_from(["192.0.2.1", "fe80::1%eth0", "::ffff:192.0.2.1", "udp6", "\x01" * 1024])
_NUMBERS = st.integers(0, 2**32 - 1) | st.sampled_from([1, 6, 17, portmap.NLM])
_FIELDS = st.lists(_TEXTS.map(rpc.text) | _NUMBERS.map(rpc.numbers) | st.binary().map(rpc.opaque), max_size=4)
XDR = st.builds(lambda fields, zeros: b"".join(fields) + bytes(zeros), _FIELDS, st.sampled_from([0, 1, 40]))


@seeded
@given(arguments=XDR, credential=XDR, host=st.sampled_from(["127.0.0.1", "2001:db8::1"]), cut=st.integers(0, 60))
@example(arguments=rpc.text("fe80::1%eth0") + bytes(40), credential=b"", host="127.0.0.1", cut=0)
def test_every_call_to_an_nfs3_helper_gets_its_reply_and_asks_only_valid_questions(arguments, credential, host, cut):
    async def call_all():
        side, caller = SimpleNamespace(ask=ask, tell=tell), rpc.RpcCaller(host, 700, host, "udp")
        mapper = portmap.PortMapper(["3"], lambda: None)
        for program in (mapper.program, MountProtocol(side).program, NsmProtocol(side, 3).server.program):
            for version, procedures in program.versions.items():
                for procedure in (*procedures, 99):
                    head = rpc.numbers(77, 0, 2, program.number, version, procedure, rpc.AUTH_SYS)
                    message = head + rpc.opaque(credential[:400]) + bytes(8) + arguments
                    reply = await rpc.answer(program, message, caller)
                    assert reply.startswith(rpc.numbers(77, 1)) and len(reply) % 4 == 0
                    assert (await rpc.answer(program, message[:cut], caller) or reply)[:8] == reply[:8]

    asyncio.run(call_all())


@seeded
@given(XDR, st.sampled_from(["192.0.2.1", "2001:db8::1"]))
def test_the_reply_of_a_clients_port_mapper_gives_a_port_or_none(body, host):
    _, reader = rpc.result(rpc.numbers(77, 1, 0, 0, 0, 0) + body)
    assert 0 < (portmap.statd_port(host, reader) or 1) < 1 << 16


def votes(path):
    with suppress(stable.StableCorrupt):
        found = stable.from_text(path.read_text())
        assert type(found.term) is int and stable.from_text(stable.to_text(found)) == found


def directives(path):
    records = [found.record() for found in Directives(path.parent, PromptFiles()).known.values()]
    assert all(type(record.get("term", 0)) is type(record.get("host", 0)) is int for record in records)


def epoch(path):
    with suppress(HaError):
        assert Records(path.parents[1], path).floor("v1") == json.loads(path.read_text())["epoch"] >= 0


def started(path):
    assert all(type(uuid) is str for uuid in Records(path.parent, path).expected().values())


def handles(path):
    for held in Records(path, path.parents[1]).held().values():
        assert {type(number) for number in (held.key, held.epoch, held.wait_until_ms, held.order.term)} == {int}


def disks(path):
    notes = Backing(directory=path.parent, boot="").notes().values()
    assert all(type(note.device) is type(note.volume) is str for note in notes)


def preflight(path):
    with suppress(HaError):
        assert type(PreflightResults(path.parents[1]).of("naa.1").risk) is str


def history(path):
    entries = asyncio.run(History(path, PromptFiles(), path.with_name("absent")).read(kind=""))
    assert all(type(entry.number) is int for entry in entries)


STATE_FILES = {
    votes: (SECOND, "nodewatch.json"),
    directives: (FOURTH, "directives.json"),
    epoch: (THIRD, "record/v1.json"),
    started: (THIRD, "started-volumes.json"),
    handles: (THIRD, "volumes/v1.json"),
    disks: (FOURTH, "disks/*.json"),
    preflight: (FIRST, "preflight/*.json"),
    history: (SECOND, "cluster-history.jsonl"),
}


@pytest.mark.parametrize("check", STATE_FILES)
def test_a_damaged_state_file_is_refused_or_has_values_of_the_right_types(check, tmp_path):
    release, name = STATE_FILES[check]
    [path] = shutil.copytree(release, tmp_path / "state").rglob(name)

    @seeded
    @given(damaged(path.read_text().strip()))
    def read(text):
        path.write_text(text)
        check(path)

    read()
