"""A user of the real `hopsworks` package. `export` prints exports/hopsworks.json; `read PORT` reads vectors first.

Hopsworks' own server is stood in for: the package gets the definitions from `Server`.
"""

import json
import logging
import os
import sys
from datetime import date, datetime
from types import SimpleNamespace

os.environ["ENABLE_HOPSWORKS_USAGE"] = "false"


def loopback_alone(event, arguments):
    if event in ("socket.getaddrinfo", "socket.connect"):
        host = arguments[0] if event == "socket.getaddrinfo" else arguments[1][0]
        if host != "127.0.0.1":
            print(f"the package wanted to reach {host}", file=sys.stderr, flush=True)
            os._exit(1)


def group(number, name, keys, types, **more):
    features = [{"name": name, "type": ty, "primary": name in keys} for name, ty in types.items()]
    same = {"type": "cachedFeaturegroupDTO", "version": 1, "featurestoreId": 67, "onlineEnabled": True}
    return {**same, "id": number, "name": name, "features": features, "timeTravelFormat": "NONE", **more}


USERS = group(71, "users", ["id"], {"id": "bigint", "age": "int", "seen": "timestamp"}, eventTime="seen")
KINDS = {"price": "decimal(9,2)", "new": "boolean", "day": "date", "icon": "binary", "sizes": "array<int>"}
ITEMS = group(72, "items", ["sku"], {"sku": "string", **KINDS, "box": "struct<w:int>", "weight": "float"})
PAIRS = group(73, "pairs", ["id", "sku"], {"id": "bigint", "sku": "string", "clicks": "bigint", "bought": "boolean"})
VISITS = group(74, "visits", ["id"], {"id": "bigint", "at": "timestamp"}, eventTime="at", ttl=3600, ttlEnabled=True)
OFFLINE = group(75, "history", ["id"], {"id": "bigint", "old": "int"}, onlineEnabled=False)


def view(name, *joins):
    """Each join is a group, a prefix, the features, and whether callers give its keys."""
    queries, features, keys = [], [], []
    for index, (of, prefix, names, required) in enumerate(joins):
        chosen = [feature for feature in of["features"] if feature["name"] in names.split()]
        query = {"featureStoreName": "shop_featurestore", "featureStoreId": 67, "leftFeatureGroup": of}
        on = {"on": [], "leftOn": [], "rightOn": [], "type": "LEFT"}
        queries.append({"query": {**query, "leftFeatures": chosen}, "prefix": prefix, **on})
        for own, ty in ((feature["name"], feature["type"]) for feature in chosen):
            source = {"featuregroup": of, "featureGroupFeatureName": own, "label": own == "bought"}
            features.append({"name": prefix + own, "type": ty, "index": len(features), **source})
        for own in (feature["name"] for feature in of["features"] if feature["primary"]):
            how = {"prefix": prefix, "required": required, "joinOn": None if required else own}
            keys.append({"featureName": own, "joinIndex": index, "featureGroup": of, **how})
    same = {"version": 1, "featurestoreId": 67, "featurestoreName": "shop_featurestore"}
    query = {**queries[0]["query"], "joins": queries[1:]}
    return {**same, "name": name, "query": query, "features": features, "servingKeys": keys}


VIEWS = [
    view("rank", (PAIRS, "", "id sku clicks bought", True), (USERS, "u_", "id age seen", False)),
    view("items", (ITEMS, "", "sku price new day icon sizes box weight", True)),
    view("trade", (USERS, "", "age", True), (USERS, "seller_", "id age", True)),
    view("labelled", (PAIRS, "", "sku bought", True), (USERS, "", "age", False)),
    view("recent", (VISITS, "", "at", True)),
    view("past", (OFFLINE, "", "old", True)),
    view("twins", (USERS, "", "age", True), (PAIRS, "", "clicks", True)),
]
# Hopsworks generates this prefix for the second required key called `id`.
VIEWS[-1]["servingKeys"][1]["prefix"] = "0_"


class Server:
    _connected, _project_id, _project_name, external = True, 1, "shop", False
    _auth = SimpleNamespace(_token="0123456789abcdef.theirs")

    def _is_external(self):
        return self.external

    def _get_ca_chain_path(self):
        return None

    def _send_request(self, _method, path, *_, **__):
        if path[0] == "variables":
            return {"successMessage": "localhost"}
        if path[-1] == "links":
            return {"upstream": [{"node": {"artifactType": "FEATURE_GROUP", "accessible": True, "artifact": USERS}}]}
        assert "subjects" in path, path
        box = {"type": "record", "name": "box", "fields": [{"name": "w", "type": "int"}]}
        fields = [{"name": "sizes", "type": {"type": "array", "items": "int"}}, {"name": "box", "type": box}]
        return {"schema": json.dumps({"fields": fields})}


def read(views, port):
    key = os.environ["STOA_API_KEY"]
    config = {"host": "127.0.0.1", "port": port, "use_ssl": False, "api_key": key, "timeout": 60}
    how = {"init_rest_client": True, "init_sql_client": False, "default_client": "rest", "config_rest_client": config}
    rank, items, trade = views[:3]
    twins = views[-1]
    for one in (rank, items, trade, twins):
        one.init_serving(1, **how)
    seen = datetime.fromisoformat("2026-03-01 10:11:12")
    there, half = {"id": 1, "sku": "a"}, {"id": 1, "sku": "z"}
    assert rank.get_feature_vector(there) == [1, "a", 5, 1, 31, seen]
    assert rank.get_feature_vector(half, passed_features={**half, "clicks": 9}) == [1, "z", 9, 1, 31, seen]
    both = rank.get_feature_vectors([half, there], allow_missing=True)
    assert both == [[1, "z", None, 1, 31, seen], [1, "a", 5, 1, 31, seen]], both
    item = items.get_feature_vector({"sku": "a"})
    assert item == ["a", 19.99, True, date(2026, 3, 1), b"\xff\x00", [1, 2], {"w": 3}, 0.1], item
    frame = trade.get_feature_vectors([{"id": 1, "seller_id": 2}], return_type="pandas")
    assert frame.to_dict("records") == [{"age": 31, "seller_id": 2, "seller_age": 42}]
    assert twins.get_feature_vector({"id": 2, "0_id": 1, "sku": "a"}) == [42, 5]
    assert twins.get_feature_vectors([{"id": 2, "0_id": 1, "sku": "a"}], allow_missing=True) == [[42, 5]]
    # Outside of Hopsworks it sends the key of its login, which was adopted.
    Server.external = True
    rank.init_serving(1, reset_rest_client=True, **how)
    assert rank.get_feature_vector(there)[2] == 5


def main():
    sys.addaudithook(loopback_alone)
    logging.disable()
    from hopsworks_common import client, connection, usage
    from hsfs.feature_view import FeatureView

    assert not usage._is_enabled
    client._client, connection._hsfs_engine_type = Server(), "python"
    views = [FeatureView.from_response_json(one) for one in VIEWS]
    if sys.argv[1] == "read":
        read(views, int(sys.argv[2]))
    print(json.dumps([{**json.loads(v.json()), "servingKeys": [k.to_dict() for k in v.serving_keys]} for v in views]))


if __name__ == "__main__":
    main()
