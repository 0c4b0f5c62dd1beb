"""The table classes of SQLModel, which validate nothing and have related rows."""

import asyncio
from datetime import date
from decimal import Decimal
from typing import Any, Optional
from uuid import UUID

import pytest
from pydantic import BaseModel
from sqlalchemy import event
from sqlalchemy.orm import load_only
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine, select

import dengine
from dengine._machines.method import methods_of


class InvoiceBase(SQLModel):
    due: date = date.min


class Invoice(InvoiceBase, table=True):
    id: int = Field(default=None, primary_key=True)
    customer: UUID = UUID(int=7)
    total: Decimal = Decimal("9.50")
    lines: list["Line"] = Relationship(back_populates="invoice")


class Line(SQLModel, table=True):
    text: str = Field(primary_key=True)
    invoice_id: int | None = Field(default=None, foreign_key="invoice.id")
    invoice: Optional[Invoice] = Relationship(back_populates="lines")  # noqa: UP045


class LineShown(SQLModel):
    text: str


class InvoiceShown(InvoiceBase):
    lines: list[LineShown] = Field([])


class Page(BaseModel):
    invoices: list[Invoice]


class Note(SQLModel, table=True):
    id: int = Field(primary_key=True)
    text: str = ""


class Books(dengine.Machine):
    @dengine.command
    def add(self, page: Page) -> None:
        self.invoices = page.invoices


@pytest.fixture
def session():
    SQLModel.metadata.create_all(engine := create_engine("sqlite://"))
    with Session(engine) as opened:
        opened.add_all([Invoice(id=1, lines=[Line(text="tea")]), Invoice(id=2)])
        opened.commit()
        yield opened
    engine.dispose()


def memoized(store, kind, result, codec="msgpack"):
    """Return the results of two calls, and whether the second was a hit."""
    runs = []

    def handler() -> kind:
        runs.append(None)
        return result

    function = dengine.Cache(store, codec=codec).memoize(key=str)(handler)
    return function(), function(), len(runs) == 1


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_row_is_read_with_its_declared_types(store, caplog, codec):
    rows, pages = store.typed("r/", Invoice, codec=codec), store.typed("p/", Page, codec=codec)
    rows["k"], pages["k"] = Invoice(due="0001-01-01"), Page(invoices=[Invoice()])
    assert rows["k"].model_dump() == pages["k"].invoices[0].model_dump() == Invoice().model_dump()
    assert caplog.messages == []


def test_a_row_that_a_commit_has_expired_is_stored_whole(store, session):
    session.add(row := Invoice(id=3, total=Decimal(2)))
    session.commit()
    store.typed("v/", Invoice)["k"] = row
    assert store.typed("v/", Invoice)["k"].total == 2


def test_storing_an_expired_row_does_not_load_its_related_rows(store, session):
    row = session.get(Invoice, 1)
    session.commit()
    store.typed("v/", Invoice)["k"] = row
    assert "lines" not in vars(row)


def test_a_view_refuses_related_rows(store):
    with pytest.raises(dengine.errors.ArgumentError, match="lines` would be lost"):
        store.typed("v/", Invoice)["k"] = Invoice(lines=[Line(text="tea")])


def test_a_machine_gets_and_saves_rows():
    method, books, loaded = methods_of(Books)["add"], Books(), Books()
    books.add(*method.decode(method.encode([Page(invoices=[Invoice(id=1)])], {})))
    loaded.load(books.save())
    assert loaded.invoices[0].model_dump() == Invoice(id=1).model_dump()


def test_a_memoized_row_is_converted_from_its_attributes(store, session):
    shown = [InvoiceShown(lines=[LineShown(text="tea")])]
    assert memoized(store, list[InvoiceShown], [session.get(Invoice, 1)]) == (shown, shown, True)


def test_a_memoized_row_never_loses_its_related_rows(store, session, caplog):
    first, second, _ = memoized(store, Invoice, row := session.get(Invoice, 1))
    assert first is second is row
    assert caplog.text.count("the related rows in Invoice.lines would be lost") == 1
    assert (without_lines := session.get(Invoice, 2)).lines == []
    assert memoized(store, Invoice, without_lines)[2]


class Due(BaseModel):
    due: date


@pytest.mark.parametrize("is_expired", [False, True])
@pytest.mark.parametrize(
    ("kind", "is_cached", "tables"),
    [
        (Due, True, []),
        (InvoiceBase, False, []),
        (InvoiceShown, True, ["line"]),
        (Invoice, False, []),
        (Any, False, []),
    ],
)
def test_memoize_loads_only_what_the_model_declares(
    store, session, is_expired, kind, is_cached, tables
):
    row, queried = session.get(Invoice, 1), []
    if is_expired:
        session.commit()

    @event.listens_for(session.bind, "before_cursor_execute")
    def note(connection, cursor, statement, *_):
        queried.append(statement.split("FROM ")[1].split()[0])

    @dengine.Cache(store).memoize(key=str)
    def handler() -> kind:
        return row

    miss = handler()
    assert queried == ["invoice"] * (is_expired and is_cached) + tables
    queried.clear()
    assert (handler(), queried, miss is not row) == (miss, [], is_cached)


@pytest.mark.long
@pytest.mark.parametrize("is_expired", [False, True])
@pytest.mark.parametrize("kind", [Invoice, InvoiceBase, InvoiceShown, Due, Any])
def test_memoize_leaves_an_async_session_alone(tmp_path, kind, is_expired):
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    async def main():
        database = create_async_engine("sqlite+aiosqlite://")
        async with database.begin() as connection:
            await connection.run_sync(SQLModel.metadata.create_all)
        async with dengine.Engine.open(tmp_path) as engine, AsyncSession(database) as session:

            @dengine.AsyncCache(engine).memoize(key=str)
            async def handler() -> kind:
                return row

            session.add(Invoice(id=1))
            await session.commit()
            row = await session.get(Invoice, 1)
            if is_expired:
                await session.commit()
            session.add(Line(text="tea", invoice_id=1))
            await handler()
            await session.commit()
            assert await session.get(Line, "tea")
        await database.dispose()

    asyncio.run(main())


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize("kind", [Any, Page])
def test_a_memoized_page_never_loses_related_rows(store, session, kind, codec):
    page = Page(invoices=[session.get(Invoice, 1)])
    assert memoized(store, kind, page, codec) == (page, page, False)


def test_columns_that_were_not_loaded_are_not_needed(store, session):
    session.expunge_all()
    row = session.exec(select(Line).options(load_only(Line.text))).one()
    session.close()
    assert memoized(store, LineShown, row) == (LineShown(text="tea"), LineShown(text="tea"), True)


def test_a_row_may_lack_a_required_column(store, caplog):
    store.typed("v/", Line)["k"] = Line(invoice_id=1)
    assert (store.typed("v/", Line)["k"].text, caplog.messages) == (None, [])


@pytest.mark.parametrize("kind", [Any, Note, Note | None])
def test_memoize_neither_loads_nor_invents_a_deferred_column(store, session, kind):
    session.add(Note(id=1, text="secret"))
    session.commit()
    session.expunge_all()
    row = session.exec(select(Note).options(load_only(Note.id))).one()
    assert [each.model_dump() for each in memoized(store, kind, row)[:2]] == [{"id": 1}] * 2


def test_a_view_refuses_a_row_in_the_place_of_another_model(store, session):
    with pytest.raises(dengine.errors.ArgumentError, match="`Invoice` would be read as"):
        store.typed("v/", list[InvoiceShown])["k"] = [session.get(Invoice, 1)]


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_an_expired_row_in_a_model_is_stored_whole(store, session, codec):
    session.add(row := Invoice(id=3, total=Decimal(2)))
    session.commit()
    (view := store.typed("v/", Page, codec=codec))["k"] = Page(invoices=[row])
    assert view["k"].invoices[0].total == 2
