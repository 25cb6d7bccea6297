"""The loader's options for reading a file, which labels and inference share with writes."""

import os
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple, TypedDict

from .errors import InvalidInput


class FileOptions(TypedDict, total=False):
    """The same as for `Group.write`. They are needed only if the format cannot be detected."""

    map: Mapping[str, str]
    unit: Mapping[str, Literal["s", "ms", "us", "ns", "date"]]
    dates: Literal["day-first", "month-first", "year-first"]
    decimal: Literal["point", "comma"]
    delimiter: str
    encoding: str


class LabelFile(NamedTuple):
    path: str
    options: Mapping[str, Any]
    has_flags: bool = False
    """Whether messages name the options as command-line flags."""


def check_options(function: str, options: Mapping[str, Any]) -> None:
    for name, value in options.items():
        if name not in FileOptions.__annotations__:
            raise TypeError(f"{function}() got an unexpected keyword argument {name!r}")
        if name in ("map", "unit") and not isinstance(value, Mapping | None):
            raise InvalidInput(f"{name} is {value!r}; expected a dict by column name")


def native_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are set, with their values in command-line form."""
    return {
        name: [f"{column}={meaning}" for column, meaning in value.items()] if isinstance(value, Mapping) else value
        for name, value in options.items()
        if value
    }


def labels_with(labels: Any, options: Mapping[str, Any]) -> Any:
    check_options("training_set", options)
    if not (given := native_options(options)):
        return labels
    if not isinstance(labels, str | os.PathLike):
        raise InvalidInput(f"{next(iter(given))} applies to a file of labels; convert or rename the frame's columns")
    return LabelFile(os.fspath(labels), options)
