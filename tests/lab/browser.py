"""Drives the page cockpit-hactl in Chromium, through the Cockpit of a lab node."""

import re
import shlex
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from hwlab.cluster.packages import install_packages
from hwlab.image.package import ensure_package
from hwlab.machines import netns
from hwlab.paths import PROJECT_DIR

ADMIN, GUEST, PASSWORD = "ada", "guest", "lab password"
SCREENSHOTS = Path("build/cockpit")
DESKTOP, PHONE = {"width": 1360, "height": 850}, {"width": 375, "height": 750}
WAIT_MS = 120_000
_INSTALL = f"""set -e
dpkg --install /run/cockpit-hactl.deb
id {ADMIN} || {{ useradd --create-home --groups sudo {ADMIN}; useradd --create-home {GUEST}; }}
printf '%s:{PASSWORD}\\n' {ADMIN} {GUEST} | chpasswd
systemctl start cockpit.socket
sync
"""
_AXE = """axe.run().then(({ violations }) => violations.filter(({ impact }) => ["serious", "critical"].includes(impact))
    .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`)))"""

expect.set_options(timeout=WAIT_MS)


def install_cockpit(node, work):
    if not node.sh("command -v cockpit-bridge", check=False):
        packages = ["cockpit-bridge", "cockpit-system", "cockpit-ws", "sudo"]
        install_packages([node], packages, Path(tempfile.mkdtemp(dir=work)))
    [package] = ensure_package(print).file.parent.glob("cockpit-hactl_*.deb")
    node.command.put({"/run/cockpit-hactl.deb": package})
    node.sh(_INSTALL, timeout_s=180)


@contextmanager
def chromium_in(lab, work):
    """The browser runs in the lab's network namespace, so it reaches nothing but the lab's hosts."""
    program = work / "chromium"
    program.write_text(f'#!/bin/sh\nexec {shlex.join([*netns.entering(lab.name), shutil.which("chromium")])} "$@"\n')
    program.chmod(0o755)
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=program) as browser:
        yield browser


@contextmanager
def cockpit_on(lab, node, work):
    install_cockpit(node, work)
    with chromium_in(lab, work) as browser, logged_in(browser, node) as cockpit:
        yield cockpit


@contextmanager
def logged_in(browser, node, user=ADMIN, *, limited=False):
    """Fails if the page has logged an error or was loaded again."""
    with browser.new_context(ignore_https_errors=True, viewport=DESKTOP, locale="en-GB") as context:
        context.set_default_timeout(WAIT_MS)
        cockpit = CockpitPage(context.new_page())
        try:
            cockpit.log_in(node, user, limited or user != ADMIN)
            yield cockpit
            cockpit.assert_undisturbed()
        except BaseException:
            cockpit.window.screenshot(path=SCREENSHOTS / "failure.png")
            print("errors in the console:", cockpit.errors)
            raise


class CockpitPage:
    """`window` is Cockpit's shell, and `frame` is hactl's page in it."""

    def __init__(self, window):
        self.window, self.errors = window, []
        window.on("console", self._note_message)
        window.on("pageerror", lambda error: self.errors.append(error.stack))

    def _note_message(self, message):
        """Cockpit's own login and shell log failed requests in normal use."""
        if message.type == "error" and "/hactl/" in f"{message.location['url']} {message.text}":
            self.errors.append(message.text)

    def log_in(self, node, user, limited):
        self.window.goto(f"https://{node.addresses['mgmt']}:9090/hactl")
        self.window.fill("#login-user-input", user)
        self.window.fill("#login-password-input", PASSWORD)
        # Cockpit remembers whether the user last had administrative access.
        self.window.evaluate(f"localStorage.setItem('superuser:{user}', '{'none' if limited else 'sudo'}')")
        self.window.click("#login-button")
        self.frame = self.window.wait_for_selector("iframe[name$='/hactl'][data-loaded]").content_frame()
        self.summary, self.dialog = self.frame.locator(".summary"), self.frame.get_by_role("dialog")
        expect(self.summary).not_to_contain_text("Asking hactld")
        self.expect_no_reload()

    def expect_no_reload(self):
        self.frame.evaluate("window.isFirstLoad = true")

    def assert_undisturbed(self):
        assert self.errors == []
        assert self.frame.evaluate("window.isFirstLoad")

    def visit(self, link):
        self.frame.get_by_role("link", name=link, exact=True).first.click()

    def card(self, title):
        return self.frame.locator(".card", has=self.frame.get_by_role("heading", name=title, exact=True))

    def place(self, volume, node):
        """Returns the cell of the picture that shows what this node has of the volume."""
        return self.frame.locator(f".picture tr[data-key='{volume}'] td").nth(int(node[1:]) - 1)

    def plan(self, button):
        """Opens an action with the keyboard, and waits for its plan."""
        found = self.frame.get_by_role("button", name=button).first
        expect(found).to_be_enabled()
        found.press("Enter")
        expect(self.dialog).to_be_visible()
        expect(self.dialog).not_to_contain_text("Asking hactl")

    def confirm(self):
        """Runs the planned action, and returns the dialog's text."""
        expect(self.dialog.locator("button.primary")).to_be_enabled()
        self.dialog.locator("button.primary").press("Enter")
        expect(self.dialog.get_by_role("status")).to_contain_text(re.compile("Done|It failed|unknown"))
        text = self.dialog.inner_text()
        assert "Done." in text, text
        self.window.keyboard.press("Escape")
        expect(self.dialog).to_be_hidden()
        return text

    def move(self, volume, node):
        self.visit(volume)
        self.plan("Move…")
        expect(self.dialog.locator(".plan")).to_contain_text(f"{node} fences the disk")
        expect(self.dialog.locator("pre")).to_have_text(f"hactl volume move {volume} {node}")
        assert self.violations() == []
        self.confirm()
        expect(self.place(volume, node)).to_contain_text("Serves")

    def violations(self):
        """Returns the serious findings of axe-core."""
        if not self.frame.evaluate("'axe' in window"):
            setup = [PROJECT_DIR / "deploy/scripts/setup", "--print-node-modules"]
            modules = Path(subprocess.check_output(setup, text=True).strip())
            self.frame.evaluate((modules / "axe-core/axe.min.js").read_text())
        return self.frame.evaluate(_AXE)

    def examine(self, name, *, all_styles=False):
        """Saves a screenshot, and checks the accessibility and the width of the page."""
        expect(self.frame.locator("main")).not_to_contain_text("Reading…")
        styles = [("", DESKTOP, "light"), ("-dark", DESKTOP, "dark"), ("-phone", PHONE, "light")]
        for suffix, size, scheme in styles if all_styles else styles[:1]:
            self._style(size, scheme)
            overflow = self.frame.evaluate("document.documentElement.scrollHeight - innerHeight")
            self._style({**size, "height": size["height"] + overflow}, scheme)
            self.window.screenshot(path=SCREENSHOTS / f"{name}{suffix}.png")
            assert self.violations() == []
            assert self.frame.evaluate("document.documentElement.scrollWidth <= innerWidth")
        self._style(DESKTOP, "light")

    def _style(self, size, scheme):
        self.window.set_viewport_size(size)
        self.window.emulate_media(color_scheme=scheme)
        expect(self.frame.locator("html.dark")).to_have_count(int(scheme == "dark"))
        self.frame.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
