"""State machines."""

import uuid
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal

import pytest

import dengine
from dengine import errors
from tests.contract.bank import Bank, Payment

DAY = date(2026, 2, 28)
START = datetime.fromisoformat("2030-01-01T00:30:00+09:00")


@pytest.fixture
def account():
    return uuid.uuid4().hex


def test_arguments_and_results_keep_their_types(db, account):
    bank, payment = db.machine("bank", Bank), Payment(Decimal("1.10"), DAY, b"\xff")
    assert repr(bank.pay(account, payment, timeout=20)) == "Decimal('1.10')"
    assert bank.pay(account=account, payment=payment) == Decimal("2.20")
    assert bank.last(account, consistency="linearizable") == (payment, {2})


def test_values_that_json_cannot_represent(db):
    limits = {(1, 2): float("inf")}
    assert db.machine("bank", Bank).echo(limits) == limits


def test_bytes_are_not_accepted_as_str(db):
    for bank in (db.machine("bank"), db.machine("bank", Bank)):
        with pytest.raises(errors.RequestError, match="Expected `str`, got `bytes`"):
            bank.balance(b"ann")


def test_refused_command_changes_nothing(db, account):
    bank = db.machine("bank", Bank)
    with pytest.raises(dengine.Refused, match=r"(?i)^not enough money"):
        bank.pay(account, Payment(Decimal(-1), DAY))
    assert bank.pay(account, Payment(Decimal(3), DAY)) == 3


def test_no_exception_in_a_command_stops_the_node(db, account):
    bank = db.machine("bank", Bank)
    for how in (
        "KeyError",
        "MemoryError",
        "SystemExit",
        "KeyboardInterrupt",
        "GeneratorExit",
        "StopIteration",
        "Unprintable",
    ):
        with pytest.raises(errors.RequestError, match=f"failed with {how}"):
            bank.misbehave(account, how)
    assert bank.pay(account, Payment(Decimal(3), DAY)) == 3


def test_exception_in_a_query_is_a_request_error(db, account):
    with pytest.raises(errors.RequestError) as raised:
        db.machine("bank", Bank).last(account)
    if isinstance(raised.value, KeyError):  # the query's own exception, raised in this process
        assert account in str(raised.value)
    else:
        assert "failed with KeyError" in str(raised.value)
        assert account not in str(raised.value)
    with pytest.raises(errors.RequestError, match="failed with StopIteration"):
        db.machine("bank", Bank).find(account)


def test_unknown_field_of_an_argument_is_rejected(db, account):
    @dataclass
    class Discounted(Payment):
        discount: int = 5

    with pytest.raises(errors.RequestError, match="`Discounted` would be read as `Payment`"):
        db.machine("bank", Bank).pay(account, Discounted(Decimal(1), DAY))


def test_an_untyped_argument_must_be_plain_data(db):
    bank = db.machine("bank", Bank)
    assert bank.show({1: (2.5, None)}) == "{1: [2.5, None]}"
    with pytest.raises(errors.RequestError, match="`Decimal` would be read as `str`"):
        bank.show({"ann": Decimal("9.50")})


def test_result_keeps_its_offset(db):
    bank = db.machine("bank", Bank)
    for result in (bank.book(START), bank.booked(START)):
        assert [each.isoformat() for each in result["starts"]] == [START.isoformat()]


def test_result_that_would_change_is_an_error(db):
    bank = db.machine("bank", Bank)
    for call in (bank.quote, bank.quoted):
        with pytest.raises(errors.ResultError, match="`Decimal` would be read as `str`"):
            call(Decimal("9.50"), START)
