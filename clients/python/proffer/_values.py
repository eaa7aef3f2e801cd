"""Turns Python, numpy and pandas values into those of JSON. It imports neither library: whoever has their values has imported them."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Mapping
from datetime import date
from decimal import Decimal
from typing import Any


def plain(value: Any) -> Any:
    """Returns `value` made of dict, list, str, int, float, bool and None. NaN, NaT and `pandas.NA` become None, and dates ISO 8601 text.

    Raises `ValueError` for an infinite number, and `TypeError` for a value that JSON has no form for, such as a duration.
    """
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float | Decimal):
        if math.isinf(value):
            raise ValueError("an infinite number cannot be sent as JSON; use a finite number or None")
        return None if math.isnan(value) else float(value)
    if isinstance(value, date):
        # pandas.NaT is a datetime whose isoformat() is "NaT".
        return value.isoformat() if value == value else None
    if isinstance(value, Mapping):
        return {plain(name): plain(member) for name, member in value.items()}
    if numpy := sys.modules.get("numpy"):
        if isinstance(value, numpy.datetime64):
            # item() would give a number for nanoseconds.
            return None if numpy.isnat(value) else str(value)
        if isinstance(value, numpy.floating):
            # item() would turn the float32 19.99 into 19.989999771118164.
            return plain(float(str(value)))
        if isinstance(value, numpy.integer | numpy.bool_) and not isinstance(value, numpy.timedelta64):
            return value.item()
        if isinstance(value, numpy.ndarray) and value.ndim == 0:
            return None if numpy.ma.is_masked(value) else plain(value[()])
    if pandas := sys.modules.get("pandas"):
        if value is pandas.NA:
            return None
        if isinstance(value, pandas.DataFrame):
            # Column by column, because a row of ints and floats has only floats.
            columns = [plain(column.array) for _, column in value.items()]
            return [dict(zip(plain(value.columns), row)) for row in zip(*columns)]
        if isinstance(value, pandas.Series):
            is_row = value.index.inferred_type == "string"
            return plain(dict(zip(value.index, value.array)) if is_row else value.array)
    if isinstance(value, Iterable) and not isinstance(value, bytes | bytearray):
        return [plain(item) for item in value]
    raise TypeError(f"a value of type {type(value).__name__} cannot be sent as JSON; convert it to a str, number, list or dict")


def parameter(name: str, value: object) -> str:
    """Returns the text of a path or query parameter. Raises `ValueError` for a missing value, which would name the customer "nan"."""
    value = plain(value)
    if value is None:
        raise ValueError(f"the parameter {name} is missing")
    if isinstance(value, float) and value.is_integer():
        # pandas holds the id 7 as 7.0 beside a float or a gap. Beyond 2**53 it has lost digits.
        if abs(value) >= 2**53:
            raise ValueError(f"the parameter {name} is a float that may have lost digits; pass it as a str or an int")
        value = int(value)
    return str(value).lower() if isinstance(value, bool) else str(value)
