"""`/dev/watchdog*`: the ioctls of linux/watchdog.h. Who opens the device has armed it."""

from __future__ import annotations

import errno
import fcntl
import logging
import os
import struct
from pathlib import Path

from nodewatch._host import clock_ms
from nodewatch.config.cluster import ClusterConfig

_log = logging.getLogger(__name__)

INFO = struct.Struct("=II32s")
"""struct watchdog_info: options, firmware_version, identity."""
WDIOC_GETSUPPORT = 0x80285700
WDIOC_SETTIMEOUT = 0xC0045706
WDIOC_GETTIMEOUT = 0x80045707
WDIOF_SETTIMEOUT = 0x0080
_INT = struct.Struct("=i")
_MAGIC = b"V"


class WatchdogUnusable(Exception):
    """The text says why, and what to do."""


class WatchdogDevice:
    """Armed from the moment it exists until `disarm`, also when the process ends otherwise."""

    def __init__(self, path: str, timeout_s: int) -> None:
        """Raises WatchdogUnusable; the device is then disarmed again."""
        self._path = path
        try:
            self._fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        except OSError as error:
            hint = (
                "another program is using it: is RuntimeWatchdogSec set in /etc/systemd/system.conf?"
                if error.errno == errno.EBUSY
                else "is its driver loaded (`modprobe softdog`), and is it the right /dev/watchdog* device?"
            )
            raise WatchdogUnusable(f"[watchdog] device {path}: {error.strerror}; {hint}") from error
        try:
            self.set_timeout(timeout_s)
        except BaseException:
            self.disarm()
            raise

    def set_timeout(self, timeout_s: int) -> None:
        """This also pats the device. Raises WatchdogUnusable."""
        path, self.wanted_s = self._path, timeout_s
        try:
            options, _, identity = INFO.unpack(fcntl.ioctl(self._fd, WDIOC_GETSUPPORT, bytes(INFO.size)))
            if options & WDIOF_SETTIMEOUT:
                fcntl.ioctl(self._fd, WDIOC_SETTIMEOUT, _INT.pack(timeout_s))
            # The driver may have chosen another value: read back.
            real_s = int(_INT.unpack(fcntl.ioctl(self._fd, WDIOC_GETTIMEOUT, bytes(_INT.size)))[0])
        except OSError as error:
            raise WatchdogUnusable(
                f"[watchdog] device {path} does not accept a timeout of {timeout_s} s: {error.strerror}; use another "
                "device, or shorten daemon_restart_ms"
            ) from error
        if real_s < timeout_s:
            raise WatchdogUnusable(
                f"[watchdog] device {path} resets after {real_s} s, but guard_ms + daemon_hang_ms + "
                f"daemon_restart_ms = {timeout_s} s: it would reset a node that recovers; use another device, or "
                "shorten daemon_restart_ms"
            )
        self.identity, self.timeout_s = identity.split(b"\0")[0].decode(errors="replace"), real_s

    def pat(self) -> None:
        """Raises OSError."""
        os.write(self._fd, b"\0")

    def disarm(self) -> None:
        """Drivers with nowayout stay armed whatever is written."""
        try:
            os.write(self._fd, _MAGIC)
        finally:
            os.close(self._fd)


class HostWatchdog:
    """The device that the configuration names, and a file that remembers that it is armed."""

    def __init__(self, config: ClusterConfig, mark: Path) -> None:
        """`mark` is gone after a boot."""
        self._config, self._mark = config, mark
        self._device: WatchdogDevice | None = None
        self.left_armed = config.watchdog is not None and config.watchdog_fences and mark.exists()
        """D6 of watchdog.py: a node watch of this boot died with the watchdog armed."""

    def open(self) -> None:
        """Armed from here on, if one is configured. Raises WatchdogUnusable."""
        path, timing = self._config.watchdog, self._config.timing
        if path is None:
            return
        device = WatchdogDevice(path, timing.watchdog_s)
        wrong = timing.watchdog_violations(device.timeout_s) if self._config.watchdog_fences else []
        if wrong:
            device.disarm()
            raise WatchdogUnusable(
                f'[watchdog] device {path}: {wrong[0]}; use another device, change the timing, or remove "watchdog" '
                "from [fencing] levels"
            )
        self._device = device
        self._mark.touch()
        _log.info("watchdog %s (%s) armed: %s s", path, device.identity, device.timeout_s)

    def configure(self, config: ClusterConfig) -> None:
        """The next pat applies its timing (D7)."""
        self._config = config

    def pat(self, not_after_ms: int | None) -> None:
        if not_after_ms is not None and clock_ms() >= not_after_ms:
            return
        try:
            if self._device is None:
                self.open()
            if self._device is not None:
                self._device.pat()
                self._follow_timing(self._device)
        except (WatchdogUnusable, OSError) as error:
            _log.warning("cannot feed the watchdog: %s", error)

    def _follow_timing(self, device: WatchdogDevice) -> None:
        """Tries each new timeout once."""
        if device.wanted_s == self._config.timing.watchdog_s:
            return
        try:
            device.set_timeout(self._config.timing.watchdog_s)
        except WatchdogUnusable as error:
            _log.error("%s; hactl-nodewatch will not start again with this timing", error)
        else:
            _log.info("the watchdog's timeout is now %s s", device.timeout_s)

    def disarm(self) -> None:
        if self._device is not None:
            self._device.disarm()
            self._mark.unlink(missing_ok=True)
