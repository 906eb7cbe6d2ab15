"""The settings of a backup, and when a run is due."""

import shlex
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from hactl.backup.settings import DAY_S, BackupSettings, InvalidBackup, SshHost, parse_variables
from hactl.config.secrets import WITHHELD

NIGHTLY = BackupSettings(variables={}, at_s=5400)
SPECIAL = 'it\'s "$a" `b` \\ #c'


def at(text: str) -> int:
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


@pytest.mark.parametrize(
    ("last", "now", "is_due"),
    [
        ("2027-03-27 01:40", "2027-03-28 01:29", False),
        ("2027-03-27 01:40", "2027-03-28 01:30", True),
        ("2027-03-27 01:40", "2027-03-28 15:00", True),  # The cluster was off during the night.
        ("2027-03-28 01:31", "2027-03-28 01:29", False),  # The next primary's clock is behind.
        ("2037-03-28 01:31", "2027-03-28 12:00", True),  # The last run had a wrong clock.
        ("2028-02-28 01:40", "2028-02-29 01:30", True),
    ],
)
def test_a_run_is_due_once_its_time_has_passed(last, now, is_due):
    assert NIGHTLY.is_due(at(last), at(now)) is is_due


@pytest.mark.parametrize(("every_s", "count"), [(DAY_S, 365), (6 * 3600, 1460)])
def test_a_year_has_the_same_number_of_runs_each_day_although_each_takes_time(every_s, count):
    settings, last, runs = replace(NIGHTLY, every_s=every_s), at("2026-12-31 23:00"), 0
    for now in range(at("2027-01-01 00:00"), at("2028-01-01 00:00"), 1200):
        if settings.is_due(last, now):
            last, runs = now + 1000, runs + 1
    assert runs == count


def test_a_new_destination_is_due_at_once_unless_a_wrong_clock_dated_it():
    last = at("2027-01-01 02:00")
    assert replace(NIGHTLY, since_unix_s=last + 5).is_due(last, last + 10)
    assert not replace(NIGHTLY, since_unix_s=last + 999 * DAY_S).is_due(last, last + 10)


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("site_b", ("", "site_b", "")),
        ("root@192.0.2.1:2222", ("root@", "192.0.2.1", "2222")),
        ("2001:db8::1", ("", "2001:db8::1", "")),
        ("root@[2001:db8::1]:22", ("root@", "2001:db8::1", "22")),
    ],
)
def test_a_host_may_have_a_user_and_a_port(text, host):
    assert SshHost.parse(text) == host


@pytest.mark.parametrize("text", ["-oProxyCommand=x", "a;b", "a:0", "a:70000", "a:b", "host:/path", "@a", "a b", "é"])
def test_anything_else_is_no_host(text):
    with pytest.raises(InvalidBackup, match="is not a host"):
        SshHost.parse(text)


@pytest.mark.parametrize(
    ("repository", "host"),
    [
        ("sftp:backup@b:/a:b@c", ("backup@", "b", "")),
        ("sftp:me@example.org@b:/a", ("me@example.org@", "b", "")),
        ("sftp:b:/a@b:c", ("", "b", "")),
        ("sftp://backup@[::1]:2222//a", ("backup@", "::1", "2222")),
        ("s3:https://b/a", None),
    ],
)
def test_the_key_is_used_for_the_host_of_an_sftp_repository(repository, host):
    assert BackupSettings(variables={"RESTIC_REPOSITORY": repository}, ssh_key="key").sftp_host == host


def test_no_secret_is_shown():
    variables = {
        "RESTIC_REPOSITORY": "rest:https://me:p@ss@host/a",
        "AWS_SECRET_ACCESS_KEY": "k3y",
        "RESTIC_PASSWORD": "pw",
    }
    settings = BackupSettings(variables=variables, ssh_key="k3y")
    assert settings.destination("restic") == "rest:https://me:***@host/a"
    assert {settings.without_secrets(f"not {secret}") for secret in ("pw", "k3y", "p@ss")} == {WITHHELD}
    assert settings.without_secrets("GET https://me:p@ss@host/a: 401") == "GET https://me:***@host/a: 401"
    assert "k3y" not in repr(settings)


@pytest.mark.parametrize(
    ("repository", "password", "shown"),
    [
        ("sftp:backup@host:/backup/v1", "backup", "sftp:backup@host:/backup/v1"),
        ("rest:https://backup:backup@host/backup", "other", "rest:https://backup:***@host/backup"),
    ],
)
def test_no_mask_reveals_a_password_that_also_occurs_in_the_repository(repository, password, shown):
    settings = BackupSettings(variables={"RESTIC_REPOSITORY": repository, "RESTIC_PASSWORD": password})
    assert settings.destination("restic") == shown
    assert settings.without_secrets(f"cannot open {repository}") == f"cannot open {shown}"


@pytest.mark.parametrize(
    ("repository", "more", "is_refused"),
    [
        ("rest:http://me:s3cret@host/a", {}, True),
        ("rest:HTTP://me:s3cret@127.0.0.1.example.org/a", {}, True),
        ("rest:http://host/a", {"RESTIC_REST_PASSWORD": "s3cret"}, True),
        ("swift:container:/", {"OS_AUTH_URL": "http://host/v3"}, True),
        ("rest:https://me:s3cret@host/a", {}, False),
        ("rest:http://me:s3cret@localhost:8000/a", {}, False),
        ("rest:http://me:s3cret@[::1]:8000/a", {}, False),
        ("rest:http://host/a", {}, False),
        ("s3:http://host:9000/a", {"AWS_SECRET_ACCESS_KEY": "s3cret"}, False),
    ],
)
def test_a_password_does_not_leave_the_host_unencrypted(repository, more, is_refused):
    settings = BackupSettings(variables={"RESTIC_REPOSITORY": repository, "RESTIC_PASSWORD": "pw", **more})
    with pytest.raises(InvalidBackup, match="use https://") if is_refused else nullcontext():
        settings.check("restic")


def test_variables_are_read_as_people_write_them():
    text = "# note\r\n\r\n export A = 'x $y'\r\nB=\"two words\"\nC=a#b=c\nD=\n; note\nC=a#b=d"
    assert parse_variables(text) == {"A": "x $y", "B": "two words", "C": "a#b=d", "D": ""}


@pytest.mark.parametrize("line", ["A=secret # note", "A=$secret", "A='secret", "secret", 'A="secret\\"', "A: secret"])
def test_an_ambiguous_line_is_refused_without_showing_it(line):
    with pytest.raises(InvalidBackup, match=r"^line 2 is not NAME=value") as refused:
        parse_variables(f"B=1\n{line}")
    assert "secret" not in str(refused.value)


def test_a_value_that_a_program_has_quoted_for_a_shell_is_read():
    assert parse_variables(f"A={shlex.quote(SPECIAL)}") == {"A": SPECIAL}


def test_a_weekly_run_is_on_the_day_of_the_week_on_which_it_was_set():
    weekly = replace(NIGHTLY, every_s=7 * DAY_S, since_unix_s=at("2027-01-09 15:00"))
    assert weekly.next_unix_s(at("2027-01-09 15:10")) == at("2027-01-16 01:30")
    assert weekly.next_unix_s(at("2027-01-19 09:00")) == at("2027-01-23 01:30")
    assert (weekly.overdue_s, replace(weekly, every_s=3600).overdue_s) == (8 * DAY_S, 2 * DAY_S)


def test_programs_inherit_only_the_variables_that_describe_the_host():
    host = {"PATH": "/bin", "https_proxy": "http://proxy", "RESTIC_CACHE_DIR": "/cache"}
    old = dict.fromkeys(("AWS_PROFILE", "B2_ACCOUNT_ID", "RESTIC_REPOSITORY_FILE", "RSYNC_RSH", "SSH_AUTH_SOCK"), "old")
    assert BackupSettings(variables={"A": "b"}).environment(host | old) == host | {"A": "b"}


@pytest.mark.parametrize(
    ("policy", "forget", "prune"),
    [
        ("", "", ""),
        ("--prune --keep-daily 7", "--keep-daily 7", ""),
        ("--keep-daily\u00a07", "--keep-daily 7", ""),
        ("-d7 -w 04 --keep-within=1y6m -c", "--keep-daily 7 --keep-weekly 4 --keep-within 1y6m", ""),
        ("--keep-yearly unlimited -m -1", "--keep-yearly 999999 --keep-monthly 999999", ""),
        ("--group-by '' --max-unused 10% -l 3 --repack-small", "--keep-last 3", "--max-unused 10% --repack-small"),
    ],
)
def test_a_policy_is_divided_between_forget_and_prune(policy, forget, prune):
    settings = BackupSettings(variables={"FORGET": policy})
    assert (settings.forget, settings.prune_options) == (forget.split(), prune.split())


@pytest.mark.parametrize(
    ("policy", "error"),
    [
        ("--keep-dialy 14", "did you mean --keep-daily"),
        ("--keep-daily", "needs a number"),
        ("--keep-daily --keep-weekly 4", "needs a number"),
        ("--keep-within 4w", "needs a duration"),
        ("--keep-daily 0", "needs a rule that keeps backups"),
        ("--keep-tag mine", "needs a rule that keeps backups"),
        ("--prune", "needs a rule that keeps backups"),
        ("--keep-daily 7 14", "'14' is not one of the options"),
        ("--keep-daily 7 --host v2", "'--host' is not one of the options"),
        ("--keep-daily 7 --dry-run", "'--dry-run' is not one of the options"),
        ("--keep-daily '7", "No closing quotation"),
    ],
)
def test_a_policy_that_fails_or_has_another_effect_is_refused(policy, error):
    variables = {"RESTIC_REPOSITORY": "/a", "RESTIC_PASSWORD": "pw", "FORGET": policy}
    with pytest.raises(InvalidBackup, match=error):
        BackupSettings(variables=variables).check("restic")
