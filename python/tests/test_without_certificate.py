"""Connecting with only the CA and an API key or token."""

import shutil
from pathlib import Path

import pytest

import stoa
from support import command


@pytest.mark.full
def test_the_ca_is_enough_where_the_nodes_allow_it(here: Path) -> None:
    stoa.local("cluster").stop()
    for config in here.glob("cluster/node-*.yaml"):
        config.write_text(config.read_text().replace("tls: {", "tls: {client_certificates: optional, "))
    admin = stoa.local("cluster")
    try:
        entity = stoa.Entity("member", keys={"id": "Int64"})
        group = stoa.FeatureGroup("g", project="p", entity=entity, features=[stoa.Feature("x", "Int8")])
        admin.apply(stoa.Project("p"))
        key = max(command(admin, "key", "create", "k", "--project=p", "--role=writer").split(), key=len)
        admin.apply(entity, group)
        shutil.copy(Path(admin.certs) / "ca.pem", here)
        with stoa.connect(admin.seeds, certs=here, api_key=key) as client:
            client.group(group).write({"id": [1], "x": [1]})
        with pytest.raises(stoa.StoaError, match="does not accept tokens"):
            stoa.connect(admin.seeds, certs=here, token="a.b.c")
        with pytest.raises(stoa.InvalidInput, match="client-admin"):
            stoa.connect(admin.seeds, certs=here)
    finally:
        admin.stop()
