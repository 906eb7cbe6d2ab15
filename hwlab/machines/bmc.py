"""A baseboard management controller for each node and client of an emulated lab: OpenIPMI's `ipmi_sim`.

It speaks IPMI over LAN, so fence agents work on it as on hardware, and switches the host by `power_switch.py`. It runs
in the lab's network namespace, listens on the management network, and ends with the lab.
"""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
from pathlib import Path

from hwlab.machines import netns, procs
from hwlab.machines.topology import LAN, MGMT, HostRole, HostSpec, Topology
from hwlab.paths import MODULES_ROOT, state_dir

USER = "hactl"
FIRST_PORT = 6230
SECRET = "/etc/hactl/bmc.secret"
"""Where nodes keep the password."""

_LAN = """name "{host}"
set_working_mc 0x20
  startlan 1
    addr {address} {port}
    priv_limit admin
    allowed_auths_callback md5
    allowed_auths_user md5
    allowed_auths_operator md5
    allowed_auths_admin md5
    guid {guid}
  endlan
  chassis_control "{switch}"
  user 1 false "" "none" user 10 md5
  user 2 true "{user}" "{password}" admin 10 md5
"""
_CONTROLLER = """mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr
sel_enable 0x20 1000 0x0a
mc_enable 0x20
"""
_SWITCH = """#!/bin/sh
cd {project} && exec {python} -B -m hwlab.machines.power_switch {lab} {host} "$@"
"""


def ensure(lab: str, topology: Topology) -> None:
    """Start the controllers that are not running."""
    if topology.bmc is None:
        return
    for number, host in enumerate(_hosts(topology), start=1):
        directory = state_dir(lab) / "bmc" / host.name
        if procs.started_by(directory / "lan.conf"):
            continue
        (directory / "state").mkdir(parents=True, exist_ok=True)
        _write(directory, lab, host.name, address(topology), FIRST_PORT + number)
        argv = [*netns.entering(lab), "ipmi_sim", "-c", str(directory / "lan.conf")]
        argv += ["-f", str(directory / "controller.emu"), "-s", str(directory / "state"), "-n"]
        with (directory / "log").open("ab") as log:
            subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True)


def _hosts(topology: Topology) -> list[HostSpec]:
    return [*topology.with_role(HostRole.NODE), *topology.with_role(HostRole.CLIENT)]


def address(topology: Topology) -> str:
    """Where all of them listen, each on its own port: this machine's address on the management network."""
    return str(next(topology.networks[MGMT].hosts()))


def password(lab: str) -> str:
    """One for all nodes; made with the lab."""
    path = state_dir(lab) / "bmc.password"
    if not path.exists():
        path.write_text(secrets.token_hex(6))
        path.chmod(0o600)
    return path.read_text()


def configuration(topology: Topology) -> str:
    """For hactl.toml: levels and an agent for each host; empty for a topology without controllers."""
    if topology.bmc is None:
        return ""
    text = f"\n[fencing]\nlevels = {json.dumps(topology.bmc.levels)}\ndistrust = {json.dumps(topology.bmc.distrust)}\n"
    for number, host in enumerate(_hosts(topology), start=1):
        options = f'ip = "{address(topology)}", ipport = {FIRST_PORT + number}, lanplus = 1, cipher = 3'
        whose = f'[[fencing.agent]]\nnode = "{host.name}"'
        if host.role is HostRole.CLIENT:
            whose = f'[[fencing.client]]\naddress = "{host.addresses[LAN]}"'
        text += f'\n{whose}\nagent = "fence_ipmilan"\nsecret_file = "{SECRET}"\n'
        text += f'options = {{ {options}, username = "{USER}" }}\ntimeout_s = 60\n'
    return text


def _write(directory: Path, lab: str, host: str, where: str, port: int) -> None:
    switch = directory / "switch"
    switch.write_text(_SWITCH.format(project=MODULES_ROOT, python=sys.executable, lab=lab, host=host))
    switch.chmod(0o755)
    (directory / "controller.emu").write_text(_CONTROLLER)
    guid = secrets.token_hex(16)
    text = _LAN.format(host=host, address=where, port=port, guid=guid, switch=switch, user=USER, password=password(lab))
    (directory / "lan.conf").write_text(text)
