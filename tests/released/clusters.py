"""Clusters that one version fills, and whose directories and backups any later one must serve.

`write` returns what its release has acknowledged, and `check_content` compares a cluster with that.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from tests.machines import journal
from tests.released import versions
from tests.support.cluster import Answer, eventually, request

DAY_S = 86_400
WAIT_S = 60


class Stored(versions.Mixed):
    first: str  # the first release whose archive has it

    def send(self, i: int, token: str, method: str, path: str, body: object = None) -> Answer:
        """Send a request with a token, or with that of the operator if it is empty."""
        node = self.nodes[i]
        if not token and (file := node.data / "admin.token").exists():
            token = file.read_text().strip()
        port = node.health if path.startswith("/admin/") else node.http
        data = None if body is None else json.dumps(body).encode()
        return request(
            port, method, path, data, {"Authorization": f"Bearer {token}"} if token else {}
        )

    def backup(self) -> bytes:
        """Take a snapshot and fetch it, as `dengine backup` does."""
        leader = self.wait_leader()
        for method in ("POST", "GET"):
            answer = self.send(leader, "", method, "/admin/snapshot")
            assert answer.status == 200, answer
        return answer.body


class Tokens(Stored):
    """Access control. The token `web` is limited to app/; app/k and other/k have leases."""

    first = "0.2"

    def __init__(self, root: Path, trees: dict[int, Path] | None = None, **more: Any) -> None:
        super().__init__(root, trees, settings={"access.required": True}, **more)

    def write(self) -> dict[str, Any]:
        def send(token: str, *words: Any) -> Any:
            answer = self.send(self.wait_leader(), token, *words)
            assert answer.status == 200, answer
            return answer.json

        secrets = {
            name: send("", "PUT", f"/admin/tokens/{name}", {"rights": ["read"]})["token"]
            for name in ("web", "reader", "revoked")
        }
        send("", "POST", "/admin/tokens/web", {"rights": ["read", "write"], "prefixes": ["app/"]})
        send("", "DELETE", "/admin/tokens/revoked")
        for name in ("shop", "twin"):  # only 0.2 accepts the second
            body = {"rights": ["read"], "certificate": "shop"}
            self.send(self.wait_leader(), "", "PUT", f"/admin/tokens/{name}", body)
        leases = {}
        for key, token in (
            ("app/k", secrets["web"]),
            ("app/gone", secrets["web"]),
            ("other/k", ""),
        ):
            leases[key] = send(token, "POST", "/leases", {"ttl": DAY_S})["id"]
            send(token, "PUT", f"/kv/{key}?lease={leases[key]}", 1)
        send(secrets["web"], "DELETE", f"/leases/{leases.pop('app/gone')}")
        for i in self.nodes:
            self.wait_caught_up(i)
        return {"secrets": secrets, "leases": leases, "tokens": send("", "GET", "/admin/tokens")}

    def check_content(self, written: dict[str, Any]) -> None:
        web, reader, revoked = written["secrets"].values()
        for i in self.nodes:
            self.wait_caught_up(i)
            for token, method, key, status in (
                (web, "GET", "app/k", 200),
                (web, "GET", "app/gone", 404),
                (web, "GET", "other/k", 403),
                (web, "PUT", "app/new", 200),
                (reader, "GET", "other/k", 200),
                (reader, "PUT", "app/new", 403),
                (revoked, "GET", "app/k", 401),
            ):
                body = 1 if method == "PUT" else None
                assert self.send(i, token, method, f"/kv/{key}", body).status == status, key
            found = self.send(i, "", "GET", "/admin/tokens").json
            for was, now in zip(written["tokens"]["tokens"], found["tokens"], strict=True):
                assert was.items() <= now.items()
        for key, lease in written["leases"].items():
            assert self.send(1, "", "DELETE", f"/leases/{lease}").status == 200
            assert self.send(1, "", "GET", f"/kv/{key}?consistency=linearizable").status == 404


class Journals(Stored):
    """A state machine whose program was broken on all nodes, and then only on node 3.

    The log has failures and state transfers. At cluster version 3, it also has votes.
    """

    first = "0.3"

    def __init__(self, root: Path, trees: dict[int, Path] | None = None, **more: Any) -> None:
        super().__init__(root, trees, settings={"machines": {"journal": "journal:Journal"}}, **more)
        for node in self.nodes.values():
            shutil.copy(journal.__file__, node.directory)

    def call(self, i: int, method: str, *arguments: object) -> Answer:
        path = f"/machines/journal/{method}" + "?consistency=linearizable" * (not arguments)
        return self.send(i, "", "POST", path, arguments)

    def entries(self, i: int) -> list[int]:
        eventually("the state is served", lambda: self.call(i, "all").status == 200, WAIT_S)
        return [*self.call(i, "all").json["result"]]

    def write(self) -> list[int]:
        for node in self.nodes.values():
            (node.directory / journal.BROKEN).touch()
        assert {self.call(1, "add", n, True).status for n in range(10)} == {400, 406}
        for i in (1, 2):
            (self.nodes[i].directory / journal.BROKEN).unlink()
        assert {self.call(1, "add", n, True).status for n in range(10, 20)} >= {200}
        entries = self.entries(3)
        self.check_content(entries)
        (self.nodes[3].directory / journal.BROKEN).unlink()
        log = b"".join(path.read_bytes() for path in self.nodes[3].data.rglob("*.seg"))
        assert b"@piece" in log
        return entries

    def check_content(self, written: list[int]) -> None:
        assert [self.entries(i) for i in self.nodes] == [written] * len(self.nodes)


CLUSTERS = {"tokens": Tokens, "journal": Journals}
