"""Data that a release stored still opens. The code of each release wrote its samples in `stored/`; never edit them."""

import asyncio
import gzip
import json
import shutil
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from fencing import label
from fs import peers
from fs.adoption.layout import DataLayout
from fs.kernel import record
from fs.mount.mirror.model import Bitmap
from fs.mount.thin.stored import decode_notes, find_catalog
from fs.nfs.tracking import recorded
from fs.nfs.v3.monitored import Monitored
from fs.rules.syntax import table_of
from fs.shared.decode import structure
from hactl.backup.driver import backup_of
from hactl.backup.settings import BackupSettings
from hactl.cluster.history.store import History
from hactl.cluster.messages import OrderNumber
from hactl.config import storage_orders
from hactl.config.directive_store import Directives
from hactl.config.directives import MAINTENANCE, drain_of
from hactl.config.local_disks import local_disks
from hactl.config.orders import removed_volumes
from hactl.config.reboot_order import REBOOT, RebootOrder
from hactl.local_disks import plan
from hactl.local_disks._backing import Backing
from hactl.notify.driver import SETTINGS
from hactl.notify.ledger import merged
from hactl.notify.settings import NotifySettings
from hactl.protocol.codec import encode
from hactl.storage_checks.exercise import ExerciseRecord
from hactl.storage_checks.results import PreflightResults
from hactl.volume.record import Records
from nodewatch.config._identity import this_node
from nodewatch.config.parser import parse_config
from nodewatch.consensus import stable
from nodewatch.consensus.membership import change_from
from tests.hactl.conftest import PromptFiles

STORED = Path(__file__).parent / "stored"
FIRST, SECOND, THIRD, FOURTH = (STORED / release for release in ("e040837", "8e4190b", "0.2.0", "0.3.0"))
LOCAL_WWID = "naa.60014054ac710ac19c0ad692afbdb511"
LABELS = sorted(STORED.glob("*/label-*.bin"))
UNVERIFIED = [path for path in LABELS if path.parent in (FIRST, SECOND, THIRD, FOURTH, STORED / "0.4.0")]


@pytest.mark.parametrize("path", LABELS, ids=lambda path: path.stem)
def test_a_label_has_every_field_that_was_written(path):
    written = json.loads((path.parent / "labels.json").read_text())[path.stem.removeprefix("label-")]
    read = label.decode(path.read_bytes())
    found = json.loads(json.dumps(asdict(read)))
    assert written.pop("annex", {}).items() <= found["annex"].items() and written.items() <= found.items()
    assert label.decode(label.encode(read)) == read


@pytest.mark.parametrize("path", UNVERIFIED, ids=lambda path: path.stem)
def test_a_mirror_of_a_release_that_did_not_verify_its_copies_is_due_for_a_comparison(path):
    assert label.decode(path.read_bytes()).annex.compare_from == 1


def test_every_label_format_has_a_sample():
    offset = len(label.MAGIC)
    assert {path.read_bytes()[offset] for path in LABELS} == set(range(1, label.FORMAT + 1))


def test_the_catalog_of_a_snapshot_layer_is_found_and_its_order_is_understood():
    head = gzip.decompress((STORED / "0.4.0/snapshot-layer.gz").read_bytes())
    catalog = find_catalog(lambda offset, count: head[offset : offset + count])
    assert (catalog.layout.metadata, catalog.layout.data) == (((2, 163), (16384, 164)), ((165, 16219), (16548, 16220)))
    assert (catalog.live, catalog.devices, catalog.unlisted) == (4, {"20270101T000000Z": 5}, (6,))
    read = label.decode((STORED / "0.4.0/label-f11.bin").read_bytes())
    assert catalog.pending(read.snapshot_orders) == [(3, "restore", "20270101T000000Z")]
    assert table_of(read.clients, read.exports).quotas == {"/home": 500 << 30}


def test_a_volume_of_0_4_has_no_protection_and_stays_readable_for_0_5_0():
    read = label.decode((STORED / "0.4.0/label-f11.bin").read_bytes())
    assert (read.protect_days, read.format) == (label.UNPROTECTED, 12)


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_the_notes_of_a_snapshot_layer_open(release):
    notes = decode_notes((STORED / release / "snapshot-notes.json").read_bytes())
    assert (notes.holds, notes.read_unix_s, notes.discarded) == ({5: ("admin", "offsite")}, {5: 1798761600}, (3,))
    assert (notes.catalog_offset, notes.ballast_blocks, notes.damaged) == (65536, 128, False)


def test_the_rate_of_change_and_the_entered_snapshots_are_kept():
    notes = decode_notes((STORED / "0.6.0/snapshot-notes.json").read_bytes())
    assert [(entry.unix_s, entry.blocks) for entry in notes.changes.entries] == [(1798754400, 10), (1798758000, 700)]
    assert (notes.changes.refusals, notes.changes.open_blocks, notes.cushion_blocks) == ((1798759000,), 12, (16, 32))
    assert [notes.may_be_entered(device) for device in (3, 4, 5)] == [True, False, True]


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_the_settings_of_backups_and_notifications_and_what_was_reported_are_kept(release):
    directives = Directives(STORED / release / "var-lib-hactl", PromptFiles())
    restic, offsite = (BackupSettings.of(directives[backup_of("vu", kind)]) for kind in ("restic", "offsite"))
    assert (restic.destination("restic"), restic.forget) == ("sftp:backup@192.0.2.30:/v1", ["--keep-daily", "14"])
    assert (restic.variables["RESTIC_PASSWORD"], restic.ssh_key, restic.known_hosts) == ("secret", "key", "host key")
    assert (offsite.hosts[0].name, offsite.directory, offsite.target_keep) == ("192.0.2.31", "/var/backups/v1", 7)
    assert (offsite.at_s, offsite.every_s, offsite.since_unix_s) == (12600, 21600, 1798761600)
    settings = NotifySettings.of(directives[SETTINGS])
    assert settings.destinations() == {
        "mail": "admin@example.org through mail.example.org port 587 (TLS: starttls, user hactl)",
        "webhook": "https://example.org/...",
    }
    reported = {subject: each for subject, each in directives.known.items() if subject.endswith("mail 1")}
    ledger = merged(reported, settings.since_unix_s["mail"])
    assert [seen.problem.key for seen in ledger.open.values()] == ["node-unreachable - n1"]
    assert (settings.password, ledger.failovers) == ("secret", {"vu 2": 1798761700})


@pytest.mark.parametrize("path", sorted(STORED.glob("*/var-lib-hactl/directives.json")), ids=lambda at: at.parts[-3])
def test_directives_are_passed_on_as_they_were_stored(path):
    files = (path, *path.parent.glob("secrets.json"))
    stored = {subject: record for file in files for subject, record in json.loads(file.read_text()).items()}
    whole = {subject: {name: value for name, value in record.items() if value} for subject, record in stored.items()}
    assert {subject: each.record() for subject, each in Directives(path.parent, PromptFiles()).known.items()} == whole


def test_the_exports_in_a_label_keep_their_meaning():
    read = label.decode((THIRD / "label-f8.bin").read_bytes())
    exports = table_of(read.clients, read.exports).exports
    rules = {(each.path, each.directory, rule.client): set(rule.options) for each in exports for rule in each.access}
    assert rules == {
        ("/data/home", "/home", "*.example.org"): {"root_squash"},
        ("/data/home", "/home", "@staff"): {"ro", "anonuid=99", "all_squash", "root_squash"},
        ("/data/a b", "/a b", "192.0.2.0/24"): {"insecure", "root_squash"},
    }


def test_the_data_of_an_adopted_volume_is_found_in_the_same_place():
    read = label.decode((THIRD / "label-adopted.bin").read_bytes())
    [segment] = DataLayout.decode(read.data_wwids, read.data_map).segments
    assert (segment.sectors, segment.chunk, segment.stripes) == (4096, 128, (("naa.7", 2048), ("naa.8", 2048)))


def test_the_record_of_clients_opens():
    copy = record.decode((SECOND / "clients.bin").read_bytes())
    linux = {b"Linux NFSv4.2 c1": b""}
    assert (copy.number, recorded.decode(copy.content)) == (7, (linux, linux | {b"c\xe4": b"hash"}, {}))


def test_dormant_clients_nfsv3_hosts_and_resolved_names_are_kept():
    def content(name):
        return record.decode((THIRD / f"{name}.bin").read_bytes()).content

    assert recorded.decode(content("clients")) == ({b"c1": b""}, None, {b"c2": b"hash"})
    assert Monitored.decode(content("monitored")) == (5, {"192.0.2.21"}, {"2001:db8::1": b"c" * 16})
    seen = peers.Seen({("192.0.2.21", 800, 4045)}, {}, {"c1.example.org": ("192.0.2.21",)})
    assert peers.decode(content("peers")) == seen


def test_drains_and_maintenance_mode_stay_in_force():
    directives = Directives(THIRD / "var-lib-hactl", PromptFiles())
    end_ms = 1798500000000
    assert [directives[drain_of(number)].in_force(end_ms) for number in (1, 2)] == [False, True]
    assert [directives[MAINTENANCE].in_force(now_ms) for now_ms in (end_ms - 1, end_ms)] == [True, False]


def test_orders_that_hactld_finishes_by_itself_continue():
    directives = Directives(STORED / "0.4.0/var-lib-hactl", PromptFiles())
    change = storage_orders.pending_orders(directives.known)["vu"]
    assert (change.edit.joins, change.edit.leaves, change.before) == (("naa.4",), "naa.2", ("naa.1", "naa.2", "naa.3"))
    assert (change.begin_by_unix_ms, change.local, change.maintenance) == (1798900000000, ("naa.4",), (1, 2))
    assert storage_orders.ordered_moves(directives.known)["vu"].epoch == 7
    assert removed_volumes(directives.known) == {"gone": "v2"}
    reboot = RebootOrder.pending(directives[REBOOT], 0)
    assert (reboot.is_due("n2", "b2", 0), reboot.is_due("n1", "b1", 0)) == (True, False)


def test_changes_of_addresses_and_settings_and_the_counters_that_reveal_a_restore_are_kept():
    state = STORED / "0.4.0/var-lib-hactl"
    addresses, settings = map(change_from, json.loads((state / "changes.json").read_text()))
    assert addresses.addresses == {"n1": ("192.0.2.11", "198.51.100.11")}
    assert settings.settings == {"metrics.listen": '":9747"'}
    assert stable.from_text((state / "nodewatch.json").read_text()).peer_writes == ((1, 1798891158), (2, 1798891155))


def test_local_disks_keep_their_hosts_and_devices():
    state = FOURTH / "var-lib-hactl"
    disks = local_disks(Directives(state, PromptFiles()).known, {"n1": 1, "n2": 2, "n3": 3})
    assert [(disk.node, disk.leg) for disk in disks.values()] == [("n1", True), ("n2", True), ("n3", False)]
    assert (disks[LOCAL_WWID].address, disks[LOCAL_WWID].network) == ("10.77.2.11", "10.77.2.0/24")
    note = Backing(directory=state / "disks", boot="").notes()[LOCAL_WWID]
    assert (note.device, note.volume) == ("/dev/disk/by-id/dm-name-fallible", "v1")


def test_local_disks_keep_the_names_and_secrets_that_lio_and_open_iscsi_have_stored():
    config = SimpleNamespace(cluster=SimpleNamespace(uuid="CU"), numbers={"n1": 1})
    assert plan.target_of(LOCAL_WWID) == "iqn.2026-11.org.hactl:disk-0ac19c0ad692afbdb511"
    assert plan.credentials(config, bytes(32), LOCAL_WWID, "n1") == plan.Credentials(
        initiator="iqn.2026-11.org.hactl:cu.1",
        secret="1d5be121b5606f2e033faaacf47469ea",
        target_secret="4a4e79b933662e00251f670824c26804",
    )


def test_the_bitmap_of_a_large_mirror_marks_the_same_regions():
    bitmap = Bitmap.best_for(8 << 40)
    marked = bitmap.decode(gzip.decompress((FOURTH / "bitmap-8tib.bin.gz").read_bytes()))
    assert (bitmap.chunk_bytes, marked.bit_count(), marked >> 2_000_000, marked & 63) == (4 << 20, 2, 1, 32)


def test_started_volumes_withdrawals_and_the_last_boot_are_kept(tmp_path):
    records = Records(shutil.copytree(THIRD / "var-lib-hactl", tmp_path / "state"), THIRD / "run-hactl")
    assert (records.expected(), records.floor("v1"), records.held()["v1"].withdrawn) == ({"v1": "vu"}, 8, True)
    assert records.note_boot("second")


def test_the_lists_of_peers_open():
    first = peers.decode((FIRST / "peers.json").read_bytes())
    assert first.peers == {peers.TcpPeer("192.0.2.21", 800), peers.TcpPeer("2001:db8::1", 801)}
    second = peers.decode(record.decode((SECOND / "peers.bin").read_bytes()).content)
    assert second == peers.Seen({peers.TcpPeer("192.0.2.21", 800)}, {b"c1": peers.NfsClient("192.0.2.21", 3, 1)})


@pytest.mark.parametrize("release", [FIRST, SECOND], ids=lambda path: path.name)
def test_votes_promises_and_epochs_are_kept(release):
    state = release / "var-lib-hactl"
    votes = stable.from_text((state / "nodewatch.json").read_text())
    assert (votes.term, votes.voted_for, votes.promises, votes.revoked) == (3, 2, ((1, 2, 3),), 7)
    assert (votes.witness, votes.joined) == ({"naa.9": 4}, True)
    assert Records(state, release / "run-hactl").floor("v1") == 8


def test_a_volume_that_an_older_hactld_held_is_adopted():
    held = Records(SECOND / "var-lib-hactl", SECOND / "run-hactl").held()["v1"]
    assert (held.key, held.order, held.wait_until_ms) == (0x42EA100100000008, OrderNumber(term=3, number=2), 5)
    assert held.label == label.decode((SECOND / "label-f4.bin").read_bytes())


@pytest.mark.parametrize("file", [*FIRST.rglob("*history.jsonl"), *SECOND.rglob("*history.jsonl")])
def test_a_history_keeps_every_entry(file, tmp_path):
    shutil.copy(file, tmp_path)
    history = History(tmp_path / "cluster-history.jsonl", PromptFiles(), tmp_path / "history.jsonl")
    read = asyncio.run(history.read(kind=""))
    written = [json.loads(line) for line in file.read_text().splitlines()]
    assert written and all(any(entry.items() <= each.items() for each in encode(read)) for entry in written)


def test_the_other_state_files_of_the_first_release_open():
    state = FIRST / "var-lib-hactl"
    assert [change_from(each).version for each in json.loads((state / "changes.json").read_text())] == [2, 3, 4]
    exercise = structure(ExerciseRecord, json.loads((state / "exercise.json").read_text()))
    assert (exercise.reads["v1"].good, exercise.swaps["v1"].good, exercise.next_mb) == (True, False, {"v1": 64})
    assert PreflightResults(state).of("naa.1").risk == "persistence"


def test_the_configuration_of_the_first_release_loads():
    text = (FIRST / "hactl.toml").read_text()
    config = parse_config(text)
    assert (config.timing.lease_ms, config.watchdog, config.fencing.distrust) == (1700, "/dev/watchdog0", ("v2",))
    named_by_address = parse_config(text.replace('"n2"', '"192.0.2.12"'))
    assert [node.name for node in named_by_address.nodes] == ["n1", "192.0.2.12"]


def test_a_renamed_host_remains_the_node_that_it_recorded():
    config = replace(parse_config((FIRST / "hactl.toml").read_text()), uuid="212d45e5-84e8-4b87-908c-9520e234c02b")
    config = replace(config, this="", nodes=(replace(config.nodes[0], name="renamed", number=3),))
    assert this_node(config, STORED / "0.4.0/var-lib-hactl").name == "renamed"
