"""A host of a lab that only notes what was done to it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from hwlab.machines.protocols import Host, LinkStatus, PowerState
from hwlab.machines.ssh import Completed, SshCommand
from hwlab.machines.topology import HostRole

Answer = tuple[int, bytes]
"""Exit status and standard output."""


class FakeCommand(SshCommand):
    """Answers by the first words of a command; everything else succeeds silently."""

    def __init__(self, calls: list[str], answers: Mapping[str, Answer] | None = None) -> None:
        self.calls = calls
        self.answers = dict(answers or {})
        self.on_run: Callable[[str], None] = lambda line: None

    def run(
        self, argv: Sequence[str], *, input: bytes | None = None, timeout_s: float = 30, check: bool = True
    ) -> Completed:
        line = " ".join(argv)
        self.calls.append(f"run.{line}")
        self.on_run(line)
        status, output = next((answer for start, answer in self.answers.items() if line.startswith(start)), (0, b""))
        return Completed(status=status, stdout=output, stderr=b"")

    def start(self, argv: Sequence[str], **pipes: object) -> subprocess.Popen[bytes]:  # type: ignore[override]
        """The command ends at once, without output."""
        return subprocess.Popen(["true"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def put(self, files: Mapping[str, bytes | Path], *, mode: int = 0o644) -> None:
        self.calls += [f"put {path} {mode:o}" for path in files]

    def wait_reachable(self, timeout_s: float) -> None:
        self.calls.append("run.wait")

    def forget(self) -> None:
        self.calls.append("run.forget")


class FakeSwitch:
    """A power switch, or a link."""

    def __init__(self, calls: list[str], name: str, state: PowerState | LinkStatus) -> None:
        self._calls, self._name, self._state = calls, name, state

    def __getattr__(self, action: str) -> Callable[[], None]:
        return lambda: self._calls.append(f"{self._name}.{action}")

    def state(self) -> PowerState | LinkStatus:
        return self._state


def fake_host(
    calls: list[str],
    name: str = "n1",
    *,
    answers: Mapping[str, Answer] | None = None,
    role: HostRole = HostRole.NODE,
    networks: Sequence[str] = ("lan", "san"),
) -> Host:
    return Host(
        name=name,
        role=role,
        addresses={"lan": f"10.77.1.1{name[1:]}"},
        command=FakeCommand(calls, answers),
        power=FakeSwitch(calls, "power", PowerState.ON),  # type: ignore[arg-type]
        console=lambda: "",
        links={network: FakeSwitch(calls, network, LinkStatus.UP) for network in networks},  # type: ignore[misc]
    )
