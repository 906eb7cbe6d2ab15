"""The aims of the adaptive protection, and the steps for a full volume, judged by what clients and the status see."""

import itertools
import os
import random
import re
from dataclasses import replace

import pytest

from fencing import label
from fs.mount.snapshots import made_unix_s
from fs.mount.thin.changes import Amount, ChangeLog, Counted
from fs.mount.thin.protection import ADAPTIVE, NOTES_BYTES, Notes
from fs.mount.thin.space.blame import Blame
from fs.mount.thin.stored import decode_notes
from fs.nfs._writers import bytes_written
from tests.fs.mount.thin.space_model import DAY, HOUR, MIB, NEW_YEAR, SIZE_MIB, Volume

HOURS = {"nightly": (2,), "office": range(8, 17), "constant": range(24)}


class Work:
    """A client rewrites so many percent of the volume each day, and takes the files in turn."""

    def __init__(self, volume, percent, pattern="office"):
        self.volume, self.hours = volume, HOURS[pattern]
        self.hourly_mib, self.files = SIZE_MIB * percent / 100 / len(self.hours), itertools.cycle(list(volume.files))
        self.due, self.messages = 0.0, []

    def run(self, hours, each_hour=lambda: None):
        for _ in range(hours):
            each_hour()
            self.due += self.hourly_mib * (self.volume.now % DAY // HOUR in self.hours)
            self.volume.write(list(itertools.islice(self.files, int(self.due))))
            self.due %= 1
            self.volume.next_hour()
            usage = self.volume.snapshots.usage()
            kinds = [kind for kind in ("problem", "warning", "history_warning") if getattr(usage, kind)]
            self.messages.append((kinds, usage.evicted_unix_s))


def follow_step(volume):
    """Removes what the status names, and returns the MiB that it promised and that became free."""
    before = volume.snapshots.usage()
    name, older, mib = re.search(r"snapshot remove v1 (\w+)( --and-older)?.*?` frees (\d+) MiB", before.step).groups()
    names = list(volume.pool.catalog.devices)
    volume.pool.remove(names[: names.index(name) + 1] if older else [name])
    freed = volume.snapshots.usage().free_bytes - before.free_bytes
    volume.tend()
    return int(mib), freed // MIB


@pytest.mark.parametrize("pattern", HOURS)
def test_a_half_full_volume_with_15_percent_of_daily_change_never_fails_and_gets_one_message(pattern, monkeypatch):
    volume = Volume(monkeypatch, 49)
    (work := Work(volume, 15, pattern)).run(14 * 24)
    assert not volume.failed_writes
    assert [kinds for kinds, _ in itertools.groupby(kinds for kinds, _ in work.messages)] == [[], ["history_warning"]]
    announced, removed = (next(hour for hour, seen in enumerate(work.messages) if seen[part]) for part in (0, 1))
    assert removed - announced >= 20
    usage = volume.snapshots.usage()
    assert usage.history_days in (2, 3) and usage.full_in_days is None
    assert volume.now - made_unix_s(next(iter(volume.pool.catalog.devices))) > 1.5 * DAY


@pytest.mark.parametrize("day", [1, 10])
@pytest.mark.parametrize(
    ("damage", "pattern"), [("overwrite", "nightly"), ("overwrite", "constant"), ("deletion", "office")]
)
def test_the_files_from_before_a_total_loss_are_there_six_days_later(day, damage, pattern, monkeypatch):
    volume = Volume(monkeypatch, 49)
    (work := Work(volume, 15, pattern)).run((day - 1) * 24 + 13)
    name, files = volume.newest()
    assert files == volume.files and not volume.failed_writes
    volume.write(list(files), "attacker") if damage == "overwrite" else volume.delete(files)
    work.run(6 * 24 + 12, lambda: volume.now % DAY < HOUR and volume.fail_over())
    assert volume.has(name, files)
    work.run(24)
    volume.failed_writes.clear()
    work.run(2 * 24)
    assert not volume.failed_writes and not volume.has(name, files)


def test_a_volume_with_room_keeps_its_whole_schedule_without_a_message(monkeypatch):
    volume = Volume(monkeypatch, 49)
    (work := Work(volume, 2)).run(16 * 24 + 12)
    assert len(volume.pool.catalog.snapshots) == 24 + 13 and all(seen == ([], None) for seen in work.messages)


def test_files_that_change_every_hour_neither_fill_the_volume_nor_hide_an_overwrite(monkeypatch):
    volume = Volume(monkeypatch, 40)
    (work := Work(volume, 0)).run(5 * 24, rewrite := lambda: volume.write(range(25)))
    name, files = volume.newest()
    assert not volume.failed_writes
    volume.write(list(files), "attacker")
    work.run(6 * 24, rewrite)
    assert volume.has(name, files)


def test_a_short_schedule_does_not_expire_the_snapshot_before_a_burst(monkeypatch):
    volume = Volume(monkeypatch, 20, schedule="hourly=1")
    (work := Work(volume, 1)).run(4 * 24)
    name, files = volume.newest()
    volume.delete(files)
    work.run(7 * 24)
    assert volume.has(name, files)
    work.run(24)
    assert len(volume.pool.catalog.snapshots) == 1


@pytest.mark.parametrize("seed", sorted({15, *range(int(os.environ.get("SPACE_SEEDS", 4)))}))
def test_steady_change_growth_and_failovers_fail_no_write_and_a_burst_costs_no_snapshot(seed, monkeypatch):
    """With seed 15, the burst continues the nightly job at the same rate."""
    draw = random.Random(seed)
    full, growth = draw.randrange(25, 65), draw.choice((0, 0, 1))
    daily = draw.uniform(0.5, min(full / 4, (84 - full - 12 * growth) / 2.2))
    volume = Volume(monkeypatch, full, schedule=draw.choice(("hourly=24,daily=14", "hourly=6,daily=7,weekly=4")))
    work, new_files = Work(volume, daily, draw.choice([*HOURS])), itertools.count(SIZE_MIB)

    def each_hour():
        if draw.random() < 0.03:
            volume.fail_over()
        work.hourly_mib = SIZE_MIB * daily / 100 / len(work.hours) * draw.uniform(0.8, 1.1)
        if volume.now % DAY // HOUR == 12:
            volume.write(list(itertools.islice(new_files, growth * SIZE_MIB // 100)))

    work.run(draw.randrange(1, 11 * 24), each_hour)
    assert not volume.failed_writes
    name, files = volume.newest()
    victims, hours = draw.sample(list(files), len(files) * draw.choice((80, 100)) // 100), draw.choice((1, 2, 6))
    deletes, speed = draw.random() < 0.3, draw.choice((1, 8, SIZE_MIB))
    for hour in range(hours):
        volume.delete(victims[hour::hours]) if deletes else volume.write(victims[hour::hours], "attacker", speed)
        work.run(1, each_hour)
    work.run(7 * 24 - hours, each_hour)
    assert volume.has(name, files)


@pytest.mark.parametrize("speed", [1, 8, SIZE_MIB])
def test_the_clients_that_use_up_the_space_are_stopped_first_and_the_step_of_the_status_works(speed, monkeypatch):
    volume = Volume(monkeypatch, 60)
    Work(volume, 3).run(2 * 24 + 12)
    name, files = volume.newest()
    assert volume.write([0], "logger") and not volume.write(list(files)[1:], "first", speed)
    assert volume.write([SIZE_MIB], "logger"), "there is also room for a new file"
    for _ in range(20):
        assert volume.write([0], "logger")
        volume.tend()
        assert volume.snapshots.usage().problem.endswith("remaining space; it is read-only for first")
    assert not volume.write(list(files)[::-1], "second", speed)
    for _ in range(3):
        volume.fail_over()
        assert not volume.write(list(files)[::-1], "second", speed)
        volume.tend()
    usage = volume.snapshots.usage()
    assert usage.refuses_writes and usage.step.startswith("enlarge its disks")
    assert usage.step.endswith(f"An unusually large change followed snapshot {name}")
    promised, freed = follow_step(volume)
    assert promised == freed > 100 and not volume.snapshots.usage().problem and volume.write(range(60), "first")


def test_the_next_primary_stops_only_the_same_client_again(monkeypatch, caplog):
    volume = Volume(monkeypatch, 60)
    assert not volume.write(list(volume.files), speed=3)
    volume.fail_over()
    volume.tend()
    assert not volume.write(list(volume.files)[::-1], speed=SIZE_MIB)
    assert volume.refused == (False, {"c1"}) and "writes are refused" not in caplog.text


def test_the_status_promises_no_space_by_an_outdated_count_and_a_stopped_client_gets_a_new_one(monkeypatch):
    volume = Volume(monkeypatch, 60)
    volume.guard._count_again_s = float("inf")
    with monkeypatch.context() as slow:
        slow.setattr(volume.guard, "_count", lambda: None)
        assert not volume.write(list(volume.files))
    assert "frees" not in volume.snapshots.usage().step
    volume.tend()
    promised, freed = follow_step(volume)
    assert promised == freed > 100


def test_a_client_that_fills_the_volume_with_new_files_can_still_delete_them(monkeypatch):
    volume = Volume(monkeypatch, 50)
    volume.write(range(100))
    volume.next_hour()
    volume.now += 100
    assert not volume.write(range(SIZE_MIB, 2 * SIZE_MIB), speed=SIZE_MIB) and volume.refused == (False, frozenset())
    assert volume.snapshots.usage().problem.startswith("it is full")
    volume.delete(range(SIZE_MIB, 2 * SIZE_MIB))
    assert not volume.snapshots.usage().problem and volume.write(range(SIZE_MIB, SIZE_MIB + 200))


def test_days_that_will_not_fit_stay_but_the_status_names_the_switch_in_time(monkeypatch):
    volume = Volume(monkeypatch, 49, days=7)
    (work := Work(volume, 15)).run(36)
    usage = volume.snapshots.usage()
    assert re.match(r"it has room for 2 days of changes, but .* for 7 days", usage.warning) and not volume.failed_writes
    assert usage.full_in_days in (0, 1) and "`hactl volume snapshot protect v1 --adaptive`" in usage.step
    work.run(3 * 24)
    assert volume.failed_writes and not volume.pool.catalog.evicted_unix_s
    assert len(volume.pool.catalog.snapshots) < 10, "hourly snapshots expire although no new one is taken"
    assert re.search(r"--adaptive` .* frees up to \d{3} MiB", volume.snapshots.usage().step)
    volume.days = ADAPTIVE
    volume.tend()
    volume.failed_writes.clear()
    work.run(5 * 24)
    assert not volume.failed_writes


def test_the_status_says_when_growth_will_have_filled_the_volume(monkeypatch):
    volume, new_files = Volume(monkeypatch, 30), itertools.count(SIZE_MIB)
    (work := Work(volume, 1)).run(4 * 24, grow := lambda: volume.write([next(new_files)]))
    days = volume.snapshots.usage().full_in_days
    work.run((days - 1) * 24, grow)
    assert not volume.failed_writes
    work.run(3 * 24, grow)
    assert volume.failed_writes and "delete files" not in volume.snapshots.usage().step


def test_a_late_count_puts_a_change_after_the_snapshot_that_it_followed():
    log = ChangeLog().after_count([Counted(1, NEW_YEAR, 0)], 9000, NEW_YEAR + 5)
    later = [Counted(1 + hour, NEW_YEAR + hour * HOUR, 0) for hour in range(1, 6)]
    assert log.after_count([Counted(1, NEW_YEAR, 8000), *later], 1000, NEW_YEAR + 6 * HOUR).burst_onsets == (NEW_YEAR,)


def test_a_client_that_rewrites_the_same_blocks_is_not_blamed():
    blame = Blame().after({"logger": 900 * MIB}, 0, 1000).after({"logger": 901 * MIB, "copier": 40 * MIB}, 640, 1000)
    assert blame.culprits(10) == {"copier"}
    assert not Blame().after({"logger": 4096}, 640, 1000).culprits(10), "a program on the primary took the blocks"
    after_a_failure = blame.after({}, 0, 1000).after({"logger": 902 * MIB, "copier": 80 * MIB}, 640, 1000)
    assert after_a_failure.culprits(10) == {"copier"}


def test_the_bytes_of_a_client_are_added_up_over_its_exports(tmp_path):
    entry = "{}\tclient@{}\t55\n\tfh_stale: 0\n\tio_read: 7\n\tio_write: {}\n\n".format
    entries = entry("/a", "fd00::1", 10), entry("/a@b\\011", "10.0.0.2", 5), entry("/c", "fd00::1", 1)
    (tmp_path / "export_stats").write_text("# Version 1.1\n# Path Client Start-time\n#\tStats\n" + "".join(entries))
    assert bytes_written(tmp_path) == {"fd00::1": 11, "10.0.0.2": 5} and not bytes_written(tmp_path / "absent")


def test_a_full_log_of_changes_fits_into_the_notes_beside_the_holds():
    entries = tuple(Amount(NEW_YEAR + hour * HOUR, 1 << 28) for hour in range(23 * 24))
    log = ChangeLog(entries=entries, sizes=entries[:8], refusals=(NEW_YEAR,) * 23)
    devices = range(100000, 100128)
    notes = Notes(changes=log, holds=dict.fromkeys(devices, ("admin",)), read_unix_s=dict.fromkeys(devices, NEW_YEAR))
    notes = replace(notes, entered=tuple(devices), entered_known_from=1)
    assert decode_notes(notes.encode()) == notes and len(notes.encode()) < NOTES_BYTES // 2 - 1024
    assert ADAPTIVE == label.ADAPTIVE
