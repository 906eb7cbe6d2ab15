"""`set-restic` and `set-offsite` with real programs and destinations. This machine stands for all servers."""

import json
import os
import shlex
import socket
import subprocess
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from hactl.backup import commands, configure
from hactl.backup.probe import DestinationProbe
from hactl.backup.prober import run_probe
from hactl.backup.requests import GetBackupSettings, ManageBackup, SetBackup
from hactl.backup.settings import BackupSettings
from hactl.backup.trial import ProbeDestination, ProbeResult
from hactl.protocol.codec import decode
from hactl.protocol.nodes import DirectiveIssued, GetOtherReleases
from hactl.protocol.status import ClusterStatus, GetStatus
from tests.backup_tools import make_repository
from tests.hactl.cli.examples import STATE, run

PASSWORD = "two s3cret words"
SERVERS = ("n1", "n2", "n3")
LONG = [pytest.mark.lab, pytest.mark.long]


class Cluster:
    """Answers for hactld. Only n1 runs the programs, and the others repeat its findings unless they have their own."""

    def __init__(self) -> None:
        self.stored, self.probes, self.other_releases, self.own_findings = {}, [], {}, {}
        self.state = decode(ClusterStatus, STATE)
        self.change_volume(snapshot_schedule="")
        self._lock, self._findings = threading.Lock(), {}

    def change_volume(self, **fields) -> None:
        self.state = replace(self.state, volumes=(replace(self.state.volumes[0], **fields),))

    def change_node(self, name: str, **fields) -> None:
        nodes = tuple(replace(node, **fields) if node.name == name else node for node in self.state.nodes)
        self.state = replace(self.state, nodes=nodes)

    def call(self, request):
        match request:
            case GetStatus():
                return self.state
            case GetOtherReleases():
                return self.other_releases
            case GetBackupSettings():
                return dict(self.stored)
            case SetBackup(kind=kind, private=private):
                changed = self.stored.pop(kind, "") != private
                self.stored |= {kind: private} if private else {}
                return DirectiveIssued(changed=changed, subject="", term=1, number=1)
            case ProbeDestination():
                return self._probe(request)
        assert isinstance(request, ManageBackup)
        return None

    def _probe(self, request: ProbeDestination) -> ProbeResult:
        assert not self._lock.locked(), "restic 0.14 stalls if the lock of another server disappears"
        with self._lock:
            self.probes.append(request)
            if request.create:
                self._findings.clear()
            if request.create not in self._findings:
                self._findings[request.create] = DestinationProbe(request).finding()
            return self.own_findings.get(request.node, self._findings[request.create])

    def run(self, line: str):
        self.probes, self._findings = [], {}
        result = run("volume", "backup", *shlex.split(line))
        assert "s3cret" not in result.output and not isinstance(result.exception, Exception)
        return result

    def accepts(self, line: str) -> str:
        result = self.run(line)
        assert result.exit_code == 0, result.output
        return result.output

    def refuses(self, line: str, cause: str) -> None:
        before, result = dict(self.stored), self.run(line)
        assert (result.exit_code, cause in result.output, self.stored) == (1, True, before), result.output
        assert "{" not in result.output and not any(probe.create for probe in self.probes)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    made = Cluster()
    monkeypatch.chdir(tmp_path)
    for module in (commands, configure):
        monkeypatch.setattr(module, "call", made.call)
    (tmp_path / "password").write_text(PASSWORD)
    (tmp_path / "other").write_text("another s3cret")
    return made


@pytest.fixture
def keys(sshd, tmp_path):
    (tmp_path / "key").write_text(sshd.key)
    (tmp_path / "known_hosts").write_text(sshd.known_hosts)
    return "--ssh-key key --known-hosts known_hosts"


@pytest.fixture(params=["local", pytest.param("sftp", marks=LONG)])
def set_restic(request):
    """Returns the command for a directory."""
    if request.param == "local":
        return lambda path: f"set-restic v1 {shlex.quote(str(path))} --password-file password"
    sshd, keys = request.getfixturevalue("sshd"), request.getfixturevalue("keys")
    return lambda path: f"set-restic v1 {shlex.quote(sshd.repository(path))} --password-file password {keys}"


def unused_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        return unused.getsockname()[1]


@pytest.mark.parametrize("restic", ["0.14", pytest.param("0.18", marks=LONG)], indirect=True)
def test_a_missing_repository_is_created_once(cluster, restic, sshd, keys, tmp_path):
    (parent := tmp_path / 'the "host\'s" [a]*').mkdir()
    line = f"set-restic v1 {shlex.quote(sshd.repository(parent / 'v1'))} --password-file password {keys}"
    assert "n1 has created sftp:" in cluster.accepts(line)
    assert [probe.node for probe in cluster.probes if probe.create] == ["n1"]
    assert sorted(probe.node for probe in cluster.probes[-3:]) == list(SERVERS)
    assert (parent / "v1/config").exists() and not os.listdir(parent / "v1/locks") and "restic" in cluster.stored


def test_a_mistake_is_not_taken_for_a_missing_repository(cluster, restic, set_restic, tmp_path):
    make_repository(tmp_path / "backup/v1", PASSWORD)
    before = sorted(tmp_path.rglob("*"))
    cluster.refuses(set_restic(tmp_path / "backup/v1") + " --password-file other", "wrong password")
    cluster.refuses(set_restic(tmp_path / "bakup/v1"), f"the directory {tmp_path}/bakup does not exist")
    cluster.refuses(set_restic(tmp_path / "backup"), "is not a restic repository, and is not empty; it has v1")
    assert sorted(tmp_path.rglob("*")) == before


def test_the_ssh_login_must_work(cluster, restic, sshd, keys, tmp_path):
    make_repository(tmp_path / "v1", PASSWORD)
    line = f"set-restic v1 {sshd.repository(tmp_path / 'v1')} --password-file password {keys}"
    cluster.refuses(line.replace("root@", "backup@"), "permission denied")
    cluster.refuses(line.replace(sshd.host, f"127.0.0.1:{unused_port()}"), "Connection refused")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "stranger"], check=True)
    cluster.refuses(f"{line} --ssh-key stranger", "Permission denied")
    Path("known_hosts").write_text(f"{sshd.known_hosts.split()[0]} {Path('stranger.pub').read_text()}")
    cluster.refuses(line, "Host key verification failed")


@pytest.mark.parametrize("restic", [pytest.param("0.14", marks=LONG), "0.18"], indirect=True)
def test_a_repository_that_cannot_be_written_is_refused(cluster, restic, tmp_path):
    make_repository(tmp_path / "v1", PASSWORD)
    (tmp_path / "v1/locks").rmdir()
    (tmp_path / "v1/locks").symlink_to("/sys/fs")
    cluster.refuses(f"set-restic v1 {tmp_path}/v1 --password-file password", "/locks/")


@pytest.mark.parametrize(
    ("url", "status", "body", "error"),
    [
        ("rest:http://me:s3cret@HOST/v1", 404, "", ""),
        ("rest:http://me:s3cret@HOST/v1", 401, "", "401"),
        ("s3:http://HOST/bucket/v1", 404, "<LocationConstraint/>", ""),
        ("s3:http://HOST/bukcet/v1", 404, "<Error><Code>NoSuchBucket</Code></Error>", "bucket does not exist"),
        ("s3:http://HOST/bucket/v1", 403, "<LocationConstraint/>", "Access Denied"),
    ],
)
def test_only_not_found_from_a_server_means_that_it_is_missing(restic, monkeypatch, url, status, body, error):
    class Server(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_error(status)

        def do_GET(self):
            """A client of S3 first asks for the region of the bucket."""
            self.send_response(status if "Error" in body else 200)
            self.end_headers()
            self.wfile.write(body.encode())

    monkeypatch.setenv("PYTHONPATH", str(Path(commands.__file__).parents[2]))
    with ThreadingHTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        variables = dict.fromkeys(("RESTIC_PASSWORD", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), "s3cret")
        variables["RESTIC_REPOSITORY"] = url.replace("HOST", f"127.0.0.1:{server.server_port}")
        private = BackupSettings(variables=variables).encode()
        try:
            found = run_probe(ProbeDestination(volume="v1", kind="restic", private=private))
        finally:
            server.shutdown()
    assert (found.is_missing, error in found.error, "s3cret" in found.error) == (not error, True, False), found


@pytest.mark.parametrize("restic", ["0.18"], indirect=True)
class TestWithOneRestic:
    @pytest.fixture
    def line(self, restic, tmp_path):
        make_repository(tmp_path / "v1", PASSWORD)
        return f"set-restic v1 {tmp_path}/v1 --password-file password"

    def test_every_server_must_be_able_to_use_it(self, cluster, line):
        cluster.own_findings["n3"] = ProbeResult(error="restic is not installed on this node")
        cluster.refuses(line, "on n3: restic is not installed")
        cluster.own_findings["n3"] = ProbeResult(is_missing=True)
        cluster.refuses(line, "it exists on n1, n2, but not on n3")
        cluster.own_findings["n3"] = ProbeResult(repository_id="its own")
        assert "different repositories" in cluster.accepts(line)

    def test_servers_that_cannot_try_it_are_named_and_other_nodes_are_not_asked(self, cluster, line):
        cluster.change_node("n1", reachable=False)
        cluster.other_releases["n2"] = "0.5.0"
        cluster.change_volume(nodes=("n1", "n2"))
        cluster.refuses(line, "no server of the volume can try it now")
        cluster.change_volume(nodes=())
        output = cluster.accepts(line)
        assert "n1 is down" in output and "n2 cannot try" in output
        assert [probe.node for probe in cluster.probes] == ["n3"]

    def test_a_forgotten_mount_does_not_put_the_backups_on_a_system_disk(self, cluster, line):
        cluster.refuses("set-restic v1 /hactl-absent --password-file password", "on the system disk of n1, n2, n3")

    def test_a_lost_repository_is_not_replaced_and_its_policy_can_still_change(self, cluster, line, tmp_path):
        cluster.change_volume(nodes=("n1",), backups={"restic": 1_800_000_000})
        cluster.accepts(line)
        (tmp_path / "v1").rename(tmp_path / "unmounted")
        assert "it has disappeared" in cluster.accepts(f"{line} --forget '--prune --keep-daily 7'")
        assert BackupSettings.decode(cluster.stored["restic"]).forget == ["--keep-daily", "7"]
        cluster.refuses(f"{line} --password-file other", "it has disappeared")
        assert not (tmp_path / "v1").exists()

    def test_the_result_says_whether_anything_changes(self, cluster, line):
        def result(words: str) -> list[bool]:
            printed = json.loads(cluster.run(f"{words} --json").stdout)
            return [printed[key] for key in ("changed", "would_change") if key in printed]

        Path("env").write_text("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=s3cret\n")
        line += " --env-file env"
        assert (result(f"{line} --plan"), cluster.probes, cluster.stored) == ([False, True], [], {})
        assert [result(line), result(line), result(f"{line} --plan")] == [[True], [False], [False, False]]
        Path("env").write_text("AWS_SECRET_ACCESS_KEY=s3cret\nAWS_ACCESS_KEY_ID=a\n")
        assert result(line) == [False]
        Path("env").write_text("AWS_SECRET_ACCESS_KEY=s3cret2\nAWS_ACCESS_KEY_ID=a\n")
        assert [result(f"{line} --plan"), result(line)] == [[False, True], [True]]
        removal = ("remove v1 restic --plan", "remove v1 restic") * 2
        assert list(map(result, removal)) == [[False, True], [True], [False, False], [False]]

    def test_a_script_may_still_create_the_repository_afterwards(self, cluster, line, monkeypatch):
        executed = []
        monkeypatch.setattr(os, "execvpe", lambda program, argv, variables: executed.append(argv))
        cluster.accepts(line)
        assert ("exists already" in cluster.accepts("restic v1 init"), executed) == (True, [])
        cluster.accepts(f"{line} --password-file other --no-probe")
        assert (cluster.accepts("restic v1 init"), executed) == ("", [["restic", "init"]])

    def test_a_week_between_runs_needs_this_release_on_all_nodes(self, cluster, line):
        cluster.other_releases["n2"] = "0.5.0"
        cluster.refuses(f"{line} --every 7d", "needs the same release")
        cluster.other_releases.clear()
        cluster.accepts(f"{line} --every 7d")
        assert BackupSettings.decode(cluster.stored["restic"]).every_s == 7 * 86_400

    def test_the_variables_of_the_caller_do_not_reach_restic(self, cluster, line, monkeypatch):
        monkeypatch.setenv("OLD_PASSWORD", PASSWORD)
        Path("env").write_text("RESTIC_PASSWORD_COMMAND='printenv OLD_PASSWORD'")
        cluster.refuses(line.replace("--password-file password", "--env-file env"), "password failed")


def test_a_missing_directory_is_created_for_root_alone(cluster, tools, sshd, keys, tmp_path):
    home = tmp_path / "the site's $copies"
    line = f"set-offsite v1 {sshd.host} {keys} --directory {shlex.quote(str(home))}"
    assert "has created" in cluster.accepts(line)
    assert (os.listdir(home), home.stat().st_mode & 0o777) == ([".hactl-accepts-v1"], 0o700)
    assert "nothing was changed" in cluster.accepts(line)


def test_a_second_site_that_cannot_take_the_copy_is_refused(cluster, tools, sshd, keys, tmp_path):
    line, down = f"set-offsite v1 {sshd.host} {keys}", f"127.0.0.1:{unused_port()}"
    cluster.refuses(f"{line} --directory {tmp_path}/bakup/v1", f"the directory {tmp_path}/bakup does not exist")
    cluster.refuses(f"{line} --directory {tmp_path}", "is not empty, and has no file .hactl-accepts-v1")
    cluster.refuses(f"{line.replace('root@', 'backup@')} --directory {tmp_path}/v1", "only root")
    cluster.refuses(f"{line} {down} --directory {tmp_path}/v1", "Connection refused")
    (sshd.home / "hactl").symlink_to("/bin/true")
    cluster.refuses(f"{line} --target-volume hactl-absent", "there is no file /srv/hactl-absent/.hactl-accepts-v1")
    (tmp_path / ".hactl-accepts-v1").touch()
    cluster.refuses(f"{line} {sshd.host.replace('root', 'nobody')} --directory {tmp_path}", "Permission denied")
    assert "warning: on n1, n2, n3: 127.0.0.1: ssh:" in cluster.accepts(f"{line} {down} --directory {tmp_path}")
