"""Revisions and times as people write them."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from dengine._system.points import point_of, shown
from dengine.errors import ArgumentError


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("given", "utc"),
    [
        ("2027-01-09T13:59", "2027-01-09T12:59"),
        ("2027-07-09 13:59:30", "2027-07-09T11:59:30"),
        (" 2027-01-09T13:59-05:00\n", "2027-01-09T18:59"),
        ("2027-01-09T13:59Z", "2027-01-09T13:59"),
        ("2026-10-25T01:59", "2026-10-24T23:59"),
        ("2026-10-25T02:30+01:00", "2026-10-25T01:30"),
        ("2026-10-25T03:00", "2026-10-25T02:00"),
        (datetime(2027, 1, 9, 13, 59), "2027-01-09T12:59"),
    ],
)
def test_times(given, utc):
    expected = datetime.fromisoformat(utc).replace(tzinfo=UTC)
    assert point_of(given) == expected
    assert point_of(shown(expected.timestamp() * 1000)) == expected


def test_revisions_and_relative_times():
    assert (point_of("0"), point_of("1359"), point_of(7)) == (0, 1359, 7)
    before = datetime.now(UTC)
    assert before <= point_of("1.5h ago") + timedelta(minutes=90) <= datetime.now(UTC)
    found = point_of("9:05")
    assert (found.hour, found.minute) == (9, 5)
    assert found.date() in (before.astimezone().date(), datetime.now().date())


def test_a_change_of_daylight_saving_time_names_both_readings():
    with pytest.raises(
        ArgumentError, match=r"occurred twice.*02:30:00\+02:00 or .*02:30:00\+01:00"
    ):
        point_of("2026-10-25T02:30")
    with pytest.raises(ArgumentError, match=r"was skipped.*01:30:00\+01:00 or .*03:30:00\+02:00"):
        point_of("2027-03-28T02:30")


@pytest.mark.parametrize(
    "given",
    ["", "-1", "yesterday", "25:00", "10 ago", "1e99d ago", "9" * 30, "9" * 30 + "d ago", -1, True],
)
def test_anything_else_is_refused_with_the_forms(given):
    with pytest.raises(ArgumentError, match="use a revision, or a time such as"):
        point_of(given)
