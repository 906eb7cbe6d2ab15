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
    return compose(News(begun=found), now, Ledger(since_unix_s=0), cluster="demo", node="n1", text_max=4000)


def deliver(channel, settings, name="c1", **more):
    return asyncio.run(courier.deliver(channel, settings.encode(), json.dumps(encode(notice(name)) | more)))


def prepare_child(monkeypatch, code):
    program = f"import socket, time; from hactl.notify import send; {code}; send.main()"
    monkeypatch.setattr(courier, "COMMAND", (*courier.COMMAND[:-2], "-c", program))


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
            if address.startswith("grey"):
                return "450 4.2.0 Greylisted"
            envelope.rcpt_tos.append(address)
            return "250 OK"

        async def handle_DATA(self, server, session, envelope):
            mail = message_from_bytes(envelope.content, policy=default)
            if "viagra" in f"{mail['Subject']} {mail.get_content()}":
                return "554 5.7.1 Spam"
            names = {"to": envelope.rcpt_tos, "sender": envelope.mail_from, "greeting": session.host_name}
            received.append(SimpleNamespace(mail=mail, logged_in=session.authenticated, **names))
            await asyncio.sleep(3600 if "mute" in mail["Subject"] else 1.5 if "slow" in mail["Subject"] else 0)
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
            self.send_response(413 if b"too large" in body else int(self.path[1:4]))
            self.send_header("Location", "/200")
            self.end_headers()
            self.wfile.write(served.reply.format(path=self.path).encode())

        do_POST = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        served = SimpleNamespace(server=server, host=f"127.0.0.1:{server.server_port}", received=received, reply="")
        yield served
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
    assert not partly.deferred


def test_a_greylisted_recipient_is_deferred_and_can_be_tried_alone(smtp):
    settings = replace(smtp.start(), recipients=("grey@example.org", "a@example.org", "b@example.org"))
    partly = deliver("mail", settings)
    assert (partly.accepted, partly.deferred, partly.refused) == (True, True, ("grey@example.org",))
    assert partly.trouble == "grey@example.org: the server answered 450 4.2.0 Greylisted"
    assert deliver("mail", settings, to=["b@example.org"]) == courier.Delivery(accepted=True)
    assert [got.to for got in smtp.received] == [["a@example.org", "b@example.org"], ["b@example.org"]]


def test_the_answer_to_the_final_dot_has_its_own_limit_and_its_lack_is_no_refusal(smtp, monkeypatch):
    settings = smtp.start()
    timeouts = "real = send._transact; send._transact = lambda to, *rest: to.sock.settimeout(1) or real(to, *rest)"
    prepare_child(monkeypatch, timeouts)
    assert deliver("mail", settings, "slow") == courier.Delivery(accepted=True)
    prepare_child(monkeypatch, "send.CONFIRM_S = 1")
    mute = deliver("mail", settings, "mute")
    assert (mute.accepted, mute.unconfirmed) == (False, True) and "not confirmed" in mute.trouble


@pytest.mark.parametrize(
    ("host", "greeting", "sender"),
    [
        ("n1", "[127.0.0.1]", "hactl@example.org"),
        ("n1.localdomain", "[127.0.0.1]", "hactl@example.org"),
        ("n1.example.net", "n1.example.net", "hactl@n1.example.net"),
    ],
)
def test_the_greeting_and_the_default_sender_are_full_names(smtp, monkeypatch, host, greeting, sender):
    prepare_child(monkeypatch, f"socket.getfqdn = lambda: {host!r}")
    assert deliver("mail", replace(smtp.start(), sender="")).accepted
    [got] = smtp.received
    assert (got.greeting, got.sender, got.mail["From"]) == (greeting, sender, sender)


def test_a_message_whose_content_is_refused_arrives_in_a_shorter_form(smtp, web):
    assert deliver("mail", smtp.start(), "viagra") == courier.Delivery(accepted=True)
    assert [got.mail["Subject"] for got in smtp.received] == ["demo: problem (warning)"]
    assert deliver("webhook", NotifySettings(webhook=f"http://{web.host}/200"), text="too large").accepted
    posted = json.loads(web.received[-1].body)
    assert posted["title"] == notice().title and posted["truncated"] and "refused the whole message" in posted["text"]


def test_an_authority_without_extensions_is_trusted(smtp, web, tmp_path, monkeypatch):
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    script = f"""openssl req -x509 {key} -subj /CN=authority -keyout ca.key -out ca.pem
        openssl req {key} -subj /CN=mail -addext subjectAltName=IP:127.0.0.1 -keyout key -out request
        openssl x509 -req -in request -CA ca.pem -CAkey ca.key -copy_extensions copy -out pem"""
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True, capture_output=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "pem", tmp_path / "key")
    web.server.socket = context.wrap_socket(web.server.socket, server_side=True)
    assert deliver("mail", replace(smtp.start(tls_context=context), tls="starttls")).trouble == ""
    assert deliver("webhook", NotifySettings(webhook=f"https://{web.host}/200")).trouble == ""


@pytest.mark.parametrize("name", ODD_NAMES, ids=["lines", "encoded", "controls", "long"])
def test_an_odd_name_stays_text(smtp, web, name):
    assert deliver("mail", smtp.start(), name).accepted
    [got], expected = smtp.received, notice(name)
    assert got.to == ["a@example.org"] and len(got.mail.keys()) == 9 and "Bcc" not in got.mail
    assert got.mail["Subject"] == expected.title.replace("=?", r"=\x3f") and expected.title.isprintable()
    lines = got.mail.get_content().splitlines()
    assert lines == expected.text.splitlines() and len(lines) == len(notice().text.splitlines())
    assert deliver("webhook", NotifySettings(webhook=f"http://{web.host}/200"), name).accepted
    assert json.loads(web.received[0].body)["problems"][0]["text"].startswith(f"no client has returned: {name[:1000]}")


def test_sendmail_gets_the_recipients_as_arguments(tmp_path, monkeypatch):
    program = tmp_path / "sendmail"
    program.write_text(f'#!/bin/sh\necho "$@" >{tmp_path}/args; cat >{tmp_path}/mail; echo full >&2; exit $STATUS\n')
    program.chmod(0o755)
    prepare_child(monkeypatch, f"send.SENDMAIL = {str(program)!r}")
    monkeypatch.setenv("STATUS", "0")
    assert deliver("mail", MAIL, text=".\ntext\n").accepted
    assert (tmp_path / "args").read_text() == "-i -f hactl@example.org -- a@example.org\n"
    assert message_from_bytes((tmp_path / "mail").read_bytes(), policy=default).get_content() == ".\ntext\n"
    monkeypatch.setenv("STATUS", "75")
    assert "status 75: full" in deliver("mail", MAIL).trouble


@pytest.mark.parametrize("hang", ["server", "resolver"])
def test_a_hang_ends_at_the_deadline_and_never_blocks_the_event_loop(monkeypatch, hang):
    hung = "socket.getfqdn = socket.getaddrinfo = lambda *_: time.sleep(600)" if hang == "resolver" else "pass"
    prepare_child(monkeypatch, f"send.DELIVERY_S = 1; {hung}")

    async def tick_meanwhile(settings):
        task, ticks = asyncio.create_task(courier.deliver("mail", settings.encode(), '{"title": "", "text": ""}')), 0
        while not task.done():
            ticks += await asyncio.sleep(0.05, 1)
        return task.result(), ticks

    with socket.create_server(("127.0.0.1", 0)) as silent:
        began_s = time.monotonic()
        delivery, ticks = asyncio.run(tick_meanwhile(replace(MAIL, smtp=f"127.0.0.1:{silent.getsockname()[1]}")))
    assert not (delivery.accepted or delivery.unconfirmed) and "no answer" in delivery.trouble
    assert time.monotonic() - began_s < send.REPLY_S and ticks > 3


def test_the_webhook_posts_the_documented_json_over_https_with_a_login(web, certificate):
    web.server.socket = certificate.wrap_socket(web.server.socket, server_side=True)
    assert deliver("webhook", NotifySettings(webhook=f"https://me:s%40cret@{web.host}/204?m={{{{.text}}}}")).accepted
    [got] = web.received
    assert (got.method, got.path, got.headers["Content-Type"]) == ("POST", "/204?m={{.text}}", "application/json")
    assert got.headers["Authorization"] == f"Basic {base64.b64encode(b'me:s@cret').decode()}"
    page = (TOP / "docs/recipes/notifications.md").read_text()
    posted, documented = json.loads(got.body), json.loads(page.split("```json")[1].split("\n```")[0])
    assert list(posted) == list(documented) and list(posted["problems"][0]) == list(documented["problems"][0])


@pytest.mark.parametrize("status", [200, 302, 500])
def test_a_heartbeat_succeeds_only_with_a_status_of_success_and_never_shows_its_url(web, status):
    delivery = deliver("heartbeat", NotifySettings(heartbeat=f"http://{web.host}/{status}/s3cret"))
    assert [got.method for got in web.received] == ["GET"]
    assert delivery.accepted == (status == 200) and "s3cret" not in delivery.trouble


def test_gotify_and_discord_find_their_fields_and_discord_interprets_nothing(web):
    assert deliver("webhook", NotifySettings(webhook=f"http://{web.host}/204"), "``` @everyone " * 300).accepted
    posted = json.loads(web.received[0].body)
    assert (posted["message"], posted["priority"], posted["allowed_mentions"]) == (posted["text"], 5, {"parse": []})
    assert posted["content"].startswith("```\ndemo: volume v1") and posted["content"].count("`") == 6


@pytest.mark.parametrize(
    ("channel", "path", "reply", "said"),
    [
        ("heartbeat", "200/0a1b", "OK (not found)", "200 OK (not found)"),
        ("webhook", "400/message?token=Ab1", "Field 'message' is\nrequired", "400 Field 'message' is required"),
        ("webhook", "400/topic?priority=loud", "invalid priority", "400 invalid priority"),
        ("webhook", "404/topic", "Cannot POST {path}", f"404 {WITHHELD}"),
        ("webhook", "401/?token=secretword", "secretword has expired", f"401 {WITHHELD}"),
    ],
)
def test_the_error_has_the_reply_unless_that_quotes_a_token(web, channel, path, reply, said):
    web.reply = reply
    delivery = deliver(channel, NotifySettings(**{channel: f"http://{web.host}/{path}"}))
    assert delivery == courier.Delivery(accepted=False, trouble=f"the server answered {said}")


def test_a_password_that_is_part_of_the_servers_name_is_not_given_away_by_a_mask():
    settings, error = replace(MAIL, smtp="mail.example.org", user="me", password="example"), "no mail.example.org"
    assert send.without_password(error, settings) == error


def test_a_stored_login_is_not_sent_in_clear_text(monkeypatch):
    monkeypatch.setattr(socket, "create_connection", lambda *_: pytest.fail("it has connected"))
    with pytest.raises(ValueError, match="https://"):
        send.request("http://me:s3cret@hook.invalid/", None)
