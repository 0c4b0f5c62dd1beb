"""A caller may change its lists and dicts while an async write is in flight."""

import asyncio

import pytest

import dengine


@pytest.mark.parametrize("kind", ["unshared", "shared", "client"])
def test_operations_and_conditions_can_be_reused(kind, tmp_path, served):
    directory = served("Store-shared")
    url = directory if kind == "shared" else f"unix:{directory}/socket"

    async def main():
        opened = dengine.Engine.open(tmp_path) if kind == "unshared" else dengine.connect_async(url)
        async with opened as db:
            revision = await db.put("a", "1")
            inner = [{"get": {"key": "a"}}]
            outer = [{"txn": {"then": inner}}, {"put": {"key": "b", "value": "2"}}]
            asyncio.get_running_loop().call_soon(inner.clear)
            asyncio.get_running_loop().call_soon(outer.extend, outer)
            nested, _ = (await db.txn(then=outer)).results
            assert nested.results == [b"1"]

            for change in dict.clear, lambda expected: expected.update(a=revision):
                with pytest.raises(dengine.errors.ConflictError):  # noqa: PT012
                    async with db.batch(if_revisions=(expected := {"a": 0})) as batch:
                        batch["a"] = "2"
                        asyncio.get_running_loop().call_soon(change, expected)

    asyncio.run(main())
