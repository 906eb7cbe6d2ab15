"""The Cockpit page in Chromium. The tests of one Debian release share a lab, and run in their order."""

import json
import re
import shlex
import statistics
import time
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from hwlab.bench.measurement import Measurement
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.pauses.many_volumes import add_mirrors
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import serve, start_cluster, status, wait_for_leader, wait_until
from tests.lab.browser import ADMIN, GUEST, PASSWORD, chromium_in, cockpit_on, install_cockpit, logged_in
from tests.lab.labs import WEBHOOK, fresh_lab, history, server
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.alone]
"""The browser needs the place of a second lab."""

FOLLOWS_S, CPU_PERCENT = 3, 5
"""The page must show a change within this time of the status, and may cost this share of a core."""
HOSTILE = "<img src=x onerror=alert(1)> \"a\" 'b' $(touch pwned);`c`"
WELL = "Nothing is wrong. Volume v1 is served."
LOAD_DIRECTORY = "/var/lib/hactl/load/"
CPU_TICKS = """for pid in $(pgrep -f '[c]ockpit|[h]actl.cli.main|[h]actl.daemon'); do
    sed 's/.*) //' /proc/$pid/stat | cut -d' ' -f12-15
done"""
WEEK = """import math, random, sys, time
from pathlib import Path
from hactl.usage import week
from hactl.usage.tally import Tally

uuid, scale, name = sys.argv[1], float(sys.argv[2]), sys.argv[3]
now, draw = int(time.time()) // 60, random.Random(1)
for minute in [*range(now - 10_080, now - 4000), *range(now - 3700, now - 30)]:
    day, age = max(0.02, math.sin((minute % 1440 - 360) * math.pi / 720)), (now - minute) / 10_080
    night = 60 <= minute % 1440 < 130
    clients = {
        "10.77.1.101": tuple(int(scale * day * each) for each in (draw.uniform(1, 9) * 2**28, 2**28, 9000)),
        "10.77.1.102": (0, int(scale * night * 2**32), int(scale * night * 4000)),
        "10.77.1.103": (0, 0, 12 + int(scale * day * draw.uniform(1, 2) * 30_000)),
    }
    total, load = tuple(map(sum, zip(*clients.values()))), 1 + scale * (day + 4 * night)
    tally = Tally(
        unix_s=minute * 60, seconds=60, total=total, disk=(100, int(40 * load), 100, int(150 * load)), clients=clients,
        space=(460 << 20, int((330 - 250 * age * scale) * 2**20), int(scale * (20 + minute % 1440 / 50) * 2**20)),
        exports={"/": total}, names={"10.77.1.101": "build1", "10.77.1.102": "backup", "10.77.1.103": name},
    )
    week.add(Path("/run/week", uuid), tally)
"""
"""Writes a made-up week with a gap, because no test can wait for a real one."""


@pytest.fixture(scope="class", params=["debian12", "debian13"])
def site(request, tmp_path_factory):
    """The page is open on n3, which has only the mirror witness."""
    work = tmp_path_factory.mktemp("cockpit")
    with fresh_lab("cockpit", write_topology(work, request.param, "volume.snapshots = true")) as lab:
        wait_for_leader(start_cluster(lab, print))
        install_cockpit(node := lab.hosts["n3"], work)
        with chromium_in(lab, work) as browser, logged_in(browser, node) as page:
            yield SimpleNamespace(lab=lab, node=node, page=page, browser=browser, work=work, system=request.param)


def volume(site):
    return status([site.node])["volumes"][0]


def follows(condition, locator, text):
    """Waits for a change in the status, and then for the page."""
    wait_until(condition, f"the status behind {text!r}", 180)
    began_s = time.monotonic()
    wait_until(lambda: text in "".join(locator.all_inner_texts()), f"the page to show {text!r}", 60, every_s=0.05)
    print(f"the page showed {text!r} {(lag_s := time.monotonic() - began_s):.2f} s after the status")
    assert lag_s <= FOLLOWS_S


def watchers(node):
    return node.sh("pgrep -fc '[h]actl.cli.main watch'", check=False)


def commands(node, words):
    """Returns the process IDs of the hactl commands that begin with these words."""
    return node.sh(f"pgrep -f '[h]actl.cli.main {words}'", check=False).split()


def assert_cheap(page, node):
    """Compares periods in which the page is open with those in which a tab of the browser hides it."""

    def percent(*, hidden):
        page.frame.evaluate(
            """hidden => { Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
                           document.dispatchEvent(new Event("visibilitychange")); }""",
            hidden,
        )
        wait_until(lambda: watchers(node) == str(int(not hidden)), "the page to follow its visibility")
        expect(page.frame.locator(".picture")).to_have_count(int(not hidden))
        script = f"cut -d' ' -f1 /proc/uptime; {CPU_TICKS}; sleep 10; echo -; cut -d' ' -f1 /proc/uptime; {CPU_TICKS}"
        before, after = ([float(word) for word in part.split()] for part in node.sh(script).split("-"))
        return (sum(after[1:]) - sum(before[1:])) / (after[0] - before[0])

    costs = sorted(-percent(hidden=True) + percent(hidden=False) for _ in range(5))
    print(f"an open page costs {node.name} {statistics.median(costs):.1f} % ({costs[0]:.1f} to {costs[-1]:.1f})")
    assert statistics.median(costs) <= CPU_PERCENT


class TestOnStockHosts:
    def test_the_first_volume_appears(self, site):
        page = site.page
        expect(page.summary).to_have_text("Nothing is wrong. There are no volumes.")
        page.examine(f"{site.system}-no-volumes")
        serve(site.lab, print)
        expect(page.summary).to_have_text(WELL)
        expect(page.place("v1", server(site.lab).name)).to_have_text("ServesLeg: complete")
        expect(page.place("v1", "n3")).to_have_text("Mirror witness")
        page.examine(f"{site.system}-healthy", all_styles=True)

    def test_a_volume_is_moved(self, site):
        page, target = site.page, volume(site)["next"]
        page.visit("v1")
        page.visit("Week")
        expect(page.card("Load and space")).to_contain_text(re.compile("no figures yet|Throughput"))
        page.examine(f"{site.system}-week-empty", all_styles=True)
        page.plan("Move…")
        page.examine(f"{site.system}-plan", all_styles=True)
        assert volume(site)["server"] != target
        page.dialog.get_by_role("button", name="Move").press("Enter")
        follows(lambda: volume(site)["server"] == target, page.place("v1", target), "Serves")
        expect(page.dialog).to_contain_text(f"Done.volume v1 is served by {target}")
        page.window.keyboard.press("Escape")
        expect(page.frame.get_by_role("button", name="Move…")).to_be_focused()
        assert [entry["by"] for entry in history(site.node) if entry.get("command") == f"move v1 {target}"] == [
            f"{ADMIN} on n3"
        ]

    def test_names_from_outside_are_text_and_the_mount_command_works(self, site):
        page, client = site.page, site.lab.hosts["c1"]
        path = f"/{HOSTILE}"
        site.node.sh('hactl export add v1 "$1" "10.77.1.0/24(rw,no_root_squash)" --quota 20M', path, timeout_s=120)
        row = page.card("Exports").locator("tr", has_text=HOSTILE)
        expect(row).to_contain_text("20.0 MiB")
        command = row.locator("code").inner_text()
        assert shlex.split(command)[-2] == f"10.77.1.50:{path}"
        client.sh('umount /mnt/v1 && echo "$1" >/proc/sys/kernel/hostname', HOSTILE)
        client.sh(f"cd /run && {command} && echo text >/mnt/file && umount /mnt && ! test -e pwned", timeout_s=120)
        assert server(site.lab).sh('cat "/srv/v1/export$1/file"', path) == "text"
        serve(site.lab, print)
        page.frame.get_by_role("button", name="Read the lists again").click()
        expect(page.card("Clients")).to_contain_text("<img src=x onerror=alert(1)>")
        page.frame.evaluate("name => { location.hash = `#/volume/${encodeURIComponent(name)}`; }", HOSTILE)
        expect(page.card(f"Volume {HOSTILE}")).to_contain_text("No node reports a volume")
        page.visit("Overview")
        page.visit("v1")
        expect(row).to_be_visible()
        assert page.frame.locator("img").count() == 0

    def test_the_copy_of_the_exports_that_udev_has_keeps_no_volume_busy(self, site):
        """Only a stock host runs systemd-udevd in a mount namespace of its own."""
        mounts = server(site.lab).sh('cat "/proc/$(systemctl show --value -p MainPID systemd-udevd)/mountinfo"')
        assert re.search(r" /export /run/hactl/nfs/v1/exports/\S+ .* - ext4 ", mounts), mounts
        assert "udevd" not in site.node.sh("hactl volume move v1 --plan 2>&1", timeout_s=120)

    def test_snapshots_are_taken_and_held_and_their_space_is_shown(self, site):
        page, client = site.page, site.lab.hosts["c1"]
        site.node.sh("hactl volume snapshot protect v1 --days 0", timeout_s=120)
        client.sh("dd if=/dev/urandom of=/mnt/v1/data bs=1M count=60 conv=fsync", timeout_s=120)
        for _ in range(4):  # Without --keep-all, the fourth would replace the first.
            page.plan("Take a snapshot…")
            page.confirm()
        client.sh("dd if=/dev/urandom of=/mnt/v1/data bs=1M count=30 conv=fsync,notrunc", timeout_s=120)
        expect(page.card("Snapshots").locator("tr", has_text="Manually")).to_have_count(4)
        page.plan("Hold…")
        page.confirm()
        expect(page.card("Snapshots")).to_contain_text("Protected: held (admin)")
        expect(page.card("Snapshots")).to_contain_text(re.compile(r"hactl volume snapshot release v1 \w+ --tag admin"))
        rows = json.loads(site.node.sh("hactl volume snapshot list v1 --json", timeout_s=120))
        assert [row["holds"] for row in rows if not row["scheduled"]] == [[], [], [], ["admin"]]
        expect(page.card("Space")).to_contain_text(re.compile(r"Files: 6\d\.\d MiBSnapshots: 3\d\.\d MiB"))

    def test_a_backup_is_run(self, site):
        page, servers = site.page, [site.lab.hosts[name] for name in ("n1", "n2")]
        install_packages([*servers, site.node], ["restic"], site.work / "restic")
        script = "echo secret >/run/key; hactl volume backup set-restic v1 /srv/restic --password-file /run/key"
        server(site.lab).sh(f"{script} --no-probe", timeout_s=300)
        page.frame.get_by_role("button", name="Read the lists again").click()
        page.plan("Run now…")
        page.dialog.get_by_role("button", name="Run").click()
        page.dialog.get_by_role("button", name="Close").click()
        expect(page.dialog).to_contain_text(re.compile("It failed.*repository", re.DOTALL))  # It has opened again.
        page.window.keyboard.press("Escape")
        server(site.lab).sh("hactl volume backup restic v1 init", timeout_s=300)
        page.plan("Run now…")
        assert "the restic copy of volume v1 is complete" in page.confirm()
        expect(page.card("Backups")).not_to_contain_text("Never")
        assert server(site.lab).sh("ls /srv/restic/snapshots")
        page.examine(f"{site.system}-volume", all_styles=True)

    def test_a_command_that_is_killed_has_an_unknown_outcome(self, site):
        page, node = site.page, site.node
        page.plan("Run now…")
        page.dialog.get_by_role("button", name="Run").click()
        wait_until(lambda: commands(node, "volume backup run"), "the command to start", 60, every_s=0.1)
        node.sh(f"kill -KILL {' '.join(commands(node, 'volume backup run'))}")
        expect(page.dialog).to_contain_text("The outcome is unknown.")
        page.window.keyboard.press("Escape")

    def test_a_busy_node_runs_one_list_at_a_time_and_keeps_its_lists(self, site):
        page, node = site.page, site.node
        page.visit("Overview")
        [watcher] = commands(node, "watch")
        node.sh("systemd-run --unit=busy sh -c 'for n in 1 2 3 4; do while :; do :; done & done; wait'")
        try:
            page.visit("v1")
            counts = []

            def is_read():
                counts.append(len(commands(node, "")) - 1)
                return page.card("Exports").count() and "Reading…" not in page.frame.locator("main").inner_text()

            wait_until(is_read, "all lists", 300)
            assert max(counts) == 1
            read = page.card("Exports").inner_text()
            node.sh(f"kill -STOP {watcher}")
            expect(page.summary).to_contain_text("the state of the cluster is unknown")
            expect(page.frame.locator("main")).to_contain_text("may be very busy")
            node.sh(f"kill -CONT {watcher}")
            expect(page.card("Exports")).to_be_visible()
            assert page.card("Exports").inner_text() == read and watcher in commands(node, "watch")
        finally:
            node.sh(f"systemctl stop busy; kill -CONT {watcher}")

    def test_a_drain_maintenance_mode_and_a_test_message(self, site):
        page, client, old = site.page, site.lab.hosts["c1"], server(site.lab).name
        page.visit("Overview")
        for button, holds in (
            (f"Drain… {old}", lambda state: state["volumes"][0]["server"] != old),
            (f"Resume… {old}", lambda state: not any(node["drained"] for node in state["nodes"])),
            ("Maintenance mode…", lambda state: state["maintenance"]),
            ("End maintenance mode…", lambda state: not state["maintenance"]),
        ):
            page.plan(button)
            assert not holds(status([site.node]))
            print(page.confirm())
            assert holds(status([site.node]))
            if button == "Maintenance mode…":
                page.visit("v1")
                expect(page.card("Problems")).to_contain_text("maintenance mode is on")
                assert "`" not in page.frame.locator(".problems").inner_text()
                page.visit("History")
                expect(page.frame.locator(".takeover").first).to_contain_text(f"{old} is drained by {ADMIN} on n3")
                page.visit("Overview")
        page.plan("Send a test message…")
        expect(page.dialog).to_contain_text("This is not possible: notifications are off")
        expect(page.dialog.get_by_role("button", name="Send")).to_be_disabled()
        page.window.keyboard.press("Escape")
        client.sh('systemd-run python3 -c "$1"', WEBHOOK)
        site.node.sh(f"hactl notify set --webhook http://{client.addresses['lan']}:8080/", timeout_s=120)
        page.plan("Send a test message…")
        assert "n1: webhook sent" in page.confirm() and client.sh("cat /run/posted")
        site.node.sh("hactl notify off")

    def test_an_open_page_is_cheap_and_one_in_the_background_runs_nothing(self, site):
        expect(site.page.summary).to_have_text(WELL)
        assert_cheap(site.page, site.node)
        site.page.window.get_by_role("link", name="Terminal").click()
        wait_until(lambda: watchers(site.node) == "0", "the page to stop")
        site.page.window.get_by_role("link", name="NFS cluster").click()
        expect(site.page.summary).to_have_text(WELL)

    def test_a_failover_and_the_copy_after_it_are_shown_as_they_happen(self, site):
        page, lab = site.page, site.lab
        site.node.sh("hactl volume set-mirror v1 --copy-mb-s 2", timeout_s=120)
        old, new = server(lab), volume(site)["next"]
        old.power.off()
        head = page.frame.locator(".picture thead th", has_text=old.name)
        follows(lambda: not all(node["reachable"] for node in status([site.node])["nodes"]), head, "Unreachable")
        follows(lambda: volume(site)["phases"].get(new) == "serving", page.place("v1", new), "Serves")
        lab.hosts["c1"].sh("dd if=/dev/urandom of=/mnt/v1/more bs=1M count=60 conv=fsync", timeout_s=180)
        expect(page.place("v1", old.name)).to_have_text("Leg: unreachable, outdated")
        expect(page.summary).to_contain_text("attention. Volume v1 is served.")
        page.examine(f"{site.system}-degraded", all_styles=True)
        page.visit("History")
        [failover] = [entry for entry in history(site.node) if entry.get("after_fault")]
        newest = page.frame.locator(".takeover summary").first
        expect(newest).to_contain_text(f"Failover of v1 from {old.name} to {new}")
        shown_s = float(re.search(r"Client pause ([\d.]+) s", newest.inner_text())[1])
        assert shown_s == pytest.approx(failover["stall_ms"] / 1000, abs=0.051)
        expect(page.frame.locator(".takeover[open] .lane")).to_have_count(len(failover["steps"]))
        expect(page.frame.locator(".takeover[open] .pause")).to_contain_text(f"Client pause{shown_s:.1f} s")
        expect(page.frame.locator(".takeover[open]")).to_contain_text(f"{old.name} stopped responding")
        page.examine(f"{site.system}-history", all_styles=True)
        page.visit("Overview")
        old.power.on()
        follows(lambda: volume(site)["copy"], page.place("v1", old.name), "copying")
        expect(page.place("v1", old.name)).to_contain_text(re.compile(r"Can take it only in a move.*[1-9]\d %"))
        page.examine(f"{site.system}-copying")
        site.node.sh("hactl volume set-mirror v1 --copy-mb-s 100", timeout_s=120)
        follows(lambda: not status([site.node])["problem_details"], page.summary, WELL)

    def test_the_charts_show_a_week_with_its_failovers_and_busiest_clients(self, site):
        page, uuid, card = site.page, volume(site)["uuid"], site.page.card("Load and space")
        page.visit("v1")
        expect(card.locator(".busiest").first).to_contain_text(f"({site.lab.hosts['c1'].addresses['lan']})")
        for name, scale in (("quiet", "0.001"), ("busy", "1")):
            script = f'rm -rf /run/week; PYTHONPATH=/usr/lib/hactl python3 -c "$@" && cp /run/week/* {LOAD_DIRECTORY}'
            site.node.sh(script, WEEK, uuid, scale, HOSTILE, timeout_s=300)
            page.visit("Day")
            expect(card).to_contain_text("average of 5 min")
            page.visit("Week")
            expect(card).to_contain_text(re.compile("average of 30 min"))
            expect(card.locator(".busiest").first).to_contain_text(f"{HOSTILE} (10.77.1.103)")
            page.examine(f"{site.system}-week-{name}", all_styles=True)
        expect(card.locator(".chart").first).to_contain_text("mostly from backup (10.77.1.102)")
        assert [path.get_attribute("d").count("M") for path in card.locator("path.failover").all()] == [1] * 4
        assert page.frame.locator("img").count() == 0
        page.visit("Day")
        page.examine(f"{site.system}-day-busy")

    def test_the_step_for_a_full_volume_makes_room(self, site):
        page, client, node = site.page, site.lab.hosts["c1"], site.node
        node.sh("hactl volume snapshot protect v1 --days 7", timeout_s=120)
        client.sh("dd if=/dev/urandom of=/mnt/v1/old bs=1M count=120 conv=fsync", timeout_s=300)
        node.sh("hactl volume snapshot create v1 --keep-all", timeout_s=120)
        client.sh("rm /mnt/v1/old; ! dd if=/dev/urandom of=/mnt/v1/new bs=1M count=400 oflag=direct", timeout_s=600)
        expect(page.frame.locator(".picture tbody th")).to_contain_text("Writes fail")
        step = page.card("Problems").locator("code", has_text="hactl volume snapshot remove")
        expect(step).to_be_visible()
        page.examine(f"{site.system}-full")
        print(node.sh(f"yes | {step.inner_text()}", timeout_s=180))
        expect(page.frame.locator(".picture tbody th")).to_have_text("v1Served")
        client.sh("dd if=/dev/urandom of=/mnt/v1/new bs=1M count=20 conv=fsync", timeout_s=180)
        node.sh("hactl volume snapshot protect v1 --days 0", timeout_s=120)

    def test_the_name_of_a_damaged_file_is_text(self, site):
        page, backup = site.page, site.lab.hosts[volume(site)["next"]]
        site.lab.hosts["c1"].sh('yes DAMAGE-HERE | head -c 4096 | dd of="/mnt/v1/$1.txt" conv=fsync', HOSTILE)
        damage = """import mmap, os
disk = mmap.mmap(os.open("/dev/ubdb", os.O_RDWR), 512 << 20)
disk[disk.find(b"DAMAGE-HERE")] = 0
disk.flush()"""
        backup.sh('python3 -c "$1"', damage, timeout_s=180)
        assert site.node.command.run(["hactl", "volume", "compare", "v1"], timeout_s=600, check=False).status == 5
        page.visit("v1")
        expect(page.card("Comparison of the legs")).to_contain_text("<img src=x onerror=alert(1)>")
        page.examine(f"{site.system}-legs-differ")
        assert page.frame.locator("img").count() == 0
        page.visit("Overview")

    def test_a_user_without_administrative_access_sees_what_the_command_shows(self, site):
        refusal = site.node.sh(f"runuser -u {GUEST} hactl status 2>&1", check=False)
        with logged_in(site.browser, site.node, GUEST) as page:
            expect(page.frame.locator("main")).to_contain_text(refusal.removeprefix("hactl: "))
            assert page.frame.get_by_role("button").count() == 0
            page.examine(f"{site.system}-guest")
        site.node.sh(f"chgrp {GUEST} /run/hactl/hactl.sock")
        with logged_in(site.browser, site.node, GUEST) as page:
            expect(page.frame.get_by_role("button", name="Maintenance mode…")).to_be_disabled()

    def test_the_page_follows_when_administrative_access_is_turned_on(self, site):
        with logged_in(site.browser, site.node, limited=True) as page:
            expect(page.summary).to_contain_text("You need administrative access")
            page.window.get_by_role("button", name="Limited access").first.click()
            page.window.locator("input[type=password]").fill(PASSWORD)
            page.window.get_by_role("button", name="Authenticate").click()
            expect(page.frame.get_by_role("button", name="Maintenance mode…")).to_be_enabled()
            page.expect_no_reload()  # Cockpit itself has reloaded the page.

    @pytest.mark.parametrize("fault", ["stopped", "hung", "cut"])
    def test_nothing_old_is_shown_without_hactld_or_the_connection(self, site, fault):
        page, node = site.page, site.node
        begin, end = {
            "stopped": (lambda: node.sh("systemctl stop hactld"), lambda: node.sh("systemctl start hactld")),
            "hung": [lambda name=name: node.sh(f"systemctl kill -s {name} hactld") for name in ("STOP", "CONT")],
            "cut": (node.links["mgmt"].cut, node.links["mgmt"].heal),
        }[fault]
        expect(page.frame.locator(".picture")).to_be_visible()
        begin()
        try:
            expect(page.summary).to_contain_text("the state of the cluster is unknown")
            assert page.frame.locator(".picture").count() == 0
            page.examine(f"{site.system}-{fault}")
        finally:
            end()
        expect(page.place("v1", "n3")).to_have_text("Mirror witness")
        wait_until(lambda: watchers(node) == "1", "the old command to end")

    def test_a_volume_that_is_down_and_the_loss_of_quorum_are_shown(self, site):
        page, lab = site.page, site.lab
        wait_until(lambda: volume(site)["next"], "a backup node")
        primary, backup = server(lab), lab.hosts[volume(site)["next"]]
        site.node.sh("hactl maintenance on")
        primary.power.off()
        follows(lambda: volume(site)["state"] == "down", page.summary, "Volume v1 is down.")
        page.examine(f"{site.system}-down")
        backup.power.off()
        follows(lambda: not status([site.node])["quorum"], page.summary, "n3 has no quorum")
        assert "Serves" not in page.frame.locator(".picture").inner_text()
        page.examine(f"{site.system}-no-quorum")


@pytest.mark.independent
def test_sixteen_volumes_fit_the_page_and_cost_little(tmp_path):
    stock = (f'hosts.{node}.system = "debian13"' for node in ("n1", "n2", "n3"))
    with fresh_lab("cockpit16", write_topology(tmp_path, "manylocal", VIRTUAL, *stock)) as lab:
        cluster = BenchCluster(lab, Measurement(lab_name=lab.name, out_dir=tmp_path, log=print, runs=1))
        add_mirrors(cluster)
        cluster.settled()
        with cockpit_on(lab, node := lab.hosts["n2"], tmp_path) as page:
            expect(page.summary).to_have_text("Nothing is wrong. 16 of 16 volumes are served.")
            page.examine("sixteen", all_styles=True)
            assert_cheap(page, node)
            lab.hosts["n1"].power.off()
            expect(page.frame.locator(".chip", has_text="unreachable")).to_have_count(16)
            expect(page.summary).to_have_text("1 problem needs attention. 16 of 16 volumes are served.")
            expect(page.card("Problems").locator(".consequences li").first).to_contain_text("its data is only on")
            page.examine("sixteen-degraded")
