"""Debian 13 with Postfix, postgrey, ntfy, NRPE and hactl's sources, in namespaces with only a loopback interface."""

import hashlib
import json
import shutil
import subprocess
from contextlib import contextmanager
from email import message_from_bytes
from email.policy import default
from pathlib import Path

from hwlab.cluster.setup import wait_until
from hwlab.image.archive import apt_options, mirror, run
from hwlab.image.preconditions import needed_by_hactl
from hwlab.paths import PROJECT_DIR, cache_dir

SERVERS = ("postfix", "postgrey", "ntfy", "nagios-nrpe-server", "nagios-nrpe-plugin")
TOOLS = ("ca-certificates", "curl", "iproute2", "openssl", "sudo")
UNSHARE = ("setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child")
GREYLIST_S = 5
START = f"""
ip link set lo up
hostname n1
echo '127.0.0.1 localhost n1 mail.example.org' >/etc/hosts
cd /etc/postfix
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -keyout ca.key -out ca.crt
openssl req -newkey rsa:2048 -nodes -subj /CN=mail -addext subjectAltName=DNS:mail.example.org -keyout key -out request
openssl x509 -req -in request -CA ca.crt -CAkey ca.key -copy_extensions copy -out crt
cp ca.crt /usr/local/share/ca-certificates/
update-ca-certificates
postconf myhostname=mail.example.org mydestination=example.org inet_interfaces=127.0.0.1 inet_protocols=ipv4 \
    default_transport=error home_mailbox=Maildir/ alias_maps= smtpd_peername_lookup=no maillog_file=/var/log/mail \
    smtpd_tls_security_level=encrypt smtpd_tls_cert_file=$PWD/crt smtpd_tls_key_file=$PWD/key smtpd_helo_required=yes \
    smtpd_helo_restrictions=reject_invalid_helo_hostname,reject_non_fqdn_helo_hostname \
    smtpd_sender_restrictions=reject_non_fqdn_sender \
    'smtpd_recipient_restrictions=check_policy_service inet:127.0.0.1:10023'
postconf -F '*/*/chroot=n'
for user in admin oncall late postmaster; do useradd --create-home $user; done
postgrey --daemonize --inet=127.0.0.1:10023 --delay={GREYLIST_S} --auto-whitelist-clients=0
postfix start
ntfy serve --listen-http 127.0.0.1:8080 >/var/log/ntfy 2>&1 &
"""


def _tree():
    packages = sorted({*SERVERS, *TOOLS, *(name for name in needed_by_hactl("Depends") if name.startswith("python3-"))})
    tree = cache_dir() / "receivers" / hashlib.sha256(" ".join(packages).encode()).hexdigest()[:12]
    if not tree.exists():
        shutil.rmtree(partial := tree.with_suffix(".partial"), ignore_errors=True)
        partial.parent.mkdir(parents=True, exist_ok=True)
        options = [f"--include={','.join(packages)}", *(f"--aptopt={option}" for option in apt_options())]
        options += ["--mode=root", "--variant=minbase", "--dpkgopt=force-unsafe-io"]
        run([*UNSHARE, "--mount-proc", "mmdebstrap", *options, "trixie", str(partial), mirror()])
        partial.rename(tree)
    return tree


class Receivers:
    def __init__(self, root, pid):
        self.root, self.enter = root, ("nsenter", f"--target={pid}", "--mount", "--net", "--uts", "--pid", "-r", "-w")

    def run(self, script):
        """The output goes to a file, because a daemon would keep a pipe open."""
        with (self.root / "var/log/script").open("w+") as output:
            argv = [*self.enter, "env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", script]
            done = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, timeout=300)
            output.seek(0)
            return done.returncode, output.read()

    def sh(self, script):
        status, output = self.run(script)
        assert status == 0, output
        return output

    def await_port(self, port):
        wait_until(lambda: self.sh(f"ss -Htln sport = {port}"), f"a server on port {port}")

    def mails(self, user):
        files = sorted((self.root / f"home/{user}/Maildir/new").glob("*"), key=lambda path: path.stat().st_mtime_ns)
        return [message_from_bytes(path.read_bytes(), policy=default) for path in files]

    def pushed(self, topic):
        return [json.loads(line) for line in self.sh(f"curl -sSf '127.0.0.1:8080/{topic}/json?poll=1'").splitlines()]


@contextmanager
def receivers(root):
    run(["cp", "--archive", str(_tree()), str(root)])
    for package in ("hactl", "fencing", "fs", "nodewatch"):
        shutil.copytree(PROJECT_DIR / package, root / "usr/lib/hactl" / package)
    shutil.copy(PROJECT_DIR / "deploy/bin/hactl", root / "usr/bin")
    init = f"mount -t proc proc {root}/proc; echo; exec chroot {root} sh -c 'while :; do sleep 1000 & wait; done'"
    with subprocess.Popen([*UNSHARE, "--net", "--uts", "sh", "-ec", init], stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline(), "the namespaces were not created"
            pid = int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text())
            wait_until(lambda: Path(f"/proc/{pid}/root").samefile(root), "the new root directory")
            made = Receivers(root, pid)
            made.sh(START)
            for port in (25, 8080, 10023):
                made.await_port(port)
            yield made
        finally:
            holder.kill()
    shutil.rmtree(root)
