"""Fixtures for tests that need Kubernetes. As root, pytest restarts itself in a sandbox without a route out."""

import os
import shutil
import uuid

import pytest

from kubernetes_cluster import sandbox, tools
from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.kubelet import Kubelet


def pytest_configure(config):
    tools.extend_path()
    if sandbox.available():
        with config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
            sandbox.enter()


def unavailable(reason):
    (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(reason)


@pytest.fixture(scope="session")
def need():
    """`need("helm")` returns the program's path. Without it the test skips, or fails in CI."""
    return lambda name: shutil.which(name) or unavailable(f"{name} is missing: run deploy/e2e.sh --prepare")


@pytest.fixture(scope="session")
def control_plane(need, tmp_path_factory):
    for name in ControlPlane.PROGRAMS:
        need(name)
    if not sandbox.available():
        unavailable(sandbox.REQUIREMENT)
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as plane:
        yield plane


@pytest.fixture
def namespace(control_plane):
    """The name of a new namespace that enforces the restricted Pod Security profile."""
    name = f"test-{uuid.uuid4().hex[:8]}"
    control_plane.create_namespace(name)
    yield name
    control_plane.api.delete(f"/api/v1/namespaces/{name}")


@pytest.fixture(scope="module")
def kubelet(control_plane):
    """Provisions volumes, and runs the pods whose images were added with `add_image`."""
    with Kubelet(control_plane) as kubelet:
        yield kubelet
