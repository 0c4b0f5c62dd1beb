"""Prints the result of a campaign."""

from collections.abc import Mapping


def print_result(result: Mapping[str, object]) -> int:
    """Print the result, and return the campaign's exit status."""
    for name, value in result.items():
        print(f"{name:24} {value}")
    return 1 if result.get("violations") else 0
