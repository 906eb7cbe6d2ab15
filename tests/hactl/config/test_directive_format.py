"""This release and the code of release 0.5.0 read the same records, and agree on which of two is newer."""

import json
import random
from dataclasses import fields, replace

import pytest

from fs.shared.decode import DecodeError
from hactl.backup.settings import BackupSettings
from hactl.config.directive_format import ENVELOPE, VALUE_FIELDS
from hactl.config.directives import Directive, DirectiveValue
from hactl.config.local_disks import SharedDisk
from hactl.config.orders import ConfirmedOff, Fence, StandbyOrder, VolumeOrder, removal
from hactl.config.reboot_order import RebootOrder
from hactl.config.storage_orders import SettingsOrder, StorageOrder
from hactl.notify.ledger import Ledger
from hactl.notify.settings import NotifySettings
from tests.compatibility import previous_release

VALUES = [
    Fence(power=True),
    StandbyOrder(boot="b"),
    ConfirmedOff(generation=5, life=4),
    VolumeOrder(wanted="started", label_seq=3, source="n1", target="n2", cause="why", unhurried=True, removed=""),
    SharedDisk(host=2, address="192.0.2.2", network="192.0.2.0/24", leg=True),
    StorageOrder(before=("naa.1",), begin_by_unix_ms=7, maintenance=(1, 2)),
    SettingsOrder(epoch=7, wanted="started"),
    RebootOrder(boots={"n2": "b2", "n1": "b1"}),
    BackupSettings(variables={"RESTIC_PASSWORD": "sécret"}),
    NotifySettings(password="secret"),
    Ledger(since_unix_s=1, replaces={"notify mail 1": (1, 2)}),
]
DETAILS = ['{"a": 1}', '{"a":1}', '{"b": 1, "a": null}', '{"host": "h"}', '{"host": 1}', '{"details": "x"}']
DETAILS += ["{}", "[]", "{"]
SORT = """
import json, sys
from hactl.config.directives import Directive
from nodewatch.decode import structure
directives = structure(list[Directive], json.load(open(sys.argv[1])))
print(sorted(range(len(directives)), key=directives.__getitem__))
"""
READ_ORDERS = """
import json, pathlib, sys
from hactl.config import local_disks, orders, reboot_order, storage_orders
from hactl.config.directives import Directives
known = Directives(pathlib.Path(sys.argv[1]), None).known
in_force = orders.orders_in_force(known, {"n2": 2}, 0)
print(json.dumps([
    in_force["fence 2"].power,
    in_force.pending("u").target,
    storage_orders.removed_volumes(known),
    local_disks.local_disks(known, {"n2": 2})["w"].node,
    storage_orders.pending_orders(known)["u"].before,
    storage_orders.ordered_moves(known)["u"].epoch,
    list(reboot_order.RebootOrder.pending(known["reboot"], 0).boots),
]))
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return previous_release.unpack(tmp_path_factory.mktemp("release"))


def records(count):
    """Each has few fields, so that many pairs differ only in a late one."""
    draw, choices = random.Random(1), {int: [1, 2], bool: [True], str: ["a", "b"]}
    defaults = {name: getattr(Directive(), name) for name in ENVELOPE if name not in ("lasts_ms", "spent_ms")}
    values = {name: choices[type(default)] for name, default in (defaults | VALUE_FIELDS).items()}
    values["details"] = DETAILS
    made = ({name: draw.choice(values[name]) for name in draw.sample(sorted(values), 2)} for _ in range(count))
    return [*made, *({"details": text, "host": 2} for text in DETAILS), *({"details": text} for text in DETAILS)]


def test_a_record_of_any_subject_is_passed_on_unchanged():
    assert [Directive.from_record(record).record() for record in records(1000)] == records(1000)


def test_both_releases_order_the_directives_alike(old, tmp_path):
    (path := tmp_path / "records.json").write_text(json.dumps(records(1000)))
    directives = [Directive.from_record(record) for record in records(1000)]
    order = sorted(range(len(directives)), key=directives.__getitem__)
    assert json.loads(previous_release.run(old, SORT, path)) == order


def test_release_0_5_0_reads_the_orders_of_this_one(old, tmp_path):
    fence, _, _, move, disk, luns, settings, reboot, *_ = VALUES
    values = {"fence 2": fence, "volume u": replace(move, removed=None), "disk w": disk, "luns u": luns}
    values |= {"settings u": settings, "reboot": reboot}
    known = {subject: value.stored() for subject, value in values.items()}
    known["volume gone"] = removal(Directive(), "v2")
    (path := tmp_path / "directives.json").write_text(json.dumps({key: each.record() for key, each in known.items()}))
    read = json.loads(previous_release.run(old, READ_ORDERS, path))
    assert read == [True, "n2", {"gone": "v2"}, "n2", ["naa.1"], 7, ["n2", "n1"]]


def test_the_copy_that_release_0_5_0_passes_on_is_replaced_by_the_one_with_the_duration():
    whole = Fence(power=True).stored().lasting(5000, now_unix_ms=1)
    assert replace(whole, spent_ms=1) > whole > replace(whole, lasts_ms=0)


@pytest.mark.parametrize("value", [*VALUES, *(type(value)() for value in VALUES)], ids=repr)
def test_a_value_reaches_the_other_nodes_as_its_issuer_has_it(value):
    received = Directive.from_record(json.loads(json.dumps(value.stored("root").record())))
    assert received == value.stored("root") and type(value).of(received) == value


def test_a_field_that_has_a_place_in_the_record_has_its_default():
    classes = DirectiveValue.__subclasses__()
    placed = [(field.name, field.default) for each in classes for field in fields(each) if field.name in VALUE_FIELDS]
    assert placed and all(repr(default) == repr(VALUE_FIELDS[name]) for name, default in placed)


def test_a_damaged_value_orders_nothing_and_a_damaged_record_is_refused():
    assert RebootOrder.of(Directive.from_record({"on": True, "details": '{"boots": 3}'})) == RebootOrder()
    for record in ({"host": "2"}, {"term": -1}, {"on": 1}, []):
        with pytest.raises(DecodeError):
            Directive.from_record(record)
