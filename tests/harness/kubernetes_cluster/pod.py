"""Runs one scheduled pod from its spec, and reports its status."""

import shutil
import subprocess
import threading
from contextlib import suppress

from . import runtime
from .api import REQUEST_ERRORS, ApiError, Json, path_of, timestamp
from .container import Container, StartError
from .control_plane import ControlPlane
from .network import GATEWAY, PodNetwork
from .references import MissingError, References, expand
from .runtime import Mount
from .sandbox import SCRATCH
from .tools import WAIT_SECONDS_MAX
from .volumes import Volumes

STEP_SECONDS = 0.2


class Pod:
    def __init__(self, plane: ControlPlane, manifest: Json, images: dict[str, list[Mount]]) -> None:
        self.manifest = manifest
        self.namespace: str = manifest["metadata"]["namespace"]
        self.name: str = manifest["metadata"]["name"]
        self.uid: str = manifest["metadata"]["uid"]
        self.log = plane.logs / f"{self.namespace}.{self.name}.{self.uid[:8]}.log"
        self.log.touch()
        self.network = PodNetwork()
        self._plane, self._images, self._root = plane, images, SCRATCH / "pods" / self.uid
        self._root.mkdir(parents=True)
        self.volumes = Volumes(plane, manifest, self._root / "volumes")
        self._init, self.containers = (
            [Container(spec, manifest, self.network.ip, self.log, self._launch) for spec in specs]
            for specs in (manifest["spec"].get("initContainers", []), manifest["spec"]["containers"])
        )
        self._mounted = False
        self._start_time = timestamp()
        self._conditions: dict[str, Json] = {}
        self._reported: Json = {}
        self._halted = threading.Event()

    def run(self) -> None:
        """Returns when the pod has been deleted or halted."""
        try:
            while not self._halted.wait(STEP_SECONDS):
                current = self._plane.watch("pods").get(self.namespace, self.name)
                if not current or current["metadata"]["uid"] != self.uid:
                    break
                self.manifest = current
                with suppress(*REQUEST_ERRORS):
                    self._step()
        finally:
            for container in self._init + self.containers:
                container.kill()
                if container.process:
                    container.process.wait()
            self.network.close()
            shutil.rmtree(self._root)

    def execute(self, *command: str) -> str:
        """Stands in for `kubectl exec`: runs a command with the first container's settings, and returns its output."""
        start = self.log.stat().st_size
        literal = [word.replace("$", "$$") for word in command]
        code = self._launch(self.containers[0].spec | {"command": literal, "args": []}).wait(WAIT_SECONDS_MAX)
        output = self.log.read_bytes()[start:].decode()
        assert code == 0, f"{command} exited with status {code}:\n{output}"
        return output

    def halt(self) -> None:
        """Kills the processes without telling the API server."""
        self._halted.set()

    def force_delete(self) -> None:
        path = path_of("pods", self.manifest)
        try:
            self._plane.api.delete(path, gracePeriodSeconds=0, preconditions={"uid": self.uid})
        except ApiError as error:
            # Already deleted, or replaced.
            if error.status not in (404, 409):
                raise

    def _step(self) -> None:
        grace_seconds = self.manifest["metadata"].get("deletionGracePeriodSeconds")
        if grace_seconds is None:
            with suppress(MissingError):
                self.volumes.refresh(self._references())
                self._mounted = True
        else:
            for container in self._init + self.containers:
                container.stop(grace_seconds)
        if self._mounted:
            for container in [each for each in self._init if each.exit_code != 0][:1] or self.containers:
                container.step()
        if (status := self._status()) != self._reported:
            patch = {"metadata": {"uid": self.uid}, "status": status}
            self._plane.api.patch(path_of("pods", self.manifest) + "/status", patch)
            self._reported = status
        if grace_seconds and not any(each.process for each in self._init + self.containers):
            self.force_delete()

    def _status(self) -> Json:
        ready = all(each.ready for each in self.containers)
        initialized = all(each.exit_code == 0 for each in self._init)
        for kind, holds in {"Initialized": initialized, "ContainersReady": ready, "Ready": ready}.items():
            if self._conditions.get(kind, {}).get("status") != str(holds):
                self._conditions[kind] = {"type": kind, "status": str(holds), "lastTransitionTime": timestamp()}
        return {
            "phase": self._phase(),
            "startTime": self._start_time,
            "conditions": list(self._conditions.values()),
            "initContainerStatuses": [each.status() for each in self._init],
            "containerStatuses": [each.status() for each in self.containers],
        } | ({"podIP": self.network.ip} if self._mounted else {})

    def _phase(self) -> str:
        codes = {each.exit_code for each in self.containers}
        if codes == {0}:
            return "Succeeded"
        if None not in codes or any(each.exit_code for each in self._init):
            return "Failed"
        return "Running" if all(each.starts for each in self.containers) else "Pending"

    def _references(self) -> References:
        return References(self._plane, self.manifest, self.network.ip)

    def _launch(self, container: Json) -> subprocess.Popen[bytes]:
        if container["image"] not in self._images:
            raise StartError("ImagePullBackOff", f'Back-off pulling image "{container["image"]}"')
        if "lifecycle" in container:
            raise NotImplementedError("lifecycle hooks")
        try:
            env = self._references().environment(container)
        except MissingError as error:
            raise StartError("CreateContainerConfigError", str(error)) from error
        security = self.manifest["spec"]["securityContext"] | container.get("securityContext", {})
        hostname = self.manifest["spec"].get("hostname", self.name[:63])
        search = f"{self.namespace}.svc.cluster.local svc.cluster.local cluster.local"
        spec = runtime.Spec(
            command=_setpriv(security)
            + [expand(word, env) for word in container["command"] + container.get("args", [])],
            env={"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": "/", "HOSTNAME": hostname} | env,
            working_dir=container.get("workingDir", "/"),
            hostname=hostname,
            network=self.network.path,
            root=str(self._root / "root"),
            read_only=security.get("readOnlyRootFilesystem", False),
            files={
                "/etc/hosts": f"127.0.0.1 localhost\n{self.network.ip} {hostname}\n",
                "/etc/resolv.conf": f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n",
            },
            mounts=self._images[container["image"]] + [self._mount(each) for each in container.get("volumeMounts", [])],
        )
        return runtime.start(spec, self.log)

    def _mount(self, mount: Json) -> Mount:
        source = self.volumes.paths[mount["name"]] / mount.get("subPath", "")
        read_only = mount.get("readOnly", False) or self.volumes.is_projected(mount["name"])
        return Mount(source=str(source), target=mount["mountPath"], read_only=read_only)


def _setpriv(security: Json) -> list[str]:
    """The command prefix that applies a security context. Images have no user or default capabilities."""
    group = security.get("runAsGroup", 0)
    groups = {group, security.get("fsGroup", group), *security.get("supplementalGroups", [])}
    added = "".join(f",+{name.lower()}" for name in security.get("capabilities", {}).get("add", []))
    return [
        "/usr/bin/setpriv",
        f"--reuid={security['runAsUser']}",
        f"--regid={group}",
        f"--groups={','.join(map(str, groups))}",
        f"--bounding-set=-all{added}",
        "--inh-caps=-all",
        *([] if security.get("allowPrivilegeEscalation", True) else ["--no-new-privs"]),
        "--",
    ]
