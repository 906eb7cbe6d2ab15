"""A real thread counts as active while it or its program works, and not while it is blocked."""

import itertools
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from hactl.volume.steps.activity import ThreadActivity


def block(ended):
    ended.wait()


def poll(ended):
    while not ended.wait(0.001):
        pass


def program(script):
    def wait_for_program(ended):
        with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as child:
            ended.wait()
            child.kill()

    return wait_for_program


@pytest.mark.parametrize(
    ("work", "active"),
    [(block, False), (poll, True), (program("read x"), False), (program("while :; do :; done"), True)],
)
def test_only_a_thread_that_works_makes_progress(work, active):
    activity, ended = ThreadActivity(itertools.count().__next__), threading.Event()

    def advances():
        before = activity.progress()
        time.sleep(0.01)
        return activity.progress() != before

    def is_steady():
        activity.begin_step()
        return all(advances() is active for _ in range(10))

    with ThreadPoolExecutor(1, initializer=activity.attach) as thread:
        thread.submit(int).result()
        thread.submit(work, ended)
        try:
            assert any(is_steady() for _ in range(300))
        finally:
            ended.set()
