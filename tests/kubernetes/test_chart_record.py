"""The chart's backups are encrypted and have an external record, unless the values decline that."""

import re

import pytest
import yaml

from chart import render
from kubernetes_cluster.tools import CommandError

BUCKET = """
backup:
  enabled: true
  destination: s3://backups/stoa
  keySecret: key
  serviceAccountAnnotations: {role: backup}
  extraEnv:
    - {name: AWS_REGION, value: eu-north-1}
    - {name: AWS_CA_BUNDLE, value: /ca/ca.pem}
    - {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: s3, key: secret}}}
    - {name: UNRELATED, value: "1"}
  extraEnvFrom: [{secretRef: {name: s3}}]
  extraVolumes: [{name: ca, configMap: {name: ca}}, {name: scratch, persistentVolumeClaim: {claimName: scratch}}]
  extraVolumeMounts: [{name: ca, mountPath: /ca}, {name: scratch, mountPath: /scratch}]
"""
VOLUME = "extraVolumes: [{name: b, persistentVolumeClaim: {claimName: b}}], "
VOLUME += "extraVolumeMounts: [{name: b, mountPath: /b}]"
DIRECTORY = f"backup: {{enabled: true, destination: /b/stoa, keySecret: key, {VOLUME}}}\n"
NODES = "StatefulSet/stoa-shared-a"


@pytest.fixture(scope="module", autouse=True)
def helm(need):
    need("helm")


def record(objects):
    config = objects[NODES]["spec"]["template"]["metadata"]["annotations"]["stoa.internal/config"]
    return yaml.safe_load(config).get("external_record")


def arguments(objects):
    return objects["CronJob/stoa-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["args"]


# With --reuse-values, a release from an earlier chart lacks the key.
@pytest.mark.parametrize("options", [[], ["--set=backup.allowUnencrypted=null"]], ids=["default", "missing"])
def test_backups_need_a_key_unless_encryption_is_declined(options):
    values = "backup: {enabled: true, destination: 's3://b'}"
    with pytest.raises(CommandError) as error:
        render(*options, values=values)
    encrypt, decline = re.findall(r"set (backup\.\w+=[\w-]+)", str(error.value).partition("Error:")[2])
    encrypted, plain = (render(f"--set={remedy}", values=values) for remedy in (encrypt, decline))
    assert arguments(encrypted) == [*arguments(plain), "--key-file=/etc/stoa/backup/key"]
    assert record(encrypted) == {"destination": "s3://b", "key_file": "/etc/stoa/backup/key"}
    assert record(plain) == {"destination": "s3://b"}


def test_nodes_get_the_bucket_and_its_credentials_but_nothing_that_can_keep_them_from_starting():
    objects = render(values=BUCKET + "node: {extraEnv: [{name: AWS_REGION, value: own}]}")
    assert record(objects) == {"destination": "s3://backups/stoa", "key_file": "/etc/stoa/backup/key"}
    assert objects["ServiceAccount/stoa-node"]["metadata"]["annotations"] == {"role": "backup"}
    pod = objects[NODES]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert [each for each in container["env"] if each["name"].startswith(("AWS_", "UNRELATED"))] == [
        {"name": "AWS_REGION", "value": "own"},
        {"name": "AWS_CA_BUNDLE", "value": "/ca/ca.pem"},
        {
            "name": "AWS_SECRET_ACCESS_KEY",
            "valueFrom": {"secretKeyRef": {"name": "s3", "key": "secret", "optional": True}},
        },
    ]
    assert container["envFrom"] == [{"secretRef": {"name": "s3", "optional": True}}]
    assert pod["volumes"][2:] == [
        {"name": "backup-key", "secret": {"secretName": "key", "defaultMode": 0o440, "optional": True}},
        {"name": "backup-ca", "configMap": {"name": "ca", "optional": True}},
    ]
    assert [each["mountPath"] for each in container["volumeMounts"][3:]] == ["/etc/stoa/backup", "/ca"]
    job = objects["CronJob/stoa-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    assert job["containers"][0]["envFrom"] == [{"secretRef": {"name": "s3"}}]


def test_a_directory_is_refused_until_the_nodes_mount_it_or_the_record_is_declined():
    for config in "", "config: {external_record: {key_file: /key}}":
        with pytest.raises(CommandError, match="add it to node.extraVolumes") as error:
            render(values=DIRECTORY + config)
    mounted = render(values=DIRECTORY + f"node: {{{VOLUME}}}")
    assert record(mounted) == {"destination": "/b/stoa", "key_file": "/etc/stoa/backup/key"}
    decline = re.search("set `(.*)` in your values", str(error.value))[1]
    assert record(render(values=DIRECTORY + decline)) == {}
    elsewhere = DIRECTORY + "config: {external_record: {destination: 's3://own'}}"
    assert record(render(values=elsewhere)) == {"destination": "s3://own"}


@pytest.mark.parametrize(
    "values",
    [
        BUCKET + "config: {external_record: {destination: 's3://backups/stoa/'}}",
        "backup: {enabled: true, destination: 's3://b', extraArgs: [--key-file=/key]}",
        "backup: {enabled: true, destination: 's3://b', extraEnv: [{name: STOA_BACKUP_KEY_FILE, value: /key}]}",
    ],
    ids=["own record", "argument", "variable"],
)
def test_the_nodes_need_the_key_of_encrypted_backups(values):
    with pytest.raises(CommandError, match="config.external_record.key_file: the nodes lack the key"):
        render(values=values)
    assert record(render("--set=config.external_record.key_file=/key", values=values))["key_file"] == "/key"


def test_an_explicit_setting_or_an_older_release_gets_nothing_from_the_backup_job():
    for values in "config: {external_record: {}}", "config: {external_record: {destination: 's3://own'}}":
        assert render(values=BUCKET + values)[NODES] == render(values=values)[NODES]
    assert render(values=BUCKET + "clusterVersion: 22")[NODES] == render(values="clusterVersion: 22")[NODES]
