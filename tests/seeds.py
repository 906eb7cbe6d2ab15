"""Runs a short random test with many seeds."""

import functools
import inspect
import os


def with_seeds(count):
    """Passes each number below `count` as `seed`, or only ONLY_SEED from the environment. Fixtures are set up once.

    With `parametrize`, pytest would need about as long to collect and report a seed as the seed needs to run."""

    def decorate(test):
        @functools.wraps(test)
        def run(**fixtures):
            for seed in [int(os.environ["ONLY_SEED"])] if "ONLY_SEED" in os.environ else range(count):
                try:
                    test(seed=seed, **fixtures)
                except BaseException as error:
                    error.add_note(f"Repeat it with ONLY_SEED={seed}")
                    raise

        parameters = inspect.signature(test).parameters
        run.__signature__ = inspect.Signature([each for name, each in parameters.items() if name != "seed"])
        return run

    return decorate
