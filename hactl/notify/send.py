"""The child process that delivers one message, so that a hung server or resolver never holds up hactld.

It reads the channel, the settings and the message from stdin, one line each. It prints lines with the JSON of a
`Delivery`, of which the last one counts. Before each wait, it prints what is true if the wait does not end, and sets an
alarm that kills it. Only a signal can end a call of the resolver, and it also works if hactld has gone.
"""

from __future__ import annotations

import base64
import http.client
import json
import re
import signal
import smtplib
import socket
import ssl
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import asdict, replace
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate, make_msgid
from typing import Any
from urllib.parse import unquote, urlsplit

from hactl import __version__
from hactl.config.secrets import without_secrets
from hactl.notify.forms import forms_of, webhook_body
from hactl.notify.requests import CONFIRM_S, DELIVERY_S, HEARTBEAT, MAIL, Delivery
from hactl.notify.settings import IMPLICIT, STARTTLS, NotifySettings, exposes_login

SENDMAIL = "/usr/sbin/sendmail"
REPLY_S = 20
"""The next address of the server is tried after this time."""
_FULL_NAME = re.compile(r"(?!localhost\.)([a-z0-9-]+\.)+(?!local(domain)?$)[a-z][a-z0-9-]*", re.ASCII | re.IGNORECASE)
_CONTENT_REFUSED = (400, 403, 406, 413, 422)
_MAY_HAVE_ARRIVED = (500, 504)
_IGNORED_PINGS = ("OK (not found)", "OK (rate limited)")
"""Healthchecks sends these with the status 200."""
_BODY_MAX = 4096


class ContentRefused(OSError):
    """The server might accept another message."""


def _print(delivery: Delivery) -> None:
    print(json.dumps(asdict(delivery)), flush=True)


def _unconfirmed(why: str) -> Delivery:
    return Delivery(accepted=False, unconfirmed=True, trouble=f"it was sent, but not confirmed: {why}")


def _await_server() -> None:
    _print(Delivery(accepted=False, trouble=f"no answer from the server or the resolver within {DELIVERY_S} s"))
    signal.alarm(DELIVERY_S)


def _await_confirmation(limit_s: int) -> None:
    _print(_unconfirmed(f"no answer within {limit_s} s"))
    signal.alarm(limit_s)


def _tls_context() -> ssl.SSLContext:
    """Since 3.13, Python refuses an authority without the extension keyUsage, which `openssl req -x509` omits."""
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _default_sender(settings: NotifySettings, host: str) -> str:
    """Servers refuse a sender without a full domain. The host's sendmail completes the name itself."""
    if not settings.smtp or _FULL_NAME.fullmatch(host):
        return f"hactl@{host}"
    return settings.user if "@" in settings.user else f"hactl@{settings.recipients[0].partition('@')[2]}"


def send_mail(settings: NotifySettings, notice: dict[str, Any]) -> Delivery:
    """A notice that names recipients goes only to them."""
    host = socket.getfqdn()
    sender, recipients = settings.sender or _default_sender(settings, host), notice.get("to", settings.recipients)
    mail = EmailMessage()
    mail["From"], mail["To"] = sender, ", ".join(settings.recipients)
    mail["Subject"] = notice["title"].replace("=?", r"=\x3f")  # Python and mail readers would decode it (RFC 2047).
    mail["Date"], mail["Auto-Submitted"] = formatdate(), "auto-generated"
    mail["Message-ID"] = make_msgid(domain=sender.partition("@")[2] or host)
    mail.set_content(notice["text"], cte="quoted-printable")
    if not settings.smtp:
        return _run_sendmail([*(["-f", sender] if settings.sender else []), "--", *recipients], mail)
    with closing(_connect(settings, host)) as server:
        if settings.tls == STARTTLS:
            server.starttls(context=_tls_context())
        if settings.user:
            server.login(settings.user, settings.password)
        delivery = _transact(server, sender, recipients, mail)
        with suppress(OSError):  # The outcome is known, so the answer to this does not matter.
            server.putcmd("quit")
    return delivery


def _run_sendmail(arguments: list[str], mail: EmailMessage) -> Delivery:
    """Programs such as msmtp wait for the server, as this one would."""
    _await_confirmation(CONFIRM_S + 5)
    try:
        argv = [SENDMAIL, "-i", *arguments]
        done = subprocess.run(argv, input=mail.as_bytes(), capture_output=True, timeout=CONFIRM_S)
    except subprocess.TimeoutExpired:
        return _unconfirmed(f"{SENDMAIL} did not end within {CONFIRM_S} s")
    if done.returncode:
        raise OSError(f"{SENDMAIL} ended with status {done.returncode}: {done.stderr.decode(errors='replace')}")
    return Delivery(accepted=True)


def _connect(settings: NotifySettings, host: str) -> smtplib.SMTP:
    """A host without a full name must greet with its address (RFC 5321, 4.1.4)."""
    if settings.tls == IMPLICIT:
        server: smtplib.SMTP = smtplib.SMTP_SSL(*settings.server(), host, timeout=REPLY_S, context=_tls_context())
    else:
        server = smtplib.SMTP(*settings.server(), host, timeout=REPLY_S)
    if server.sock and not _FULL_NAME.fullmatch(host):
        address = server.sock.getsockname()[0].partition("%")[0]
        server.local_hostname = f"[IPv6:{address}]" if ":" in address else f"[{address}]"
    return server


def _transact(server: smtplib.SMTP, sender: str, recipients: list[str], mail: EmailMessage) -> Delivery:
    """`SMTP.sendmail` would not wait longer for the last answer, nor tell whether the mail had been sent."""
    server.ehlo_or_helo_if_needed()
    if (answer := server.mail(sender))[0] != 250:
        raise smtplib.SMTPResponseException(*answer)
    refused = {address: answer for address in recipients if (answer := server.rcpt(address))[0] not in (250, 251)}
    trouble = "; ".join(f"{address}: {_answered(*answer)}" for address, answer in refused.items())
    deferred = any(code < 500 for code, _ in refused.values())
    if len(refused) == len(recipients):
        return Delivery(accepted=False, trouble=trouble, deferred=deferred)
    _await_confirmation(CONFIRM_S)
    assert server.sock is not None
    server.sock.settimeout(None)
    try:
        code, reply = server.data(mail.as_bytes(policy=SMTP))
    except smtplib.SMTPServerDisconnected:
        return _unconfirmed("the server closed the connection")
    if code >= 500:
        raise ContentRefused(_answered(code, reply))
    if code != 250:
        return Delivery(accepted=False, trouble=_answered(code, reply), deferred=True)
    return Delivery(accepted=True, trouble=trouble, deferred=deferred, refused=tuple(refused))


def _answered(code: int, reply: str | bytes) -> str:
    text = reply if isinstance(reply, str) else reply.decode(errors="replace")
    return " ".join([f"the server answered {code}", *text.split()])


def request(url: str, body: bytes | None) -> Delivery:
    """A redirection is a failure, because following it would drop the body or give it to another host."""
    if exposes_login(url):
        raise ValueError("http:// would send its login unencrypted; run `hactl notify set` with an https:// URL")
    parts = urlsplit(url)
    headers = {"User-Agent": f"hactl/{__version__}", **({"Content-Type": "application/json"} if body else {})}
    if parts.username is not None:
        login = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    host = parts.netloc.rpartition("@")[2]
    connection = (
        http.client.HTTPSConnection(host, timeout=REPLY_S, context=_tls_context())
        if parts.scheme == "https"
        else http.client.HTTPConnection(host, timeout=REPLY_S)
    )
    with closing(connection):
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        connection.request("POST" if body else "GET", target, body, headers)
        _await_confirmation(DELIVERY_S)
        connection.sock.settimeout(DELIVERY_S - 1)
        try:
            response = connection.getresponse()
        except (TimeoutError, ConnectionError) as error:
            return _unconfirmed(str(error))
        except http.client.HTTPException:  # Its text may repeat the URL.
            raise OSError("the server did not answer with HTTP") from None
        said = ""
        with suppress(OSError, http.client.HTTPException):  # The status is enough.
            said = response.read(_BODY_MAX).decode(errors="replace").strip()
    if 200 <= response.status < 300 and said not in _IGNORED_PINGS:
        return Delivery(accepted=True)
    trouble = _answered(response.status, _without_tokens(said, url, headers.get("Authorization", "")))
    if body and response.status in _CONTENT_REFUSED:
        raise ContentRefused(trouble)
    return Delivery(accepted=False, trouble=trouble, unconfirmed=response.status in _MAY_HAVE_ARRIVED)


def _without_tokens(text: str, url: str, authorization: str) -> str:
    """A server may quote the request. Names of parameters and short words such as "message" are no secrets."""
    parts = urlsplit(url)
    values = re.sub(r"(^|&)\w+=", " ", parts.query)
    words = re.findall(r"[\w%.~+-]+", f"{parts.path} {values}")
    tokens = [word for word in words if len(word) >= 8 or (len(word) >= 4 and not word.isalpha() and word[0] != ".")]
    whole = [parts.path.rstrip("/"), parts.query, parts.password or parts.username or "", authorization[6:].rstrip("=")]
    secrets = {form for secret in (*tokens, *whole) for form in (secret, unquote(secret)) if form}
    return without_secrets(text, secrets, public=parts.netloc.rpartition("@")[2])


def without_password(text: str, settings: NotifySettings) -> str:
    """A server may quote the login in its refusal, also in Base64."""
    if not settings.password:
        return text
    logins = (settings.password, f"\0{settings.user}\0{settings.password}")
    forms = [settings.password, *(base64.b64encode(login.encode()).decode().rstrip("=") for login in logins)]
    return without_secrets(text, forms, public=settings.destinations().get(MAIL, ""))


def _deliver(channel: str, settings: NotifySettings, notice: dict[str, Any]) -> Delivery:
    if channel == HEARTBEAT:
        _await_server()
        return request(settings.heartbeat, None)
    refusals = []
    for form in forms_of(notice):
        _await_server()
        try:
            return send_mail(settings, form) if channel == MAIL else request(settings.webhook, webhook_body(form))
        except ContentRefused as refusal:
            refusals.append(refusal)
    raise refusals[0]


def main() -> None:
    channel, private, notice = sys.stdin.read().splitlines()
    settings = NotifySettings.decode(private)
    try:
        delivery = _deliver(channel, settings, json.loads(notice))
    except smtplib.SMTPResponseException as error:
        reply = error.smtp_error if isinstance(error.smtp_error, str) else error.smtp_error.decode(errors="replace")
        delivery = Delivery(accepted=False, trouble=_answered(error.smtp_code, without_password(reply, settings)))
    except (OSError, ValueError) as error:
        delivery = Delivery(accepted=False, trouble=str(error) or type(error).__name__)
    _print(replace(delivery, trouble=without_password(delivery.trouble, settings)))


if __name__ == "__main__":
    main()
