"""Prints the result of a campaign."""

from collections.abc import Mapping


def print_result(result: Mapping[str, object]) -> None:
    for name, value in result.items():
        print(f"{name:24} {value}")
