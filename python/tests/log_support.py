"""Writes and reads the logs of views."""

import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from offline_support import all_rows
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from test_forget import ago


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
