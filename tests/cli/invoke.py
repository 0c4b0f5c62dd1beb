"""Runs the command line in the test's own process."""

from typing import Any

from click.testing import CliRunner, Result

from dengine.cli import root


def dengine(*arguments: object, status: int | None = None, **options: Any) -> Result:
    """Run `dengine`, and assert that it did not crash and that it exits with `status`, if given.

    `options` go to `CliRunner.invoke`.
    """
    result = CliRunner().invoke(root, [*map(str, arguments)], **options)
    assert not result.exception or isinstance(result.exception, SystemExit), result.exception
    assert status in (None, result.exit_code), (arguments, result.output)
    return result
