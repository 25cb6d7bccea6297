"""Writes and reads the logs of views."""

import itertools
import json
from datetime import UTC, datetime, timedelta
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pandas as pd

import stoa
from offline_support import all_rows
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table

PRODUCTS = 300
_ITEMS = {"item": range(PRODUCTS), "price": range(PRODUCTS), "stock": [1, 2, 3] * (PRODUCTS // 3)}
_TYPES = {"price": "Float32", "title": "String", "stock": "Int8"}
_ENTITIES = {"sold": {"item": "Int64"}, "shopper": {"shopper": "String"}, "log_buyer": {"buyer_no": "Int64"}}
_numbers = itertools.count()


def ago(**duration):
    return datetime.now(UTC) - timedelta(**duration)


class Shop:
    """A project with items, by default priced at their number, and a logged view with an input."""

    def __init__(self, client, items=_ITEMS, history=True, **view):
        self.client, self.project = client, f"logged{next(_numbers)}"
        features = [stoa.Feature(name, kind) for name, kind in _TYPES.items() if name in items]
        self.group = stoa.FeatureGroup("items", project=self.project, entity="sold", features=features, history=history)
        fields = {
            "inputs": {"budget": "Float64"},
            "on_demand": [stoa.OnDemandFeature("left", "budget - price")],
            "logging": stoa.Logging(entities=["shopper"]),
        }
        self.definition = stoa.FeatureView(
            "rank", project=self.project, entities=["sold"], features=[self.group], **fields | view
        )
        entities = [stoa.Entity(name, keys=keys) for name, keys in _ENTITIES.items()]
        client.apply(stoa.Project(self.project), entities, self.group, self.definition)
        self.items = client.group(self.group)
        if history:
            self.items.history.flush()
        self.items.write(items)
        self.view, self.log = client.view(self.definition), f"{self.project}/rank_log@1"

    def get(self, items=(1, 2, 3), **options):
        return self.view.get({"item": list(items)}, inputs={"budget": 5.0}, max_age=0, **options)

    def serve(self, requests, model="m1", **options):
        """Logs requests of (ID, items, inputs), and returns their answers."""
        answers = []
        with self.view.logger() as logger:
            for request, items, inputs in requests:
                answers.append(self.view.get({"item": items}, inputs=inputs, max_age=0, **options))
                logger.log(answers[-1], request, [0.5] * len(items), model=model, keys={"shopper": f"of-{request}"})
            assert not logger.flush().dropped
        return answers

    def forge(self, **columns):
        """Adds rows to the log that no read has returned."""
        self.client.group(self.log).write(pd.DataFrame({"log_position": 0} | columns))

    def rows(self, *columns):
        table = self.client.group(self.log).history.read(progress=False).to_arrow()
        return list(zip(*(table[name].to_pylist() for name in columns), strict=True))


def post(client, path, body, key=None):
    """Returns the status and the response."""
    headers = {"Authorization": f"Bearer {key}"} if key else {}
    try:
        response = urlopen(Request(f"{client.console.rstrip('/')}/v1/{path}", json.dumps(body).encode(), headers))
    except HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)


def send(client, log, at=None, key=None, **requests):
    """Writes one row for each request ID, with the given columns. The others are null."""
    common = {name: None for columns in requests.values() for name in columns}
    common |= {"log_position": 0, "log_time": (at or ago(hours=1)).isoformat()}
    rows = [{"request_id": request, **common, **columns} for request, columns in requests.items()]
    return post(client, f"groups/{log}/write", {"rows": rows}, key)


def logged(client, log, at=None, key=None, **requests):
    status, response = send(client, log, at, key, **requests)
    assert status == 200, response


def readable(client, log, **options):
    """The request IDs that a read of the history returns."""
    return sorted(client.group(log).history.read(progress=False, **options).to_arrow()["request_id"].to_pylist())


def stored(location):
    """The request IDs in the files of a table."""
    return sorted(all_rows(Table(Storage(str(location))))["request_id"].to_pylist())
