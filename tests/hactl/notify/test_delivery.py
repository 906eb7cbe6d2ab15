"""The real sending process against servers on loopback, and what becomes of odd names in a message."""

import asyncio
import base64
import json
import socket
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack
from dataclasses import replace
from email import message_from_bytes
from email.policy import default
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from hactl.cluster.messages import ProblemReport
from hactl.config.secrets import WITHHELD
from hactl.notify import courier, send
from hactl.notify.ledger import Ledger, SeenProblem
from hactl.notify.message import compose
from hactl.notify.policy import News, Overview
from hactl.notify.settings import NotifySettings
from hactl.protocol.codec import encode

TOP = Path(__file__).parents[3]
MAIL = NotifySettings(recipients=("a@example.org",), sender="hactl@example.org", tls="none")
LOGIN = {"user": "hactl", "password": "s3cret word"}
ODD_NAMES = [
    "c1\r\nBcc: evil@example.org\r\n\r\n.\r\nRCPT TO:<evil@example.org>",
    "=?utf-8?q?=0ABcc:_evil@example.org?=",
    'büro \u2028\u202e\x1b[2J\0\udcff "}, {x} %s',
    "x" * 5000,
]


def notice(name="c1"):
    text = f"no client has returned: {name}"
    problem = ProblemReport(code="clients-awaited", severity="warning", volume="v1", text=text, step="wait", runbook="")
    found = {"key": SeenProblem(problem=problem)}
    now = Overview(now_s=0, unix_s=1_800_000_000, quorum=True, sightings=found)
    return compose(News(begun=found), now, Ledger(since_unix_s=0), "demo", "n1")


def deliver(channel, settings, name="c1"):
    return asyncio.run(courier.deliver(channel, settings.encode(), json.dumps(encode(notice(name)))))


@pytest.fixture(autouse=True)
def source_tree(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(TOP))


@pytest.fixture
def certificate(tmp_path, monkeypatch):
    """Returns a server's context for 127.0.0.1, which the sending process trusts."""
    pem = tmp_path / "server.pem"
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mail -addext"
    files = ["-keyout", tmp_path / "key", "-out", pem]
    subprocess.run([*make.split(), "subjectAltName=IP:127.0.0.1", *files], check=True, capture_output=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(pem))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem, tmp_path / "key")
    return context


@pytest.fixture
def smtp():
    received = []

    class Handler:
        async def handle_RCPT(self, server, session, envelope, address, options):
            if address.startswith("unknown"):
                return "550 no such user"
            envelope.rcpt_tos.append(address)
            return "250 OK"

        async def handle_DATA(self, server, session, envelope):
            mail = message_from_bytes(envelope.content, policy=default)
            received.append(SimpleNamespace(to=envelope.rcpt_tos, mail=mail, logged_in=session.authenticated))
            return "250 OK"

    def authenticate(server, session, envelope, mechanism, given):
        is_right = given.password.decode() == LOGIN["password"]
        refusal = f"535 not {given.password.decode()} or {base64.b64encode(given.password).decode()}"
        return AuthResult(success=is_right, handled=False, message=None if is_right else refusal)

    def start(**options):
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        server = Controller(Handler(), "127.0.0.1", port, authenticator=authenticate, ready_timeout=60, **options)
        server.start()
        stack.callback(server.stop)
        return replace(MAIL, smtp=f"127.0.0.1:{port}")

    with ExitStack() as stack:
        yield SimpleNamespace(start=start, received=received)


@pytest.fixture
def web():
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            received.append(SimpleNamespace(method=self.command, path=self.path, headers=self.headers, body=body))
            self.send_response(int(self.path[1:4]))
            self.send_header("Location", "/200")
            self.end_headers()

        do_POST = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield SimpleNamespace(server=server, host=f"127.0.0.1:{server.server_port}", received=received)
        server.shutdown()


@pytest.mark.filterwarnings("ignore:Session.login_data", "ignore:Requiring AUTH")
@pytest.mark.parametrize("tls", ["starttls", "implicit"])
def test_mail_is_sent_with_tls_and_a_login(smtp, certificate, tls):
    options = {"tls_context": certificate} if tls == "starttls" else {"ssl_context": certificate}
    settings = replace(smtp.start(**options, auth_require_tls=tls == "starttls"), tls=tls, **LOGIN)
    assert deliver("mail", settings) == courier.Delivery(accepted=True)
    [got] = smtp.received
    assert got.logged_in and got.mail["Subject"] == "demo: volume v1: no client has returned: c1"
    refused = deliver("mail", replace(settings, password="wr0ng"))
    assert refused == courier.Delivery(accepted=False, trouble=f"the server answered 535 {WITHHELD}")


def test_nothing_is_sent_to_a_server_without_tls_or_with_another_certificate(smtp, certificate, monkeypatch):
    assert "STARTTLS" in deliver("mail", replace(smtp.start(), tls="starttls", **LOGIN)).trouble
    settings = replace(smtp.start(tls_context=certificate), tls="starttls", **LOGIN)
    other_name = replace(settings, smtp=settings.smtp.replace("127.0.0.1", "localhost"))
    assert "mismatch" in deliver("mail", other_name).trouble
    monkeypatch.delenv("SSL_CERT_FILE")
    assert "CERTIFICATE_VERIFY_FAILED" in deliver("mail", settings).trouble
    assert not smtp.received


def test_a_refused_recipient_is_named_and_does_not_keep_the_mail_from_the_others(smtp):
    settings = smtp.start()
    partly = deliver("mail", replace(settings, recipients=("unknown@example.org", "a@example.org")))
    assert partly.accepted and "unknown@example.org" in partly.trouble and smtp.received[0].to == ["a@example.org"]
    assert not deliver("mail", replace(settings, recipients=("unknown@example.org",))).accepted


@pytest.mark.parametrize("name", ODD_NAMES, ids=["lines", "encoded", "controls", "long"])
def test_an_odd_name_stays_text(smtp, web, name):
    assert deliver("mail", smtp.start(), name).accepted
    [got], expected = smtp.received, notice(name)
    assert got.to == ["a@example.org"] and len(got.mail.keys()) == 9 and "Bcc" not in got.mail
    assert got.mail["Subject"] == expected.title.replace("=?", r"=\x3f") and expected.title.isprintable()
    lines = got.mail.get_content().splitlines()
    assert lines == expected.text.splitlines() and len(lines) == len(notice().text.splitlines())
    assert deliver("webhook", NotifySettings(webhook=f"http://{web.host}/200"), name).accepted
    assert json.loads(web.received[0].body)["problems"][0]["text"] == f"no client has returned: {name}"


def test_sendmail_gets_the_recipients_as_arguments(tmp_path, monkeypatch):
    program = tmp_path / "sendmail"
    program.write_text(f'#!/bin/sh\necho "$@" >{tmp_path}/args; cat >{tmp_path}/mail; echo full >&2; exit $STATUS\n')
    program.chmod(0o755)
    monkeypatch.setattr(send, "SENDMAIL", str(program))
    monkeypatch.setenv("STATUS", "0")
    assert send.send_mail(MAIL, "title", ".\ntext\n") == ""
    assert (tmp_path / "args").read_text() == "-i -f hactl@example.org -- a@example.org\n"
    assert message_from_bytes((tmp_path / "mail").read_bytes(), policy=default).get_content() == ".\ntext\n"
    monkeypatch.setenv("STATUS", "75")
    with pytest.raises(OSError, match="status 75: full"):
        send.send_mail(MAIL, "title", "text")


@pytest.mark.parametrize("hang", ["server", "resolver"])
def test_a_hang_ends_at_the_deadline_and_never_blocks_the_event_loop(monkeypatch, hang):
    monkeypatch.setattr(courier, "DELIVERY_S", 4)
    if hang == "resolver":
        patched = "import socket, time; socket.getfqdn = socket.getaddrinfo = lambda *_: time.sleep(600)"
        code = f"{patched}; from {send.__name__} import main; main()"
        monkeypatch.setattr(courier, "COMMAND", (*courier.COMMAND[:-2], "-c", code))

    async def tick_meanwhile(settings):
        task, ticks = asyncio.create_task(courier.deliver("mail", settings.encode(), '{"title": "", "text": ""}')), 0
        while not task.done():
            ticks += await asyncio.sleep(0.05, 1)
        return task.result(), ticks

    with socket.create_server(("127.0.0.1", 0)) as silent:
        began_s = time.monotonic()
        delivery, ticks = asyncio.run(tick_meanwhile(replace(MAIL, smtp=f"127.0.0.1:{silent.getsockname()[1]}")))
    assert not delivery.accepted and "no answer" in delivery.trouble
    assert time.monotonic() - began_s < send.REPLY_S and ticks > 10


def test_the_webhook_posts_the_documented_json_over_https_with_a_login(web, certificate):
    web.server.socket = certificate.wrap_socket(web.server.socket, server_side=True)
    assert deliver("webhook", NotifySettings(webhook=f"https://me:s%40cret@{web.host}/204?m={{{{.text}}}}")).accepted
    [got] = web.received
    assert (got.method, got.path, got.headers["Content-Type"]) == ("POST", "/204?m={{.text}}", "application/json")
    assert got.headers["Authorization"] == f"Basic {base64.b64encode(b'me:s@cret').decode()}"
    page = (TOP / "docs/recipes/notifications.md").read_text()
    posted, documented = json.loads(got.body), json.loads(page.split("```json")[1].split("```")[0])
    assert list(posted) == list(documented) and list(posted["problems"][0]) == list(documented["problems"][0])


@pytest.mark.parametrize("status", [200, 302, 500])
def test_a_heartbeat_succeeds_only_with_a_status_of_success_and_never_shows_its_url(web, status):
    delivery = deliver("heartbeat", NotifySettings(heartbeat=f"http://{web.host}/{status}/s3cret"))
    assert [got.method for got in web.received] == ["GET"]
    assert delivery.accepted == (status == 200) and "s3cret" not in delivery.trouble


def test_a_password_that_is_part_of_the_servers_name_is_not_given_away_by_a_mask():
    settings, error = replace(MAIL, smtp="mail.example.org", user="me", password="example"), "no mail.example.org"
    assert send.without_password(error, settings) == error


def test_a_stored_login_is_not_sent_in_clear_text(monkeypatch):
    monkeypatch.setattr(socket, "create_connection", lambda *_: pytest.fail("it has connected"))
    with pytest.raises(ValueError, match="https://"):
        send.request("http://me:s3cret@hook.invalid/", None)
