"""Values from numpy and pandas, sent to a node: its address is in `PROFFER_URL`."""

import os
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd  # type: ignore[import-untyped]
import pytest
from proffer import Client, types

PROFILE = "/api/v1/profiles/{customerId}"


@pytest.fixture
def proffer() -> Client:
    return Client(os.environ["PROFFER_URL"], "proffer-dev-key")


def stored(proffer: Client, attributes: object, customer: object = "frame") -> Any:
    return proffer.call("PUT", PROFILE, {"attributes": attributes}, params={"customerId": customer})


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (np.int64(7), 7),
        (np.bool_(True), True),
        (np.float32(19.99), 19.99),
        (np.array(3), 3),
        (Decimal("19.99"), 19.99),
        (date(2026, 12, 24), "2026-12-24"),
        (datetime(2026, 12, 24, 18, 30, tzinfo=UTC), "2026-12-24T18:30:00+00:00"),
        (pd.Timestamp("2026-12-24 18:30", tz="Europe/Berlin"), "2026-12-24T18:30:00+01:00"),
        (np.datetime64("2026-12-24"), "2026-12-24"),
        (np.array(["2026-12-24T18:30"], dtype="datetime64[ns]"), ["2026-12-24T18:30:00.000000000"]),
        (pd.Series(["a", "b", "a"]).unique(), ["a", "b"]),
        (pd.Series([1.5, None]), [1.5, None]),
    ],
)
def test_a_value_arrives_as_it_prints(proffer: Client, value: object, expected: object) -> None:
    found = stored(proffer, {"x": value})["attributes"]["x"]
    assert (found, type(found)) == (expected, type(expected))


@pytest.mark.parametrize("missing", [float("nan"), np.float32("nan"), pd.NA, pd.NaT, np.datetime64("NaT", "s"), np.ma.masked, Decimal("NaN")])
def test_a_missing_value_is_null_and_names_no_customer(proffer: Client, missing: object) -> None:
    assert stored(proffer, {"x": [missing]})["attributes"] == {"x": [None]}
    with pytest.raises(ValueError, match="customerId is missing"):
        stored(proffer, {}, missing)


def test_a_row_is_an_object_and_a_frame_a_list_of_them(proffer: Client) -> None:
    frame = pd.DataFrame({"visits": pd.array([3, None], dtype="Int64"), "price": np.array([19.99, 5], dtype="float32")})
    assert stored(proffer, {"x": frame})["attributes"]["x"] == [{"visits": 3, "price": 19.99}, {"visits": None, "price": 5}]
    row = pd.DataFrame({"id": [7], "spent": [0.5]}).iloc[0]
    profile = stored(proffer, row, row["id"])
    assert (profile["customerId"], profile["attributes"]) == ("7", {"id": 7, "spent": 0.5})


def test_a_value_without_a_form_in_json_is_refused_before_the_call(proffer: Client) -> None:
    for value in [np.timedelta64(1, "ns"), pd.Timedelta(days=1), b"a"]:
        with pytest.raises(TypeError):
            stored(proffer, {"x": value})
    with pytest.raises(ValueError, match="infinite"):
        stored(proffer, {"x": np.inf})
    with pytest.raises(ValueError, match="lost digits"):
        stored(proffer, {}, float(2**53 + 1))


def test_recommend_and_respond_count_once_under_a_key(proffer: Client) -> None:
    proffer.call("POST", "/api/v1/offers", {"name": "Tea", "status": "active", "caps": [{"scope": "profile", "limit": 3}]})
    ask: types.Recommend = {"customerId": "cem", "attributes": {"visits": np.int64(3), "age": np.nan}}
    answer = proffer.recommend(ask, idempotency_key="visit-1")
    assert proffer.recommend(ask, idempotency_key="visit-1") == answer
    shown: types.Respond = {"customerId": "cem", "recommendationId": answer["recommendationId"], "rank": 1, "outcome": "impression"}
    assert [proffer.respond(shown, idempotency_key="shown-1")["duplicate"] for _ in range(2)] == [False, True]
