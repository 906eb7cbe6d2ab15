"""Setting hosts up by ssh. Here `ssh HOST SCRIPT` runs the script on this machine, with a host's own answers."""

import json
import os
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hactl.cli.hosts import over_ssh
from hactl.cli.hosts.init import init
from hactl.cli.hosts.over_ssh import Found, Remote
from hactl.errors import HaError
from tests.hactl.cli.examples import STATE


@pytest.fixture(autouse=True)
def ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A program `ssh` that knows the hosts n1 to n3; everything else on them is this machine's."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "ssh").write_text(
        f"#!/bin/bash\nfor host; do case $host in n?) break;; esac; done\nexport HOST=$host PATH={programs}:$PATH\n"
        'export SSH_CONNECTION="192.0.2.1 1 192.0.2.1${HOST#n} 22"\nexec sh -c "${@: -1}"\n'
    )
    (programs / "uname").write_text("#!/bin/sh\necho $HOST\n")
    (programs / "dpkg-query").write_text(
        "#!/bin/sh\ncase $HOST in n3) exit 1;; n4) echo unpacked 1.0;; *) echo installed 1.0;; esac\n"
    )
    for program in programs.iterdir():
        program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    yield


def test_a_host_is_known_by_its_own_name_and_the_address_that_ssh_reached() -> None:
    assert Remote("n2").look() == Found(name="n2", address="192.0.2.12", version="1.0", configured=False)


def test_this_host_does_not_take_the_address_by_which_the_administrator_came(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "198.51.100.1 1 198.51.100.2 22")
    assert Remote(os.uname().nodename).run("echo ${SSH_CONNECTION:-none}") == "none\n"


def test_hosts_without_hactl_are_named_and_nothing_is_changed() -> None:
    with pytest.raises(HaError, match="n3: hactl is not installed"):
        over_ssh.look_at([Remote("n1"), Remote("n3")], None)


def test_an_installation_that_was_interrupted_does_not_count() -> None:
    """dpkg knows the version as soon as the files are there; the daemons were not restarted yet."""
    assert Remote("n4").look().version == ""


def test_a_file_arrives_whole_and_is_secret(tmp_path: Path) -> None:
    Remote("n1").put(tmp_path / "etc/cluster.key", "secret\n")
    assert (tmp_path / "etc/cluster.key").read_text() == "secret\n"
    assert (tmp_path / "etc/cluster.key").stat().st_mode & 0o777 == 0o600


def test_a_command_that_fails_says_where_and_why() -> None:
    with pytest.raises(HaError, match="n2: no such thing"):
        Remote("n2").run("echo no such thing >&2; exit 3")


def test_a_first_node_without_a_default_route_is_told_to_name_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOST", "n1")
    (tmp_path / "bin/ip").write_text("#!/bin/sh\necho 'Network is unreachable' >&2; exit 2\n")
    (tmp_path / "bin/ip").chmod(0o755)
    here = Remote(os.uname().nodename)
    with pytest.raises(HaError, match=r"--node .*=1,ADDRESS"):
        over_ssh.look_at([here], None)


@pytest.mark.parametrize("wwids", [[], ["naa.1"], ["naa.1", "naa.2", "naa.3"]])
@pytest.mark.parametrize("hosts", ["--ssh n1 n2", "--node n1=1,192.0.2.11 --node n2=2,192.0.2.12"])
def test_init_names_the_command_that_initializes_each_witness_lun(
    hosts: str, wwids: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(over_ssh, "start", lambda remotes, files: None)
    monkeypatch.setattr(over_ssh, "wait_until_complete", lambda remote: None)
    options = [f"--witness={wwid}" for wwid in wwids]
    result = CliRunner().invoke(init, ["demo", *hosts.split(), "--dir", str(tmp_path), *options])
    assert result.exit_code == 0, result.output
    advised = [line.strip() for line in result.stdout.splitlines() if "witness add" in line]
    assert advised == [f"hactl witness add {wwid}" for wwid in wwids]


def test_init_initializes_the_witness_and_chooses_the_timing_of_virtual_machines(tmp_path, monkeypatch):
    monkeypatch.setattr(over_ssh, "start", lambda remotes, files: written.update(files))
    monkeypatch.setattr(over_ssh, "wait_until_complete", lambda remote: None)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    written, program = {}, tmp_path / "bin/hactl"
    program.write_text(f'#!/bin/sh\necho $HOST "$@" >>{tmp_path}/ran\ncat {tmp_path}/result\n')
    (tmp_path / "result").write_text('{"changed": true}')
    program.chmod(0o755)
    (tmp_path / "bin/systemd-detect-virt").symlink_to("/bin/true")
    init.main(["demo", "--ssh", "n1", "n2", "--dir", str(tmp_path), "--witness=naa.1"], standalone_mode=False)
    assert (tmp_path / "ran").read_text() == "n1 witness add --json -- naa.1\n"
    assert "--timing virtual" in written[tmp_path / "hactl.toml"]


@pytest.mark.parametrize("blank", [True, False])
def test_a_repeated_init_formats_a_witness_that_is_still_blank(blank, tmp_path, monkeypatch):
    monkeypatch.setattr("hactl.cli.hosts.init._is_created", lambda *arguments: True)
    monkeypatch.setattr(Remote, "run", lambda host, script: json.dumps({"changed": blank}))
    result = CliRunner().invoke(
        init, ["demo", "--ssh", "n1", "n2", "--dir", str(tmp_path), "--witness=naa.1", "--json"]
    )
    assert json.loads(result.stdout)["changed"] is blank


def test_a_banner_at_login_and_logout_is_not_part_of_the_output(tmp_path):
    ssh = tmp_path / "bin/ssh"
    ssh.write_text(ssh.read_text().replace("exec sh", "echo Welcome to n2; trap 'echo bye' EXIT; sh"))
    assert Remote("n2").look().name == "n2"


def test_a_path_stays_text(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "a b;touch marker;/$(touch marker)"
    Remote("n1").put(path, "x")
    assert path.read_text() == "x" and not (tmp_path / "marker").exists()


@pytest.mark.parametrize(("lists", "expected"), [("current", ["installed"]), ("outdated", ["updated", "installed"])])
def test_the_package_lists_are_updated_only_if_a_dependency_cannot_be_downloaded(tmp_path, lists, expected):
    class Confined(Remote):
        def run(self, script, stdin=b"", timeout_s=60.0):
            return super().run(script.replace("/run/", f"{tmp_path}/"), stdin, timeout_s)

    (tmp_path / lists).touch()
    (tmp_path / "bin/apt-get").write_text(
        f'#!/bin/sh\ncd {tmp_path}\ncase "$*" in update*) touch current; echo updated >>log;; *--simulate) ;;\n'
        "*--download-only) test -e current;; *) test -e current && echo installed >>log;; esac\n"
    )
    (tmp_path / "bin/apt-get").chmod(0o755)
    Confined("n1").install(Path(__file__))
    assert (tmp_path / "log").read_text().split() == expected


@pytest.mark.parametrize(("answers_after_s", "given_up"), [(200, False), (1000, True)])
def test_a_new_hactld_gets_minutes_to_start(monkeypatch, answers_after_s, given_up):
    slept = []

    def run(_):
        if sum(slept) < answers_after_s:
            raise HaError("cannot connect")
        return json.dumps(STATE)

    monkeypatch.setattr(over_ssh, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    with pytest.raises(HaError, match="after 390 s") if given_up else nullcontext():
        over_ssh.wait_until_complete(SimpleNamespace(run=run))
