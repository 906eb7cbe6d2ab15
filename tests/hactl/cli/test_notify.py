"""What `hactl notify` sends to hactld, and what it refuses before that."""

import json
import shlex
from types import SimpleNamespace

import pytest

from hactl.notify import commands as notify
from hactl.notify.settings import NotifySettings
from tests.hactl.cli.examples import run

LOGIN = "--user me --password-file password"


@pytest.fixture
def sent(tmp_path, monkeypatch):
    requests = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(notify, "call", lambda request: requests.append(request) or SimpleNamespace(changed=True))
    files = {"password": "s3cret\r\n", "url": "https://me:s3cret@chat.example.org/s3cret\n", "empty": "\n"}
    for name, text in (files | {"lines": "s3cret\nmore"}).items():
        (tmp_path / name).write_text(text, encoding="utf-8-sig")
    return requests


def test_the_settings_reach_hactld_and_no_output_shows_a_secret(sent):
    line = f"notify set --mail 'a@example.org, b@example.org' --smtp [2001:db8::1]:465 {LOGIN} --webhook @url"
    result = run(*shlex.split(line))
    settings = NotifySettings.decode(sent[0].private)
    assert (settings.password, settings.webhook) == ("s3cret", "https://me:s3cret@chat.example.org/s3cret")
    assert result.output.splitlines()[:2] == [
        "mail: a@example.org, b@example.org through 2001:db8::1 port 465 (TLS: implicit, user me)",
        "webhook: https://chat.example.org/...",
    ]
    assert "s3cret" not in repr((sent, settings)) and sent[0].history_text() == "set-notifications"
    assert run("notify", "off").exit_code == 0 and sent[1].history_text() == "remove-notifications"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("", "name a destination"),
        ("--smtp mail --webhook @url", "name a recipient"),
        ("--mail root --smtp mail", "not a mail address"),
        ("--mail=-oQ/tmp", "not a mail address"),
        ("--mail 'a@example.org\nBcc: b@example.org'", "not a mail address"),
        ("--mail root --from 'Me <me@example.org>'", "not a mail address"),
        ("--mail a@example.org --smtp mail:0", "HOST:PORT"),
        ("--mail a@example.org --smtp smtp://me:s3cret@mail", "HOST:PORT"),
        ("--mail a@example.org --tls none", "needs --smtp"),
        (f"--mail a@example.org {LOGIN}", "needs --smtp with TLS"),
        (f"--mail a@example.org --smtp mail --tls none {LOGIN}", "needs --smtp with TLS"),
        ("--mail a@example.org --smtp mail --user me --password-file empty", "with a password"),
        ("--mail a@example.org --smtp mail --user me --password-file lines", "one line"),
        ("--webhook file:///s3cret", "http://"),
        ("--webhook 'https://host/s3cret word'", "http://"),
        ("--heartbeat https://host:s3cret/", "http://"),
        ("--webhook http://me:s3cret@host/", "needs https://"),
        ("--heartbeat HTTP://s3cret@host/", "needs https://"),
        ("--mail root --webhook @empty", "empty"),
        ("--webhook @absent", "absent"),
        (f"--webhook https://host/{'s3cret' * 2000}", "larger"),
    ],
    ids=lambda value: value[:50],
)
def test_wrong_settings_change_nothing(sent, line, error):
    result = run("notify", "set", *shlex.split(line))
    assert (result.exit_code, sent) == (2, []) and error in result.output and "s3cret" not in result.output


def test_the_test_fails_if_one_node_cannot_send(daemon):
    rows = [{"node": "n1", "channel": "mail", "error": None}, {"node": "n2", "channel": "mail", "error": "no\x1b"}]
    daemon["test-notifications"] = {"ok": True, "result": rows}
    result = run("notify", "test")
    assert result.exit_code == 1 and result.output.startswith("n1: mail sent\nn2: mail failed: no\\x1b\n")


@pytest.mark.parametrize("words", [("set", "--mail", "root"), ("off",)])
@pytest.mark.parametrize("differs", [False, True])
def test_a_plan_only_compares(daemon, words, differs):
    daemon["compare-notifications"] = {"ok": True, "result": {"differs": differs}}
    result = json.loads(run("notify", *words, "--plan", "--json").stdout)
    assert (result["changed"], result["would_change"]) == (False, differs)
