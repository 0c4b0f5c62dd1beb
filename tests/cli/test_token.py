"""`dengine token` with nodes that stall or lose responses."""

import pytest

from tests.cli.invoke import dengine
from tests.support.fake_node import Handler, drop, hang, serving


def accept(handler: Handler) -> bool:
    handler.answer(200, b'{"tokens": []}')
    return True


@pytest.mark.long
def test_change_is_not_left_with_a_stalled_node() -> None:
    """On waking up, that node would recreate a token that has since been revoked."""
    with serving() as stalled, serving() as healthy:
        stalled.fail, healthy.fail = hang, accept
        health = f"{stalled.url},{healthy.url}"
        dengine("token", "new", "web", "--health", health, "--timeout", 1, status=0)
    assert stalled.requests == ["GET /health", "GET /admin/tokens"]
    assert healthy.requests[-1] == "PUT /admin/tokens/web"


def test_only_a_lost_change_has_an_unknown_outcome() -> None:
    with serving() as first, serving() as second:
        first.fail = lambda handler: (accept if handler.command == "GET" else drop)(handler)
        dengine("token", "revoke", "web", "--health", f"{first.url},{second.url}", status=4)
        assert second.requests == ["GET /health"]
        first.fail = drop
        dengine("token", "list", "--health", first.url, status=3)


def test_empty_certificate_name_does_not_create_a_secret() -> None:
    with serving() as node:
        dengine("token", "new", "web", "--for-certificate", "", "--health", node.url, status=2)
