"""Runs the command line in the test's own process."""

from importlib.metadata import version
from typing import Any

from click.testing import CliRunner, Result

from dengine.cli import root

OLD_CLICK = version("click").startswith("8.1.")


class BothStreams(Result):
    """A result of click 8.1 whose `output` includes stderr, as it does in later versions."""

    @property
    def output(self) -> str:
        return self.stdout + self.stderr


def dengine(*arguments: object, status: int | None = None, **options: Any) -> Result:
    """Run `dengine`, and assert that it did not crash and that it exits with `status`, if given.

    `options` go to `CliRunner.invoke`.
    """
    runner = CliRunner(mix_stderr=False) if OLD_CLICK else CliRunner()
    result = runner.invoke(root, [*map(str, arguments)], **options)
    if OLD_CLICK:
        result.__class__ = BothStreams
    assert not result.exception or isinstance(result.exception, SystemExit), result.exception
    assert status in (None, result.exit_code), (arguments, result.output)
    return result
