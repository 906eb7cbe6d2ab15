"""The requests between nodes, against the router and the decoder of the previous release."""

import json

import pytest

from fs.shared.decode import structure
from hactl.backup.requests import ManageBackup
from hactl.cluster import messages
from hactl.local_disks.requests import CheckClosedSessions, ClaimDisk
from hactl.notify.requests import DeliverNotice
from hactl.protocol.changes import ChangeSettings, Grow, TuneMirror, VolumeChange, to_json
from hactl.protocol.luns import CheckLuns
from hactl.protocol.nodes import RunTrial
from hactl.protocol.placement import MoveVolume
from hactl.protocol.volumes import EvictClient, GetClients, ProbeFromNode, RelayCommand, SetVolume, WriteStop
from hactl.snapshots.requests import ManageSnapshots
from tests.compatibility import previous_release

CHANGES = (
    ChangeSettings(volume="v1", clients=(), threads=9),
    Grow(volume="v1"),
    TuneMirror(volume="v", sites={"a": "x"}),
)
SENT = [
    (MoveVolume(volume="v1", by="ada"), 'LeaderRequest(verb="move", args={"volume": "v1", "by": "ada"})'),
    (ManageBackup(volume="v1", kind="restic"), 'BackupRequest(volume="v1", of="restic", action="show", after="")'),
    (CheckClosedSessions(wwid="naa.1"), 'ClosedSessionsQuery(wwid="naa.1")'),
    (CheckLuns(volume="v1"), 'LunsQuery(volume="v1", edit=LunEdit())'),
    (
        CheckLuns(volume="v1", joins=("a", "b"), leaves="c"),
        'LunsQuery(volume="v1", edit=LunEdit(joins=("a", "b"), leaves="c"))',
    ),
    (
        ClaimDisk(volume="v1", device="/dev/b", avoid=("a",), dry_run=True),
        'DiskClaim(volume="v1", device="/dev/b", network="", avoid=("a",), overwrite=False, keep=False, dry_run=True)',
    ),
    (
        ClaimDisk(volume="v1", overwrite=True),
        'DiskClaim(volume="v1", device="", network="", avoid=(), overwrite=True, keep=False, dry_run=False)',
    ),
    (GetClients(volume="v1"), 'ClientsRequest(volume="v1")'),
    (EvictClient(volume="v1", client="c, d", silent_s=2.5), 'ClientsRequest(volume="v1", evict="c, d", silent_s=2.5)'),
    (DeliverNotice(channel="mail", notice="null"), 'DeliveryRequest(channel="mail", notice="null")'),
    (ProbeFromNode(address="192.0.2.5/24"), 'AddressProbe(address="192.0.2.5/24")'),
    (WriteStop(volume="v1", force=True), 'RecordStop(volume="v1", force=True)'),
    (RelayCommand(by="ada", words="add 'a b'"), 'CommandQuery(by="ada", words=("add", "a b"), job=0, offset=0)'),
    (RelayCommand(job=7, offset=9), 'CommandQuery(by="", words=(), job=7, offset=9)'),
    (ManageSnapshots(volume="v1", verb="create", keep=3), 'SnapshotRequest(volume="v1", verb="create", keep=3)'),
    (RunTrial(session="s", act="a", wwid="", args={}), 'PreflightRequest(session="s", act="a", wwid="", args={})'),
    (
        RunTrial(session="", act="a", wwid="w", args={"k": "v"}),
        'PreflightRequest(session="", act="a", wwid="w", args={"k": "v"})',
    ),
    (
        SetVolume(change=to_json(CHANGES[0]), then_move=True),
        'VolumeChange(volume="v1", clients=(), threads=9, then_move=True)',
    ),
    (SetVolume(change=to_json(CHANGES[1])), 'VolumeChange(volume="v1", grow=True)'),
    (SetVolume(change=to_json(CHANGES[2])), 'VolumeChange(volume="v", sites={"a": "x"})'),
]  # fmt: skip
EXCHANGE = """
import json, sys
from hactl.cluster.messages import *
from hactl.protocol.changes import LunEdit
for body, source in json.loads(sys.argv[1]):
    own = eval(source.replace("(", "(ident='i', ", 1))
    assert decode(body) == own, (decode(body), own)
    print(json.dumps(encode(own)))
"""


def meaning(request):
    if isinstance(request, SetVolume):
        return structure(VolumeChange, json.loads(request.change)).request(), request.then_move
    return request


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return previous_release.unpack(tmp_path_factory.mktemp("release"))


def test_each_release_reads_the_requests_of_the_other(release):
    ours = [
        (messages.encode(messages.NodeRequest(ident="i", verb=request.VERB, args=request.to_args())), source)
        for request, source in SENT
    ]
    theirs = previous_release.run(release, EXCHANGE, json.dumps(ours)).splitlines()
    for (request, _), line in zip(SENT, theirs, strict=True):
        message = messages.decode(json.loads(line))
        assert (message.ident, message.verb) == ("i", request.VERB)
        assert meaning(type(request).from_args(message.args)) == meaning(request)


def test_the_previous_release_keeps_its_assignments_and_its_orders(release):
    assign = messages.Assign(term=3, volumes={})
    bodies = [
        messages.encode(each) for each in (assign, messages.Update(of="Assign", before="", after="a", assign=assign))
    ]
    program = "import json, sys; from hactl.cluster.messages import decode; a, b = map(decode, json.loads(sys.argv[1]))"
    assert (
        previous_release.run(release, f"{program}; print(a.stores_orders, b.assign == a)", json.dumps(bodies))
        == "True True"
    )
