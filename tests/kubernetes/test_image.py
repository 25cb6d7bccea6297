"""The packaged chart runs every component from the image's file system. The Debian package installs in a container."""

import json
from pathlib import Path

import pytest

from artifacts import INSTALLED, NOTICES, PROGRAMS, VERSION, artifact, installed, write_prices
from chart import VARIANTS
from e2e.release import Release
from kubernetes_cluster import provisioner
from kubernetes_cluster.kubelet import Kubelet
from kubernetes_cluster.network import GATEWAY
from kubernetes_cluster.runtime import Mount
from kubernetes_cluster.tools import REPOSITORY, run, wait_for

pytestmark = installed

KAFKA = REPOSITORY / "deploy/kafka.sh"
USER = "10001"


class ImageKubelet(Kubelet):
    def add_root(self, name, root):
        """Containers see the image's files and none of the host's. The runtime provides the excluded paths."""
        excluded = {"dev", "etc", "proc", "run", "sys", "tmp", "hosts", "resolv.conf"}
        paths = [path for path in (*root.iterdir(), *root.glob("etc/*")) if path.name not in excluded]
        # A mount point cannot be created in a read-only mount, and an absolute link would lead to the host.
        paths = [path for path in paths if path.name != "var" and path.resolve().is_relative_to(root)]
        sources = {f"/{path.relative_to(root)}": str(path) for path in paths if path.exists()}
        sources |= {device: device for device in ("/dev/null", "/dev/urandom")}
        self._images[name] = [Mount(source=source, target=target, read_only=True) for target, source in sources.items()]


def buildah(*arguments):
    storage = ["--storage-driver=vfs", f"--root={INSTALLED}/images", "--runroot=/run/buildah"]
    return run("env", "BUILDAH_ISOLATION=chroot", "buildah", *storage, *arguments).strip()


def install(release, **values):
    options = ["--install", "--reuse-values", f"--values={VARIANTS['one-machine']}", "--values=-"]
    release.helm("upgrade", "stoa", artifact("*.tgz"), *options, stdin=json.dumps(values))


def statuses(release, component, field):
    """The values of a field in /proc/PID/status, over the component's pods."""
    files = [Path(f"/proc/{pod.containers[0].process.pid}/status") for pod in release.pods(component).values()]
    return {line.split()[1] for file in files for line in file.read_text().splitlines() if line.startswith(f"{field}:")}


@pytest.fixture(scope="module")
def container():
    return buildah("from", "--quiet", f"docker-archive:{artifact('*-image-*.tar')}")


@pytest.fixture(scope="module")
def root(container):
    return Path(buildah("mount", container)).resolve()


@pytest.fixture(scope="module")
def kubelet(control_plane, root):
    with ImageKubelet(control_plane) as kubelet:
        kubelet.add_root(f"stoa:{VERSION}", root)
        yield kubelet


@pytest.fixture(scope="module")
def release(control_plane, kubelet, tmp_path_factory):
    release = Release(control_plane, kubelet, "image")
    install(release)
    wait_for("the cluster", lambda: kubelet.check() or release.is_settled(3))
    files = tmp_path_factory.mktemp("image")
    write_prices(files)
    release.stoa("apply", str(files / "prices.yaml"))
    release.stoa("load", "shop/prices@1", str(files / "prices.csv"), "--no-wait-for-history")
    return release


@pytest.fixture
def broker_certificate(tmp_path, monkeypatch):
    """The certificate of a broker that pods can reach only over TLS, on port 23094."""
    key, certificate, store = tmp_path / "key.pem", tmp_path / "broker.crt", tmp_path / "store.pem"
    subject = ["-subj", "/CN=broker", "-addext", f"subjectAltName=IP:{GATEWAY}"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", certificate)
    store.write_text(key.read_text() + certificate.read_text())
    listeners = f"PLAINTEXT://127.0.0.1:23092,CONTROLLER://127.0.0.1:23093,SSL://{GATEWAY}:23094"
    properties = f"listeners={listeners}\nssl.keystore.type=PEM\nssl.keystore.location={store}"
    monkeypatch.setenv("STOA_KAFKA_PROPERTIES", properties)
    monkeypatch.setenv("STOA_KAFKA_PORT", "23092")
    monkeypatch.setenv("STOA_KAFKA_DIR", str(tmp_path))
    run(KAFKA, "start")
    yield certificate
    run(KAFKA, "stop")


def test_the_image_has_its_user_programs_and_licenses(container, root):
    assert json.loads(buildah("inspect", container))["OCIv1"]["config"]["Entrypoint"] == ["stoa"]
    assert buildah("run", container, "sh", "-c", "test -w . && id -u && pwd").split() == [USER, "/var/lib/stoa"]
    for name in PROGRAMS:
        assert buildah("run", container, name, "--version") == run(INSTALLED / "bin" / name, "--version").strip()
    assert (root / "usr/share/doc/stoa" / NOTICES).read_bytes() == artifact(NOTICES).read_bytes()
    assert run("find", root, "-type", "f", "-perm", "/6000") == ""


def test_the_controller_forms_a_cluster(release):
    assert "12.34" in release.stoa("get", "shop/offer@1", "product_id=1")
    assert statuses(release, "node", "Uid") == statuses(release, "controller", "Uid") == {USER}


def test_the_archiver_writes_a_table(control_plane, release):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    claims = f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims"
    claim = control_plane.api.create(claims, {"metadata": {"name": "history"}, "spec": spec})
    volume = {
        "extraVolumes": [{"name": "history", "persistentVolumeClaim": {"claimName": "history"}}],
        "extraVolumeMounts": [{"name": "history", "mountPath": "/history"}],
    }
    install(release, archiver={"enabled": True, "destination": "/history", "extraArgs": ["--interval=1"], **volume})
    table = provisioner.directory(claim) / "shop/prices_v1"
    wait_for("a commit", lambda: any('"add"' in log.read_text() for log in table.glob("_delta_log/*.json")))
    read = "import sys, pyarrow.parquet as p; print(p.read_table(sys.argv[1:]))"
    assert "12.34" in run(INSTALLED / "python/bin/python", "-c", read, *table.glob("_month=*/*.parquet"))
    assert statuses(release, "archiver", "Uid") == {USER}


def test_the_worker_verifies_a_broker_with_the_certificates_of_the_system(release, kubelet, root, broker_certificate):
    """As for Amazon MSK or Confluent Cloud, the properties name no certificate authority."""
    run(KAFKA, "produce", "prices", stdin='{"product_id": 2, "price": 56.78}\n')
    release.kubectl("create", "secret", "generic", "kafka", "--from-literal=client.properties=security.protocol=SSL")
    install(release, ingest={"enabled": True, "brokers": [f"{GATEWAY}:23094"], "configSecret": "kafka"})
    wait_for("a refusal", lambda: "certificate verify failed" in kubelet.logs(release.namespace, "stoa-ingest"))

    bundle = root / "etc/ssl/certs/ca-certificates.crt"
    bundle.write_bytes(bundle.read_bytes() + broker_certificate.read_bytes())
    release.kubectl("delete", "pods", *release.pods("ingest"))
    wait_for("the record", lambda: "56.78" in release.stoa("get", "shop/offer@1", "product_id=2"))
    # A deleted pod is listed until its cleanup ends.
    wait_for("all workers to run", lambda: all(pod.containers[0].process for pod in release.pods("ingest").values()))
    assert statuses(release, "ingest", "Uid") == {USER}


def test_a_node_gets_the_low_latency_capabilities(control_plane, kubelet):
    release = Release(control_plane, kubelet, "capabilities")
    release.kubectl("label", "namespace", release.namespace, "pod-security.kubernetes.io/enforce-")
    install(release, node={"lowLatencyCapabilities": True})
    wait_for("the cluster", lambda: kubelet.check() or release.is_settled(3))
    ipc_lock, sys_nice = 1 << 14, 1 << 23
    assert statuses(release, "node", "CapEff") == {f"{ipc_lock | sys_nice:016x}"}


def test_the_debian_package_installs_and_its_service_command_starts_a_node():
    """The image without Stoa serves as a minimal Debian system. It has no systemd, so `systemctl` is a mock."""
    script = f"""
        userdel stoa && rm -r /usr/local/bin/stoa* /usr/share/doc/stoa /var/lib/stoa
        # Slim images leave out documentation.
        dpkg --install --path-include='/usr/share/doc/*' /mnt/{artifact("*.deb").name}
        ls /usr/share/doc/stoa/copyright /usr/share/doc/stoa/{NOTICES}
        stoa-ingest --version
        install --directory --owner stoa /var/lib/stoa /etc/stoa
        sed 's/10\\.0\\./127.0./; s/certs}}/certs, create: true}}/' /usr/share/doc/stoa/node.yaml >/etc/stoa/node.yaml
        setpriv --reuid stoa --regid stoa --clear-groups $(sed -n s/^ExecStart=//p /lib/systemd/system/stoa.service) &
        until [ -e /var/lib/stoa/identity ]; do kill -0 $!; sleep 0.2; done
        kill $!
        wait $!
        mkdir -p /run/systemd/system
        printf '#!/bin/sh\\necho "$@" >>/tmp/calls' | install /dev/stdin /usr/bin/systemctl
        dpkg --install /mnt/{artifact("*.deb").name}
        test "$(cat /tmp/calls)" = daemon-reload
        dpkg --purge stoa
        grep 'stop stoa' /tmp/calls
        ls /var/lib/stoa
    """
    system = buildah("from", "--quiet", f"docker-archive:{artifact('*-image-*.tar')}")
    options = ["--user=0", "--workingdir=/", f"--volume={INSTALLED}/packages:/mnt:ro"]
    assert "identity" in buildah("run", *options, system, "sh", "-ec", script).split()
