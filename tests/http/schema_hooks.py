"""Loaded by schemathesis: leads its cases to things that exist, and notes what was answered.

A part of a case that is wrong on purpose stays as it is, so the server must refuse it for that, and not for a name.
"""

import itertools
import json
import os
from collections import Counter
from typing import Any

import requests
import schemathesis
from schemathesis import Case, HookContext, Response
from schemathesis.core.parameters import ParameterLocation as Part

from schema_catalog import GRANT, NAME, PROJECT, SOURCE, group, row, source, view

KEY = os.environ["STOA_API_KEY"]
DEADLINE, PATIENT_MS = "Stoa-Deadline-Ms", 30_000
ERASURE = {"entity": "item", "keys": {"id": [99]}}
QUERIES = {
    "read_row": {"id": "1"},
    "search": {"q": "items"},
    "list_catalog": {"limit": 4},
    "get_definitions": {"project": PROJECT},
    "view_lineage": {},
    "view_statistics": {},
    "view_trends": {},
    "group_statistics": {"features": "title,price"},
    "list_training_sets": {"view": f"{PROJECT}/{NAME}"},
    "list_histories": {},
    "get_data_health": {"group": f"{PROJECT}/{NAME}"},
    "list_erasures": {},
    "undo_group_drop": {},
    "undo_view_drop": {},
    "group_lineage": {"feature": "title"},
}
turns: Counter[tuple[str, bool]] = Counter()
spare_names = (f"spare_{n}" for n in itertools.count())


@schemathesis.hook
def before_call(_: HookContext, case: Case, kwargs: dict[str, Any]) -> None:
    if not (operation := operation_of(case)):
        return
    wrong = {part for part in Part if case.meta and case.meta.is_negative_at(part)}
    # With changed headers, a case that is to lack its key would be sent with it.
    if not case.meta or case.meta.phase.data.parameter != "Authorization":
        be_patient(case)
    # Of three cases one gets real names and data, one real names, and one nothing. Sequences find their own.
    turn = turns[operation, not wrong] % 3
    turns[operation, not wrong] += 1
    if turn < 2 and case.meta and case.meta.phase.name != "stateful":
        if Part.PATH not in wrong:
            name_real_things(case)
        if turn == 0 and not wrong:
            give_real_data(case, operation)
    if case.method == "DELETE" and case.path_parameters.get("project") == PROJECT:
        spare_the_fixtures(case, operation)


@schemathesis.hook
def after_call(_: HookContext, case: Case, response: Response) -> None:
    with open("answers.jsonl", "a") as answers:
        print(json.dumps([operation_of(case), response.status_code]), file=answers)


def operation_of(case: Case) -> str | None:
    """None if the case tries a method that its path has not."""
    return case.operation.definition.raw["operationId"] if case.method.lower() == case.operation.method else None


def be_patient(case: Case) -> None:
    """504 is the right answer to a deadline of 1 ms. With long ones alone, every 5xx is a fault."""
    given = str(case.headers.get(DEADLINE, 1))
    if given.isascii() and given.isdigit() and 0 < int(given) < PATIENT_MS:
        case.headers[DEADLINE] = str(PATIENT_MS)


def name_real_things(case: Case) -> None:
    real = {"project": PROJECT, "name": NAME, "source": SOURCE, "to": GRANT["to"], "key": "owner", "node": 1}
    if "id" in case.path_parameters:
        real["id"] = make("/v1/erasures", ERASURE).json()["id"]
    case.path_parameters = {name: real[name] for name in case.path_parameters}


def give_real_data(case: Case, operation: str) -> None:
    if operation in QUERIES:
        case.query = dict(QUERIES[operation])
    elif operation in ("read_view", "read_group") and isinstance(case.body, dict):
        options = {name: value for name, value in case.body.items() if name not in ("rows", "at_least")}
        case.body = {**options, "keys": {"id": [1, 2, 3]}}
    elif operation == "log_answers":
        read = {"keys": {"id": [1]}}
        answer = make(f"/v1/views/{PROJECT}/{NAME}/read", read).json()
        case.body = {"entries": [{"request_id": "r", "read": read, "answer": answer}]}
    elif operation == "write_rows":
        case.body = {"rows": [row(2)]}
    elif operation == "delete_rows":
        case.body = {"keys": {"id": [2]}}
    elif operation == "request_erasure":
        case.body = dict(ERASURE)
    elif operation == "rewind_source":
        case.body = {"to": "earliest"}
    elif operation in ("plan", "apply"):
        case.body = json.dumps(view(next(spare_names)))


def spare_the_fixtures(case: Case, operation: str) -> None:
    """What would take away a thing that the run needs gets a new one to take."""
    path, spare = case.path_parameters, next(spare_names)
    if operation == "delete_key" and (path["key"] == "owner" or str(path["key"]) in KEY):
        make(f"/v1/projects/{PROJECT}/keys", {"name": spare, "role": "reader"})
        path["key"] = spare
    elif operation in ("drop_view", "drop_group") and path["name"] == NAME:
        make("/v1/definitions/apply", view(spare) if operation == "drop_view" else group(spare))
        path["name"] = f"{spare}@1"
    elif operation in ("undo_view_drop", "undo_group_drop") and path["name"] == NAME:
        kind = operation.split("_")[1]
        make("/v1/definitions/apply", view(spare) if kind == "view" else group(spare))
        make(f"/v1/{kind}s/{PROJECT}/{spare}@1", method="DELETE")
        path["name"] = f"{spare}@1"
    elif operation == "drop_source" and path["source"] == SOURCE:
        make("/v1/definitions/apply", source(spare))
        path["source"] = spare
    elif operation == "drop_grant" and path["name"] == NAME:
        make("/v1/definitions/apply", group(spare), {**GRANT, "group": f"{spare}@1"})
        path["name"] = f"{spare}@1"


def make(path: str, *documents: dict[str, Any], method: str = "POST") -> requests.Response:
    body, headers = "\n---\n".join(map(json.dumps, documents)), {"Authorization": f"Bearer {KEY}"}
    answer = requests.request(method, os.environ["STOA_URL"] + path, data=body, headers=headers, timeout=60)
    assert answer.ok, answer.text
    return answer
