"""The child process that delivers one message, so that a hung server or resolver never holds up hactld.

It reads the channel, the settings and the message from stdin, one line each, and prints what went wrong. Its exit
status is 0 if any recipient's server has accepted the message.
"""

from __future__ import annotations

import base64
import http.client
import json
import signal
import smtplib
import socket
import ssl
import subprocess
import sys
from contextlib import closing, suppress
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate, make_msgid
from urllib.parse import unquote, urlsplit

from hactl import __version__
from hactl.config.secrets import without_secrets
from hactl.notify.requests import MAIL, WEBHOOK
from hactl.notify.settings import IMPLICIT, STARTTLS, NotifySettings, exposes_login

SENDMAIL = "/usr/sbin/sendmail"
REPLY_S = 20
ORPHAN_S = 60
"""The process ends after this time, even if the hactld that would kill it has gone."""


def send_mail(settings: NotifySettings, title: str, text: str) -> str:
    """Returns which recipients were refused, if others were accepted."""
    host = socket.getfqdn()
    sender = settings.sender or f"hactl@{host}"
    mail = EmailMessage()
    mail["From"], mail["To"] = sender, ", ".join(settings.recipients)
    mail["Subject"] = title.replace("=?", r"=\x3f")  # Python and mail readers would decode it (RFC 2047).
    mail["Date"], mail["Message-ID"], mail["Auto-Submitted"] = formatdate(), make_msgid(domain=host), "auto-generated"
    mail.set_content(text, cte="quoted-printable")
    if not settings.smtp:
        argv = [SENDMAIL, "-i", *(["-f", sender] if settings.sender else []), "--", *settings.recipients]
        done = subprocess.run(argv, input=mail.as_bytes(), capture_output=True, timeout=REPLY_S)
        if done.returncode:
            raise OSError(f"{SENDMAIL} ended with status {done.returncode}: {done.stderr.decode(errors='replace')}")
        return ""
    if settings.tls == IMPLICIT:
        server: smtplib.SMTP = smtplib.SMTP_SSL(
            *settings.server(), host, timeout=REPLY_S, context=ssl.create_default_context()
        )
    else:
        server = smtplib.SMTP(*settings.server(), host, timeout=REPLY_S)
    with closing(server):
        if settings.tls == STARTTLS:
            server.starttls(context=ssl.create_default_context())
        if settings.user:
            server.login(settings.user, settings.password)
        refused = server.sendmail(sender, settings.recipients, mail.as_bytes(policy=SMTP))
        with suppress(OSError):  # The server has accepted the message, so its answer to this does not matter.
            server.putcmd("quit")
    return f"the server refused some recipients: {refused}" if refused else ""


def request(url: str, body: bytes | None) -> None:
    """A redirection is a failure, because following it would drop the body or give it to another host."""
    if exposes_login(url):
        raise ValueError("http:// would send its login unencrypted; run `hactl notify set` with an https:// URL")
    parts = urlsplit(url)
    headers = {"User-Agent": f"hactl/{__version__}", **({"Content-Type": "application/json"} if body else {})}
    if parts.username is not None:
        login = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    with closing(kind(parts.netloc.rpartition("@")[2], timeout=REPLY_S)) as connection:
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        connection.request("POST" if body else "GET", target, body, headers)
        try:
            status = connection.getresponse().status
        except http.client.HTTPException:  # Its text may repeat the URL.
            raise OSError("the server did not answer with HTTP") from None
    if not 200 <= status < 300:
        raise OSError(f"the server answered with HTTP status {status}")


def without_password(text: str, settings: NotifySettings) -> str:
    """A server may quote the login in its refusal, also in Base64."""
    if not settings.password:
        return text
    logins = (settings.password, f"\0{settings.user}\0{settings.password}")
    forms = [settings.password, *(base64.b64encode(login.encode()).decode().rstrip("=") for login in logins)]
    return without_secrets(text, forms, public=settings.destinations().get(MAIL, ""))


def main() -> int:
    signal.alarm(ORPHAN_S)
    channel, private, notice = sys.stdin.read().splitlines()
    settings, trouble, status = NotifySettings.decode(private), "", 1
    try:
        if channel == MAIL:
            trouble = send_mail(settings, json.loads(notice)["title"], json.loads(notice)["text"])
        else:
            request(*((settings.webhook, notice.encode()) if channel == WEBHOOK else (settings.heartbeat, None)))
        status = 0
    except smtplib.SMTPResponseException as error:
        reply = error.smtp_error if isinstance(error.smtp_error, str) else error.smtp_error.decode(errors="replace")
        trouble = f"the server answered {error.smtp_code} {without_password(reply, settings)}"
    except smtplib.SMTPRecipientsRefused as error:
        trouble = f"the server refused all recipients: {error.recipients}"
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        trouble = str(error) or type(error).__name__
    sys.stdout.buffer.write(without_password(trouble, settings).encode(errors="replace"))
    return status


if __name__ == "__main__":
    sys.exit(main())
