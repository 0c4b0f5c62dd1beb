"""The state machine that the bursts call. Each node imports a copy of this file."""

import dengine


class Shelf(dengine.Machine):
    def __init__(self) -> None:
        self.rows = [{"id": number, "name": f"item {number}"} for number in range(1000)]

    @dengine.query
    def all(self) -> list[dict[str, object]]:
        return self.rows

    @dengine.command
    def rename(self, name: str) -> None:
        self.rows = [{"id": row["id"], "name": f"{name} {row['id']}"} for row in self.rows]
