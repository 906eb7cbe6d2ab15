"""Where messages go. The settings contain secrets, so they are a directive, which only root can read. Pure."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from fs.shared.decode import structure
from hactl.config.directives import DirectiveValue
from hactl.config.secrets import is_plain_http
from hactl.errors import HaError
from hactl.notify.requests import HEARTBEAT, MAIL, WEBHOOK

STARTTLS, IMPLICIT, NO_TLS = "starttls", "implicit", "none"
PORTS = {STARTTLS: 587, IMPLICIT: 465, NO_TLS: 25}
_BYTES_MAX = 8192
_ADDRESS = re.compile(r"\w[\w.+=%'-]*(@\w[\w-]*(\.\w[\w-]*)*)?", re.ASCII)
_SERVER = re.compile(r"(?:(\w[\w.-]*)|\[([0-9a-fA-F:.]+)\])(?::([0-9]{1,5}))?", re.ASCII)


class InvalidNotifySettings(HaError):
    """The text never contains a secret."""

    code = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class NotifySettings(DirectiveValue):
    """The methods raise InvalidNotifySettings."""

    recipients: tuple[str, ...] = ()
    sender: str = ""
    smtp: str = ""
    """HOST[:PORT]. Without it, mail goes to the host's sendmail."""
    tls: str = STARTTLS
    user: str = ""
    password: str = field(default="", repr=False)
    webhook: str = field(default="", repr=False)
    heartbeat: str = field(default="", repr=False)
    since_unix_s: dict[str, int] = field(default_factory=dict)
    """When each channel was switched on. Earlier failovers are not reported."""
    since_number: dict[str, int] = field(default_factory=dict)
    """The newest number in the history at that time. It shows a later failover whatever the hosts' clocks say."""

    @classmethod
    def decode(cls, text: str) -> NotifySettings:
        try:
            return structure(cls, json.loads(text or "{}"))
        except ValueError:
            raise InvalidNotifySettings("the settings are malformed; set them again") from None

    def server(self) -> tuple[str, int]:
        found = _SERVER.fullmatch(self.smtp)
        if found is None or self.tls not in PORTS or not 0 < (port := int(found[3] or PORTS[self.tls])) < 65_536:
            raise InvalidNotifySettings("the mail server must be HOST, HOST:PORT or [IPV6]:PORT")
        return found[1] or found[2], port

    def destinations(self) -> dict[str, str]:
        """Describes each channel that is in use. The path of a URL is often a token, so only its host is shown."""
        shown = {}
        if self.recipients:
            login = f", user {self.user}" if self.user else ""
            route = "{} port {} (TLS: {}{})".format(*self.server(), self.tls, login) if self.smtp else "sendmail"
            shown[MAIL] = f"{', '.join(self.recipients)} through {route}"
        urls = {WEBHOOK: self.webhook, HEARTBEAT: self.heartbeat}
        return shown | {channel: _origin(channel, url) for channel, url in urls.items() if url}

    def check(self) -> None:
        for address in (*self.recipients, *filter(None, [self.sender])):
            if not _ADDRESS.fullmatch(address) or (self.smtp and "@" not in address):
                raise InvalidNotifySettings(f"{address!r:.80} is not a mail address such as admin@example.org")
        login = self.user + self.password
        for is_wrong, text in (
            (not self.destinations(), "name a destination with --mail, --webhook or --heartbeat"),
            ((self.smtp or self.sender) and not self.recipients, "name a recipient with --mail"),
            (bool(self.user) != bool(self.password), "a login needs --user, and --password-file with a password"),
            (login and (not self.smtp or self.tls == NO_TLS), "a login needs --smtp with TLS"),
            (any(map(exposes_login, (self.webhook, self.heartbeat))), "a URL with a login needs https://"),
            (not (login.isascii() and login.isprintable()), "the user and the password must be one line of ASCII"),
            (len(self.encode()) > _BYTES_MAX, f"the settings are larger than {_BYTES_MAX >> 10} KiB"),
        ):
            if is_wrong:
                raise InvalidNotifySettings(text)


def exposes_login(url: str) -> bool:
    return is_plain_http(url) and re.match(r"[^/]*//[^/?#]*@", url) is not None


def _origin(channel: str, url: str) -> str:
    try:
        parts = urlsplit(url)
        if re.fullmatch(r"[!-~]+", url) and parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            remark = " (not used, because its login needs https://)" if exposes_login(url) else ""
            return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}/...{remark}"
    except ValueError:
        pass
    raise InvalidNotifySettings(f"the {channel} must be one http:// or https:// URL in ASCII, without blanks")
