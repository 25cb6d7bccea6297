"""The `history` field in the definition routes, and its metrics."""

from cluster import Cluster, until

PROJECT = """
{kind: project, name: crm, access: {owners: [admin]}}
---
{kind: entity, name: person, keys: [{name: id, type: Int64}]}
"""
GROUP = """
{kind: feature_group, project: crm, name: people, version: 1, entity: person, history: 30d,
 features: [{name: age, type: Int32}]}
"""


def test_history_is_part_of_the_feature_groups_document(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.apply(f"{PROJECT}---{GROUP}")
        key = cluster.key("crm", "owner")
        described = cluster.ask("GET", "/v1/groups/crm/people@1", key).json()
        assert (described["history"], described["history_retention_us"]) == (True, 30 * 86_400 * 10**6)
        series = 'stoa_history_state{group="crm/people@1",state="no_archiver"} 1'
        until(series, lambda: any(series in cluster.ask("GET", "/metrics", node=n).text for n in cluster.processes))

        seen = cluster.ask("GET", "/v1/definitions?kind=group&name=crm/people@1", key)
        assert "\nhistory: 30d\n" in seen.text
        off = {"data": GROUP.replace("30d", "false"), "headers": {"If-Match": seen.headers["ETag"]}}
        applied = cluster.ask("POST", "/v1/definitions/apply", key, **off)
        assert applied.json()["text"] == "~ group crm/people@1\n    - history: 30d\n"
        assert cluster.ask("POST", "/v1/definitions/apply", key, **off).status_code == 412
